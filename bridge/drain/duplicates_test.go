package drain

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// An orphaned log reports the records that its previous site may send under different IDs, unless the
// upstream already has them under the log's own ID. The log has offsets 0 to 39 in epoch 0 and 40 to 59 in
// epoch 1, and offsets below 10 are drained.
func TestOrphanReportsPossibleDuplicates(t *testing.T) {
	for name, c := range map[string]struct {
		previous ProducerSession // the last session that the cursor knows about
		acked    int64
		want     []Range
	}{
		"all acknowledged":      {ProducerSession{Epoch: 1, Seed: 7}, 60, nil},
		"unacknowledged end":    {ProducerSession{Epoch: 1, Seed: 7}, 50, []Range{{From: 50, To: 60}}},
		"session not in cursor": {ProducerSession{Epoch: 0, Seed: 7}, 60, []Range{{From: 40, To: 60}}},
		"partly drained before": {ProducerSession{Epoch: 1, Seed: 7}, 0, []Range{{From: 10, To: 60}}},
		"standalone gateway":    {ProducerSession{Epoch: 1, Standalone: true}, 0, nil},
	} {
		runInBubble(t, name, func(t *testing.T) {
			log := newFakeLog(t, 0, 4)
			log.replaceEnd(t, 40, 2)
			before := startDrainWith(t, log, nil, c.previous, Config{})
			before.respond(before.sink.take())
			before.sink.take()
			before.stop()

			state := newFakeState(nil)
			report := func(u status.InDoubtRange) {
				if err := AddPossibleDuplicates(state, u); err != nil {
					t.Error(err)
				}
			}
			startDrainWith(t, log, before.state, ProducerSession{Epoch: EpochOrphaned, Acked: c.acked}, Config{Sink: before.sink, OnPossibleDuplicates: report}).respondAll()
			synctest.Wait()
			var got []Range
			for _, u := range LoadPossibleDuplicates(state).Ranges {
				got = append(got, Range{From: u.First, To: u.Last + 1})
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("got reports %v, want %v", got, c.want)
			}
		})
	}
}

// Other logs do not wait for an orphaned log that has been drained. If the upstream loses its records, they
// may therefore arrive after newer ones.
func TestResentOrphanIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, reports := newFakeLog(t, 0, 3), make(chan status.InDoubtRange, 10)
		log.stream = metadata.OrphanName(1, "s")
		b := startDrainWith(t, log, nil, ProducerSession{Epoch: EpochOrphaned}, Config{OnPossibleDuplicates: func(u status.InDoubtRange) { reports <- u }})
		b.respondAll()
		b.sink.loseAll()
		b.sink.reconnect()
		time.Sleep(2 * uplinkInterval)
		if len(reports) == 0 {
			t.Fatal("nothing is reported")
		}
		if got, want := <-reports, (status.InDoubtRange{Stream: log.stream, Last: 29, Doubt: DoubtResent}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

// Copies of an orphaned replica may continue at another cluster under different producer IDs.
func TestOrphanAtAnotherClusterIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, reports := newFakeLog(t, 0, 3), make(chan status.InDoubtRange, 10)
		before := startDrainWith(t, log, nil, ProducerSession{Seed: 7}, Config{})
		before.respond(before.sink.take()[:1])
		before.sink.take()
		before.stop()

		log.stream, before.sink.cluster = metadata.OrphanName(1, "s"), "another"
		before.state.Put(StateKey(log.Partition()), before.state.Get(StateKey(testPartition)))
		config := Config{Sink: before.sink, OnPossibleDuplicates: func(u status.InDoubtRange) { reports <- u }}
		startDrainWith(t, log, before.state, ProducerSession{Epoch: EpochOrphaned, Acked: 30}, config).respondAll()
		if len(reports) == 0 {
			t.Fatal("nothing is reported")
		}
		if got, want := <-reports, (status.InDoubtRange{Stream: log.stream, First: 10, Last: 29, Doubt: DoubtOrphaned}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

// The list counts each record once, fits in the state even with the longest names, and never loses a count.
func TestPossibleDuplicatesList(t *testing.T) {
	state := newFakeState(nil)
	const logs, first = 3 * maxDuplicateRanges, 1 << 60
	for n := range logs {
		name := fmt.Sprint(metadata.OrphanPrefix, strings.Repeat("x", len("00000000-00000000.")+metadata.MaxStreamNameBytes), n)
		for _, from := range []int64{first + 5, first, first + 2} {
			if err := AddPossibleDuplicates(state, status.InDoubtRange{Stream: name, First: from, Last: first + 9, Doubt: DoubtOrphaned}); err != nil {
				t.Fatal(err)
			}
		}
	}
	if got := LoadPossibleDuplicates(state).Records(); got != 10*logs {
		t.Errorf("got %d records, want %d", got, 10*logs)
	}
	if size := len(state.Get(duplicatesKey)); size > segstore.MaxStateValue {
		t.Errorf("the list takes %d bytes, want at most %d", size, segstore.MaxStateValue)
	}
}
