package forward

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// ifSuperseded is a Reviewer with a decision on superseded records.
type ifSuperseded ingest.Decision

func (v ifSuperseded) Review(w ingest.Wait) ingest.Decision {
	if w.IsSuperseded {
		return ingest.Decision(v)
	}
	return ingest.Send
}

// findLatest implements Config.FindLatest.
func (g *testGateway) findLatest(_ context.Context, _ metadata.PartitionID, from, _ int64, latest map[string]int64) error {
	time.Sleep(g.checkTime)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.checks++
	if g.leaderErr != nil {
		return replica.ErrUnreachable
	}
	for i, topic := range g.othersTopics {
		if _, isWanted := latest[topic]; isWanted && int64(i) >= from {
			latest[topic] = int64(i)
		}
	}
	return nil
}

// storeElsewhere stores a record of another gateway. isSeen is whether it reaches this gateway's replica.
func (g *testGateway) storeElsewhere(topic string, isSeen bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.othersTopics = append(g.othersTopics, topic)
	if isSeen {
		g.seenEnd = int64(len(g.othersTopics))
	}
}

func (g *testGateway) lapse() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.lapsedAt = time.Now()
	g.endBeforeLapse = g.seenEnd
}

// publishState appends record n as a retained message.
func (g *testGateway) publishState(from ingest.Sender, n int64, c ingest.Completion) {
	g.t.Helper()
	r := &batch.Record{Value: binary.BigEndian.AppendUint64(nil, uint64(n)), Headers: []batch.RecordHeader{{Key: batch.HeaderRetain, Value: []byte("1")}}}
	if err := g.acc.AppendFrom(g.t.Context(), from, p0, r, c, uint64(n)); err != nil {
		g.t.Fatal(err)
	}
	synctest.Wait()
}

func withdrawable(topic string) ingest.Sender {
	return ingest.Sender{Topic: topic, Reviewer: ifSuperseded(ingest.Withdraw)}
}

// Two devices have a record waiting, and meanwhile one of them publishes through another gateway.
func TestInterruptionWithdrawsSupersededRecords(t *testing.T) {
	fenceLeader := func(g *testGateway) {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.image = g.image.Clone()
		g.image.Members[0] = metadata.Member{Fenced: true}
	}
	for name, test := range map[string]struct {
		lasts time.Duration
		end   func(g *testGateway)
		want  []int64
	}{
		"the link to the leader fails": {time.Second, (*testGateway).failPending, []int64{2}},
		"it fails for an hour":         {time.Hour, (*testGateway).failPending, []int64{2}},
		"the gateway is fenced":        {time.Second, func(g *testGateway) { g.lapse(); g.elect() }, []int64{2}},

		// No device can have moved unnoticed, so the other record is from another device that uses the topic.
		"the link fails for a moment": {replica.MaxGap / 2, (*testGateway).failPending, []int64{1, 2}},
		"the leader moves":            {time.Second, (*testGateway).elect, []int64{1, 2}},
		"the leader dies": {time.Second, func(g *testGateway) {
			g.setLeaderError(errNoResponse)
			g.failPending()
			synctest.Sleep(time.Second)
			fenceLeader(g)
			g.elect()
			synctest.Wait()
			g.setLeaderError(nil)
			g.elect()
		}, []int64{1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				g := newGateway(t, 2, "s")
				g.storeElsewhere("lathe", true) // from before that device moved here
				g.setLeaderError(errNoResponse)
				c := &responses{}
				g.publishState(withdrawable("press"), 1, c)
				g.publishState(withdrawable("lathe"), 2, c)
				g.storeElsewhere("press", false)
				time.Sleep(test.lasts)
				g.setLeaderError(nil)
				test.end(g)
				g.await("responses", c.reached(2))
				if diff := cmp.Diff(test.want, g.recordsOf(p0)); diff != "" {
					t.Errorf("the leader's records (-want +got):\n%s", diff)
				}
				if got, want := errors.Is(c.failed[1], ingest.ErrWithdrawn), !slices.Contains(test.want, 1); got != want || c.failed[2] != nil {
					t.Errorf("failed records: %v, want record 1 withdrawn: %t", c.failed, want)
				}
			})
		})
	}
}

// A record that is read after a lapse may have been sent during it, even if the replica has caught up since.
func TestOverdueRecordIsCheckedFromBeforeLapse(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		g.lapse()
		g.storeElsewhere("press", true)
		time.Sleep(time.Second)
		c := &responses{}
		overdue := withdrawable("press")
		overdue.IsOverdue = true
		g.publishState(overdue, 1, c)
		g.publishState(withdrawable("press"), 2, c)
		g.await("responses", c.reached(2))
		if got := g.recordsOf(p0); !slices.Equal(got, []int64{2}) {
			t.Errorf("the leader has %v, want only the record that was sent after the lapse", got)
		}
	})
}

// sticky is a Reviewer that withdraws everything from the first superseded record on, as a connection does.
type sticky struct{ isWithdrawn bool }

func (s *sticky) Review(w ingest.Wait) ingest.Decision {
	s.isWithdrawn = s.isWithdrawn || w.IsSuperseded
	if s.isWithdrawn {
		return ingest.Withdraw
	}
	return ingest.Send
}

// A device publishes again while its first record waits for the check. It will resend both, in order.
func TestWithdrawalTakesRecordsFromDuringCheck(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		g.checkTime = time.Second
		g.lapse()
		g.storeElsewhere("press", true)
		c := &responses{}
		from := ingest.Sender{Topic: "press", Reviewer: &sticky{}, IsOverdue: true}
		g.publishState(from, 1, c)
		time.Sleep(g.checkTime / 2)
		from.IsOverdue = false
		g.publishState(from, 2, c)
		g.await("responses", c.reached(2))
		if got := g.recordsOf(p0); len(got) > 0 {
			t.Errorf("the leader has %v, want nothing", got)
		}
	})
}

// A leader that merely takes long causes no check.
func TestSlowLeaderIsNoInterruption(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		g.setLeaderError(errNoResponse)
		c := &responses{}
		for n := range int64(2 * MaxInFlight) {
			g.publishState(withdrawable("press"), n+1, c)
			time.Sleep(time.Second)
		}
		g.mu.Lock()
		pending := g.pending
		g.pending, g.leaderErr = nil, nil
		for _, a := range pending {
			a.Err = g.leader(p0).accept(a.Batch)
		}
		g.mu.Unlock()
		for _, a := range pending {
			a.Done(a)
		}
		g.wantRecords(p0, 2*MaxInFlight)
		if g.checks > 0 {
			t.Errorf("%d checks, want none", g.checks)
		}
	})
}

// An archived record is stored, but neither retained nor delivered at QoS 0.
func TestArchivedRecord(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		g.setLeaderError(errNoResponse)
		c := &responses{}
		g.publishState(ingest.Sender{Topic: "press", Reviewer: ifSuperseded(ingest.Archive)}, 1, c)
		g.storeElsewhere("press", false)
		time.Sleep(time.Second)
		g.setLeaderError(nil)
		g.failPending()
		g.wantRecords(p0, 1)

		if h, err := batch.Verify(g.lastBatch); err != nil || !h.Late() {
			t.Errorf("got the header %+v, %v; want a late batch", h, err)
		}
		for r, err := range batch.Records(g.lastBatch, batch.MaxDecodedBytes) {
			if err != nil || r.IsRetained() {
				t.Errorf("got the record %+v, %v; want one without the retain flag", r, err)
			}
		}
	})
}
