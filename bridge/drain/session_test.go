package drain

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/gossip/metadata"
)

// replaceEnd truncates the log to offset to and appends different batches in a new epoch.
func (l *fakeLog) replaceEnd(t *testing.T, to int64, batches int) {
	l.mu.Lock()
	l.batches = l.batches[:(to-l.start)/10]
	l.hw = to
	l.epoch++
	l.mu.Unlock()
	l.grow(t, batches)
}

// drainAll acknowledges all batches and returns their producer IDs by base offset.
func (td *testDrain) drainAll() map[int64]int64 {
	seen := map[int64]int64{}
	for _, s := range td.respondAll() {
		seen[s.base] = s.id
	}
	return seen
}

// TestSessions checks that a producer session ends with the gateway's process or its leadership. Older
// records keep their producer ID, and new ones get a different ID.
func TestSessions(t *testing.T) {
	for name, sessions := range map[string][2]ProducerSession{
		"standalone gateway": {{Standalone: true}, {Epoch: 1, Standalone: true}},
		"site":               {{Epoch: 0}, {Epoch: 1}},
	} {
		runInBubble(t, name, func(t *testing.T) {
			log := newFakeLog(t, 0, 6)
			b := startDrainWith(t, log, nil, sessions[0], Config{})
			b.respond(b.sink.take())
			wantBases(t, "without a response", b.sink.take(), 10, 20, 30, 40, 50)
			b.stop()
			again := startDrainWith(t, log, b.state, sessions[1], Config{Sink: b.sink})
			log.epoch = 1
			log.grow(t, 3)
			seen := again.drainAll()
			for o := int64(10); o < 90; o += 10 {
				if id := seen[o]; (o < 60 && id != 1) || (o >= 60 && id != 2) {
					t.Errorf("offset %d: unexpected producer %d", o, id)
				}
			}
		})
	}
}

// TestSameSession checks that a drain that moves to another gateway within a session keeps its producer ID.
func TestSameSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 6)
		b := startDrain(t, log, nil)
		b.respond(b.sink.take())
		b.sink.take()
		b.stop()
		log.grow(t, 1)
		again := startDrainWith(t, log, b.state, ProducerSession{}, Config{Sink: b.sink})
		if seen := again.drainAll(); seen[10] != 1 || seen[60] != 1 {
			t.Errorf("got producers by offset %v, want 1 for all", seen)
		}
	})
}

// TestLaterSession checks that a gateway does not send records from sessions later than its own.
func TestLaterSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 2)
		log.epoch = 1
		log.grow(t, 3)
		b := startDrain(t, log, nil)
		if seen := b.drainAll(); len(seen) != 2 {
			t.Errorf("got producers by offset %v, want only the two batches of this session", seen)
		}
		if s := b.Status().Partitions[0]; s.Missed != 0 || s.Cursor != 20 {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// TestUnclean covers an upstream that has records which the site lost in an unclean election. Those records
// stay upstream, and the site's new records at the same offsets are sent under a new producer ID.
func TestUnclean(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 6)
		b := startDrain(t, log, nil)
		b.respond(b.sink.take())
		b.respond(b.sink.take())
		b.stop()
		log.replaceEnd(t, 40, 5)
		again := startDrainWith(t, log, b.state, ProducerSession{Epoch: 1}, Config{Sink: b.sink})
		sent := again.sink.take()
		wantBases(t, "after the election", sent, 40)
		if s := sent[0]; s.id != 2 || s.sequence != 0 {
			t.Errorf("got producer %d and sequence number %d, want 2 and 0", s.id, s.sequence)
		}
		if s := again.Status().Partitions[0]; s.Abandoned != 20 {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// TestUncleanFlows has an unclean election truncate the log in the middle of a range. What is left of the
// range is kept, and all later records get a new producer ID.
func TestUncleanFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 20)
		log.fresh = true
		b := startDrainWith(t, log, nil, ProducerSession{}, liveFirst)
		b.respond(b.sink.take())
		b.sink.take()
		log.grow(t, 2)
		b.respond(filterFlow(Live, b.sink.take()))
		b.stop()
		log.replaceEnd(t, 150, 10)
		again := startDrainWith(t, log, b.state, ProducerSession{Epoch: 1}, Config{Order: OrderLiveFirst, Sink: b.sink})
		seen := again.drainAll()
		for o := int64(10); o < 250; o += 10 {
			if id := seen[o]; (o < 150 && id != 1) || (o >= 150 && id < 3) {
				t.Errorf("offset %d: unexpected producer %d", o, id)
			}
		}
		if n := again.Status().Partitions[0].Abandoned; n != 10 {
			t.Errorf("%d records count as abandoned, want 10", n)
		}
	})
}

