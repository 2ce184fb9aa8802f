package drain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/status"
)

// modelTopics gives the model's records topics in runs of various lengths.
const modelTopics = "abaacbbbbbbbacabccaaaab"

func modelTopic(offset int64) []byte { return []byte{modelTopics[offset%int64(len(modelTopics))]} }

// stepFilter skips the records of one topic in a random range.
func (s *simulation) stepFilter() {
	if s.current() == nil || s.log.hw == s.log.start {
		return
	}
	for len(s.gateways) > 1 {
		s.end(s.gateways[0], true) // stale-drainer: it would never learn of the filter
	}
	from := s.log.start + s.rng.Int64N(s.log.hw-s.log.start)
	_ = s.skipTopic(string(modelTopic(from)), from, s.log.hw)
}

// skipTopic skips the records of a topic among the offsets [from, to).
func (s *simulation) skipTopic(topic string, from, to int64) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()
	filter := status.SkipFilter{Topic: topic, Ranges: []Range{{From: from, To: to}}}
	_, err := s.current().drainer.SkipMatching(ctx, testPartition, filter, "a test")
	s.logf("skipping %+v: %v", filter, err)
	lastEpoch := s.log.batches[slices.IndexFunc(s.log.batches, func(k logBatch) bool { return k.next >= to })].epoch
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	for _, k := range s.log.batches {
		for o := max(from, k.first); o < min(to, k.next); o++ {
			if id := (recordID{k.history, o}); string(modelTopic(o)) == topic {
				s.missing[id] = true // the filter may be stored even if the write fails
				if _, ok := s.causes.filteredAt[id]; !ok {
					s.causes.filteredAt[id] = s.broker.losses
				}
				if err == nil {
					s.broker.unwanted[id] = lastEpoch
				}
			}
		}
	}
	return err
}

// mustSkip skips all records of a topic.
func (s scenario) mustSkip(topic string) {
	s.t.Helper()
	if err := s.skipTopic(topic, 0, s.log.hw); err != nil {
		s.t.Fatal(err)
	}
}

// finishWith drains the rest, and checks that exactly the wanted records have arrived, in order, and that the others
// were counted.
func (s scenario) finishWith(wanted func(offset int64, topic string) bool) {
	s.t.Helper()
	s.finish(0, 0)
	var want, got []int64
	for o := range s.log.hw {
		if wanted(o, string(modelTopic(o))) {
			want = append(want, o)
		}
	}
	for _, b := range s.broker.log {
		for _, r := range b.records {
			got = append(got, r.offset)
		}
	}
	if !slices.Equal(want, got) {
		s.t.Errorf("offsets upstream (-want +got):\n%s", cmp.Diff(want, got))
	}
}

func TestSkipMatching(t *testing.T) {
	forEachTopology(t, "offline, with a restart and later records", func(t *testing.T, s scenario) {
		s.setUplink(false)
		s.boot()
		s.publish(30)
		s.boot()
		s.publish(30)
		s.mustSkip("a")
		s.mustSkip("c")
		s.publish(30)
		s.boot()
		s.finishWith(func(o int64, topic string) bool { return o >= 60 || topic == "b" })
	})
	forEachTopology(t, "a batch has arrived without a response", func(t *testing.T, s scenario) {
		s.boot()
		s.publish(10)
		s.onBroker(func(*broker) { s.busySenders()[0].deliverRequest() })
		s.setUplink(false)
		s.publish(30)
		s.mustSkip("b")
		s.finishWith(func(o int64, topic string) bool { return o < 10 || topic != "b" })
	})
	forEachTopology(t, "an image that has the filter sends nothing twice", func(t *testing.T, s scenario) {
		s.setUplink(false)
		s.boot()
		s.publish(30)
		s.publish(30)
		s.mustSkip("b")
		s.stepImage()
		s.finish(0, 0)
		s.setUplink(false)
		s.stepRestoreImage()
		s.current().view.limit(30)
		s.setUplink(true)
		s.sleep(time.Minute)
		s.finishWith(func(_ int64, topic string) bool { return topic != "b" })
	})
	forEachTopology(t, "thousands of gaps cost a few producer IDs", func(t *testing.T, s scenario) {
		s.setUplink(false)
		s.boot()
		for range 20 {
			s.publish(1000)
		}
		s.mustSkip("a")
		s.finishWith(func(_ int64, topic string) bool { return topic != "a" })
		if got := len(s.broker.ids); got != 3 {
			t.Errorf("got %d producer IDs, want 3", got)
		}
	})
	runInBubble(t, "a loss upstream is noticed behind many ranges without a sent record", func(t *testing.T) {
		s := newScenario(t, true)
		s.boot()
		restore := s.backup()
		s.drain(1)
		for range MaxDrained + 2 {
			s.setUplink(false)
			s.boot()
			s.publish(1)
			last := s.log.hw - 1
			if err := s.skipTopic(string(modelTopic(last)), last, last+1); err != nil {
				t.Fatal(err)
			}
			s.boot()
			s.finish(0, 0)
		}
		restore()
		s.boot()
		s.finish(0, 0)
	})
	forEachTopology(t, "filters that don't fit are refused until the drain has passed", func(t *testing.T, s scenario) {
		s.setUplink(false)
		s.boot()
		s.publish(10)
		long := strings.Repeat("x", maxFilterBytes/2)
		s.mustSkip(long)
		if err := s.skipTopic(long, 0, 10); !errors.Is(err, errTooManyFilters) {
			t.Errorf("got %v, want %v", err, errTooManyFilters)
		}
		s.finish(0, 0)
		s.boot()
		s.mustSkip(long)
	})
}