// TestOrphanedLog checks that a gateway that has left its site sends the records on its disk under the same
// producer IDs as the site, even if the site had not started to drain them.
func TestOrphanedLog(t *testing.T) {
	for _, c := range []struct {
		name                   string
		drained, newGeneration bool // some records are drained; the site then starts a new generation (see metadata.BeginGeneration)
		later                  bool // the gateway leaves during the new generation, with newer records
	}{{name: "not drained"}, {name: "partly drained", drained: true}, {name: "not drained, new generation", newGeneration: true},
		{name: "records from two generations", newGeneration: true, later: true}, {name: "partly drained, records from two generations", drained: true, newGeneration: true, later: true}} {
		runInBubble(t, c.name, func(t *testing.T) {
			log := newFakeLog(t, 0, 0)
			state := newFakeState(nil)
			sink := &fakeSink{}
			if !c.drained {
				sink.fail = errors.New("uplink is down")
			}
			b := startDrainWith(t, log, state, ProducerSession{Seed: 7}, Config{Sink: sink})
			log.grow(t, 3)
			if c.drained {
				b.respond(sink.take())
			}
			kept := maps.Clone(state.values)
			b.stop()
			if c.newGeneration { // after a power cut
				state.values = kept
			}
			for range 2 {
				log.epoch++
				log.grow(t, 3)
			}
			leftState := &fakeState{values: maps.Clone(state.values)}
			session := ProducerSession{Epoch: 2, Seed: 7}
			if c.newGeneration {
				log.epoch += metadata.EpochGap
				session = ProducerSession{Epoch: log.epoch, Seed: 9}
			}
			if c.later { // records from two leaders, before the drain has started a session
				leftState.Put(StateKey(testPartition), LearnSeed(leftState.Get(StateKey(testPartition)), log.epoch, 9))
				log.grow(t, 3)
				log.epoch++
				log.grow(t, 3)
				session.Epoch = log.epoch
			}
			site := startDrainWith(t, log, state, session, Config{Sink: &fakeSink{ownIDs: true}})
			left := startDrainWith(t, log, leftState, ProducerSession{Epoch: EpochOrphaned}, Config{Sink: &fakeSink{ownIDs: true}})
			if a, b := site.drainAll(), left.drainAll(); !maps.Equal(a, b) || len(a) < 8 {
				t.Errorf("producers by offset: the site has %v, the gateway that left %v; want the same for at least 8 batches", a, b)
			}
		})
	}
}

// TestOrphanedLogFirstSession has a gateway leave its site before anything was drained, after which the site
// starts a new generation. Both must send the same records under the same producer IDs.
func TestOrphanedLogFirstSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 3)
		log.epoch++
		log.grow(t, 3)
		saved := LearnSeed(nil, log.epoch, 7)
		producersOf := func(stored []byte, session ProducerSession) map[int64]int64 {
			state := newFakeState(stored)
			return startDrainWith(t, log, state, session, Config{Sink: &fakeSink{ownIDs: true}}).drainAll()
		}
		left := producersOf(saved, ProducerSession{Epoch: EpochOrphaned})
		site := producersOf(ResetCheckpoint(saved, 0), ProducerSession{Epoch: log.epoch + metadata.EpochGap, Seed: 9})
		if !maps.Equal(site, left) || len(left) != 6 {
			t.Errorf("producers by offset: the site has %v, the gateway that left %v; want the same for 6 batches", site, left)
		}
	})
}

// TestCopiedBacklog starts with a log that has records but no stored cursor. Copies of its disk must send
// them under the same producer IDs, unless records were added before the first session.
func TestCopiedBacklog(t *testing.T) {
	for name, differ := range map[string]bool{"no records added": false, "records added": true} {
		runInBubble(t, name, func(t *testing.T) {
			var sent [2]map[int64]int64
			for i := range sent {
				log := newFakeLog(t, 0, 3)
				if differ {
					log.fresh = true
					log.grow(t, 1)
					time.Sleep(time.Second)
				}
				b := startDrainWith(t, log, nil, ProducerSession{Standalone: true, StoreID: "f"}, Config{Sink: &fakeSink{ownIDs: true}})
				log.grow(t, 1)
				sent[i] = b.drainAll()
			}
			for offset, id := range sent[0] {
				shared := !differ && offset < 30
				if shared != (sent[1][offset] == id) {
					t.Errorf("offset %d: got producers %d and %d, want the same: %v", offset, id, sent[1][offset], shared)
				}
			}
			if len(sent[0]) < 4 {
				t.Errorf("%d batches were sent, want at least 4", len(sent[0]))
			}
		})
	}
}

// TestResendOfManySessions has the upstream lose the records of many sessions. Copies of a disk must resend
// them under the same producer IDs, even if one of the copies has started more sessions since.
func TestResendOfManySessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const common = MaxFlows + 4
		log, state := newFakeLog(t, 0, 0), newFakeState(nil)
		sink := &fakeSink{ownIDs: true}
		var copied *fakeState
		for session := range common + 3 {
			if session == common {
				copied = &fakeState{values: maps.Clone(state.values)}
			}
			b := startDrainWith(t, log, state, ProducerSession{Standalone: true}, Config{Sink: sink})
			log.grow(t, 1)
			b.drainAll()
			b.stop()
		}
		sink.loseAll()
		var sent [2]map[int64]int64
		for i, s := range []*fakeState{state, copied} {
			b := startDrainWith(t, log, s, ProducerSession{Standalone: true}, Config{Sink: sink})
			sent[i] = b.drainAll()
			for range 10 {
				time.Sleep(uplinkInterval)
				maps.Copy(sent[i], b.drainAll())
			}
			b.stop()
		}
		for offset := int64(0); offset < common*10; offset += 10 {
			if id := sent[0][offset]; id == 0 || id != sent[1][offset] {
				t.Errorf("offset %d: got producers %d and %d", offset, id, sent[1][offset])
			}
		}
	})
}

// orphanedLog is an orphaned log of testPartition.
type orphanedLog struct {
	*fakeLog
	digits string
}

func (l orphanedLog) Partition() metadata.PartitionID {
	return metadata.PartitionID{Stream: metadata.OrphanPrefix + l.digits + "." + testPartition.Stream}
}

// TestOrphanedLogsDrainFirst checks that orphaned logs are sent before newer records, oldest log first. The same order
// applies when the upstream has lost all records and they are resent.
func TestOrphanedLogsDrainFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		oldest, old, log := newFakeLog(t, 2000, 3), newFakeLog(t, 1000, 7), newFakeLog(t, 0, 3)
		sink := &fakeSink{fail: errors.New("uplink is down")}
		b := startDrainWith(t, log, nil, ProducerSession{}, Config{Sink: sink})
		<-b.Remove(testPartition) // as at startup, all logs are added before any of them drains
		orphan := ProducerSession{Epoch: EpochOrphaned}
		if err := errors.Join(b.Add(orphanedLog{old, "00000005"}, orphan), b.Add(orphanedLog{oldest, "00000001"}, orphan), b.Add(log, ProducerSession{})); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		want := []int64{2000, 2010, 2020, 1000, 1010, 1020, 1030, 1040, 1050, 1060, 0, 10, 20}
		for _, when := range []string{"after an outage", "after the upstream has lost all records"} {
			sink.setError(nil)
			var order []int64
			for range 60 {
				time.Sleep(time.Second)
				sent := sink.take()
				order = append(order, bases(sent)...)
				b.respond(sent)
			}
			if !slices.Equal(order, want) {
				t.Errorf("%s: got the order %v, want %v", when, order, want)
			}
			sink.loseAll()
			log.grow(t, 1) // so that the newest flow detects it first
			fail(sink.take(), errors.New("no such topic"))
			want = append(want, log.HighWatermark()-10)
		}
	})
}