// checkUnwanted records a violation if a gateway sends a record after it was skipped. The exception is a log that has
// lost the filter's whole last epoch (skipped in docs/reference/upstream.md). The caller holds br.mu.
func (br *broker) checkUnwanted(b []byte, log Log) {
	if len(br.unwanted) == 0 {
		return
	}
	for r := range records(b) {
		epoch, skipped := br.unwanted[r]
		if found, _ := log.EndOffsetForEpoch(epoch); skipped && found == epoch {
			br.violations = append(br.violations, fmt.Sprintf("record %+v was sent after it had been skipped", r))
		}
	}
}

// A drainer fails before it has saved its position, and retention has deleted what it had passed. Those records count as
// missed only if a lookup shows that the upstream lacks them, or if retention may have dropped them.
func TestDeletedRecordsBehindUnsavedPosition(t *testing.T) {
	const deleted = 20
	for name, c := range map[string]struct {
		quirks              quirks
		mayDrop, isRestored bool
		redirects           bool
		passed              int64 // according to the ledger, which another flow may have saved
		wantMissed          int64
	}{
		"lookups":                   {},
		"no lookups":                {quirks: quirks{deniesRead: true}},
		"no lookups, another topic": {quirks: quirks{deniesRead: true}, redirects: true},
		"no lookups, a limit":       {quirks: quirks{deniesRead: true}, mayDrop: true, wantMissed: deleted},
		"no lookups, a limit, and a later ledger": {quirks: quirks{deniesRead: true}, mayDrop: true, passed: 40},
		"the upstream has lost them":              {isRestored: true, wantMissed: deleted},
	} {
		for _, skips := range []bool{false, true} {
			forEachTopology(t, fmt.Sprint(name, ", skips: ", skips), func(t *testing.T, s scenario) {
				s.broker.quirks = c.quirks
				s.log.keepsUndrained = !c.mayDrop
				restore := s.backup()
				s.setUplink(false)
				s.boot()
				for range 4 {
					s.publish(10)
				}
				if skips {
					s.mustSkip("b")
				}
				s.setUplink(true)
				s.sleep(MaxBackoff)
				for s.deliver() > 0 {
				}
				s.endAll()
				s.siteState.lazy = nil
				before, _ := decodeCheckpoint(s.siteState.durable)
				before.Ledger.Passed = max(before.Ledger.Passed, c.passed)
				s.siteState.durable = before.encode()
				s.log.drop(deleted)
				if c.isRestored {
					restore()
				}
				if c.redirects {
					s.topic++
				}
				s.boot()
				if err := s.drainRemaining(); err != nil {
					t.Fatal(err)
				}
				after, _ := decodeCheckpoint(s.siteState.durable)
				if got, want := after.Counts.Gaps.Records, max(0, c.wantMissed-before.Live.Position); got != want {
					t.Errorf("%d records count as missed, want %d", got, want)
				}
				if c.wantMissed > 0 {
					return
				}
				if got, want := after.Counts.Skipped.Records, before.Counts.Skipped.Records; got != want {
					t.Errorf("%d records count as skipped, want %d", got, want)
				}
				if err := s.check(); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// A position has come from the producer list, and retention has deleted the records before it. Once the broker has
// forgotten the producer, a scan that can't reach them does not make them missed.
func TestDeletedRecordsBeyondTheScanBudget(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.log.keepsUndrained = true
		s.boot()
		s.drain(10)
		s.othersWrite(beyondBudget)
		s.drain(10)
		s.endAll()
		s.siteState.lazy = nil
		s.publish(10)
		s.startWithLimit(20)
		s.endAll()
		s.log.drop(20)
		s.onBroker(func(br *broker) { clear(br.ids) })
		s.boot()
		if err := s.drainRemaining(); err != nil {
			t.Fatal(err)
		}
		if after, _ := decodeCheckpoint(s.siteState.durable); after.Counts.Gaps.Records > 0 {
			t.Errorf("%d records count as missed, want none", after.Counts.Gaps.Records)
		}
	})
}