// An orphaned log counts as being sent while it is paced or a batch is in flight, unless the upstream keeps failing it.
func TestSendingOrphans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limiter, now := nightLimiter(t)
		b := startDrainOf(t, orphanedLog{newFakeLog(t, 0, 3), "00000001"}, newFakeState(nil), ProducerSession{Epoch: EpochOrphaned}, Config{Limiter: limiter, Now: now})
		check := func(when string, after time.Duration, want bool) {
			t.Helper()
			time.Sleep(after)
			if got := b.SendingOrphans(); (len(got) > 0) != want {
				t.Errorf("%s: got %v, want it listed: %t", when, got, want)
			}
		}
		check("outside the schedule", time.Hour, true)
		check("with a batch in flight", 61*time.Minute, true)
		fail(b.sink.take(), errors.New("timeout"))
		check("after one timeout", time.Minute, true)
		fail(b.sink.take(), errors.New("timeout"))
		check("after two", time.Minute, false)
		b.sink.mu.Lock()
		onWait := b.sink.opened[0].OnWait
		b.sink.mu.Unlock()
		onWait()
		check("while it takes over a failed drainer's lease", lease.TakeoverTime, true)
		check("if the lease stays taken", time.Minute, false)
		b.respond(b.sink.take())
		check("after an acknowledgment", time.Minute, true)
		b.respondAll()
		check("once it is drained", time.Minute, false)
	})
}

// TestManyOrphanedLogs checks that a gateway that has changed sites many times drains new records promptly
// after a restart, even though each of its older logs first checks that the upstream still has its records.
func TestManyOrphanedLogs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, sink := newFakeLog(t, 0, 1), &fakeSink{}
		b := startDrainWith(t, log, nil, ProducerSession{}, Config{Sink: sink})
		<-b.Remove(testPartition)
		add := func() {
			t.Helper()
			for n := range 20 {
				if err := b.Add(orphanedLog{newFakeLog(t, 0, 1), fmt.Sprintf("%08d", n)}, ProducerSession{Epoch: EpochOrphaned}); err != nil {
					t.Fatal(err)
				}
			}
			if err := b.Add(log, ProducerSession{}); err != nil {
				t.Fatal(err)
			}
		}
		add()
		for range 60 {
			b.drainAll()
			time.Sleep(time.Second)
		}
		for p := range maps.Clone(b.partitions) {
			<-b.Remove(p)
		}
		log.grow(t, 1)
		add()
		time.Sleep(olderLogsInterval / 2)
		wantBases(t, "half a second after the restart", sink.take(), 10)
	})
}

// TestCheckAfterReconnect checks that after every uplink outage, attempts verify that the upstream still has their
// records.
func TestCheckAfterReconnect(t *testing.T) {
	for _, after := range []time.Duration{time.Second, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			b := startDrain(t, newFakeLog(t, 0, 1), nil)
			b.drainAll()
			time.Sleep(after)
			b.sink.loseAll()
			b.sink.reconnect()
			time.Sleep(2 * uplinkInterval)
			wantBases(t, "after "+after.String(), b.sink.take(), 0)
		})
	}
}

// lossyDLQ is a DLQ that makes the upstream lose all records whenever a batch is added.
type lossyDLQ struct{ *fakeSink }

func (l lossyDLQ) Add(DeadLetter) error { l.loseAll(); return nil }

// TestLostBeforeGap has the upstream lose all records while a batch is being dead-lettered. The flow after
// the gap has not sent anything yet, so it can't detect the loss, but the records before the gap must still
// be resent.
func TestLostBeforeGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sink := &fakeSink{}
		b := startDrainWith(t, newFakeLog(t, 0, 3), nil, ProducerSession{}, Config{Sink: sink, DLQ: lossyDLQ{sink}})
		var taken []int64
		for range 60 {
			time.Sleep(time.Second)
			for _, s := range sink.take() {
				if s.base == 10 {
					s.done(-1, &Error{Kind: Rejected, Records: Range{From: s.base, To: s.next}, Err: errors.New("rejected")})
					continue
				}
				taken = append(taken, s.base)
				s.done(s.next, nil)
			}
		}
		if s := b.Status().Partitions[0]; s.Cursor != 30 || !slices.Equal(taken, []int64{0, 20, 0, 20}) { // the batch at 20 was in flight
			t.Errorf("batches %v were accepted, want [0 20 0 20]; status %+v", taken, s)
		}
	})
}

// TestOfflineStarts checks that many restarts without an uplink leave at most maxRanges ranges.
func TestOfflineStarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 0)
		state := newFakeState(nil)
		sink := &fakeSink{fail: errors.New("uplink is down")}
		for range 5 * MaxFlows {
			b := startDrainWith(t, log, state, ProducerSession{Standalone: true}, Config{Sink: sink})
			log.grow(t, 1)
			synctest.Wait()
			b.stop()
		}
		if r := state.checkpoint(t); len(r.Older) > maxRanges || r.Older[0].From != 0 {
			t.Fatalf("got checkpoint %+v, want at most %d ranges from offset 0 on", r, maxRanges)
		}
		sink.setError(nil)
		b := startDrainWith(t, log, state, ProducerSession{Standalone: true}, Config{Sink: sink})
		if seen := b.drainAll(); len(seen) != 5*MaxFlows {
			t.Errorf("%d batches were sent, want %d", len(seen), 5*MaxFlows)
		}
	})
}

// TestLogStartsOver has all replicas orphan a log. The drain of the new, empty log must start at 0, with no
// records counted as abandoned.
func TestLogStartsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 6)
		b := startDrainWith(t, log, nil, ProducerSession{Seed: 7}, Config{Sink: &fakeSink{ownIDs: true}})
		before := b.drainAll()
		b.stop()
		log.replaceEnd(t, 0, 0)
		again := startDrainWith(t, log, b.state, ProducerSession{Epoch: 1, Seed: 7}, Config{Sink: &fakeSink{ownIDs: true}})
		if at, _ := again.Cursor(testPartition); at != 0 {
			t.Errorf("got cursor %d, want 0", at)
		}
		log.grow(t, 3)
		after := again.drainAll()
		if len(after) != 3 || after[0] == before[0] {
			t.Errorf("got producers %v, want three batches with a producer that is not in %v", after, before)
		}
		if s := again.Status().Partitions[0]; s.Abandoned != 0 {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// Undrained ranges must not displace drained ones that can't be merged, or nobody would notice their loss upstream.
func TestBacklogKeepsDrainedRanges(t *testing.T) {
	r := newCheckpoint(0)
	for i := range int64(maxRanges) {
		r.addRange(flowState{From: i + 1, End: i + 2, Cursor: NewCursor(i + 1)})
	}
	r.addDrained(flowState{From: 0, End: 1})
	r.addDrained(flowState{From: maxRanges + 1, End: maxRanges + 2})
	if len(r.Drained) != 2 {
		t.Errorf("got the drained ranges %+v, want both", r.Drained)
	}
}

// A range whose last batch has no known bound upstream can't vouch for one that may have arrived after it.
func TestRangeWithoutHorizonIsNotMerged(t *testing.T) {
	r := newCheckpoint(0)
	for olderAt, want := range map[int64]int{5: 0, 20: -1} {
		older := flowState{From: 0, End: 1, Cursor: Cursor{Position: 1, UpstreamOffset: olderAt}}
		newer := flowState{From: 1, End: 2, Cursor: Cursor{Position: 2, UpstreamOffset: 10, Horizon: unknownOffset}}
		if got := r.smallestPair([]flowState{older, newer}); got != want {
			t.Errorf("with the older range at upstream offset %d: got the pair %d, want %d", olderAt, got, want)
		}
	}
}
