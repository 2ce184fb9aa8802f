package drain

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
)

// prefix returns a replica of the log that has only its first batches.
func (l *fakeLog) prefix(batches int) *fakeLog {
	return &fakeLog{batches: l.batches[:batches:batches], hw: int64(batches) * 10}
}

// TestShortLeader lets gateways that are missing the end of the log lead briefly. The next leader has all
// records, and must not resend any of them.
func TestShortLeader(t *testing.T) {
	for name, c := range map[string]struct {
		short []int // number of batches on each gateway that leads briefly
		lazy  bool  // the stored cursor lags behind the upstream
	}{
		"within the last session":   {short: []int{8}},
		"at the start of a session": {short: []int{6}},
		"two sessions are missing":  {short: []int{2}},
		"empty log":                 {short: []int{0}},
		"the same gateway twice":    {short: []int{4, 4}},
		"shorter, then longer":      {short: []int{7, 1, 5}},
		"only the upstream knows":   {short: []int{8}, lazy: true},
	} {
		runInBubble(t, name, func(t *testing.T) {
			whole, sink := newFakeLog(t, 0, 0), &fakeSink{ownIDs: true}
			state := newFakeState(nil)
			for ; whole.epoch < 3; whole.epoch++ {
				b := startDrainWith(t, whole, state, ProducerSession{Epoch: whole.epoch, Seed: 7}, Config{Sink: sink})
				whole.grow(t, 3)
				synctest.Wait()
				before := maps.Clone(state.values)
				b.drainAll()
				b.stop()
				if c.lazy && whole.epoch == 2 {
					state.values, sink.at = before, 90
				}
			}
			session := ProducerSession{Epoch: metadata.EpochGap, Seed: 9}
			for _, batches := range c.short {
				b := startDrainWith(t, whole.prefix(batches), state, session, Config{Sink: sink})
				wantBases(t, "by a gateway with a short log", sink.take())
				b.stop()
				session.Epoch++
			}
			next := startDrainWith(t, whole, state, session, Config{Sink: sink})
			wantBases(t, "by the gateway with all records", sink.take())
			if s := next.Status().Partitions[0]; s.Cursor != 90 || s.Abandoned != 0 {
				t.Errorf("got cursor %d and %d abandoned records, want 90 and 0", s.Cursor, s.Abandoned)
			}
		})
	}
}

// New records at the same offsets are not unknown, but the original ones still are if they return.
func TestUnknownEndFollowsLog(t *testing.T) {
	whole, r := newFakeLog(t, 0, 4), newCheckpoint(0)
	r.begin(ProducerSession{Seed: 7}, whole)
	r.UnknownEnd = 40
	for i, log := range []*fakeLog{whole.prefix(2), whole} {
		r.begin(ProducerSession{Epoch: int32(i + 1), Seed: 7}, log)
		if r.UnknownEnd != log.EndOffset() {
			t.Errorf("got UnknownEnd %d, want %d", r.UnknownEnd, log.EndOffset())
		}
	}
}

// TestReplacedSession has a leader with a short log store and drain different records. A replica that still
// has the original records must send them under the ID of their own session, whether it is elected or its log
// is orphaned.
func TestReplacedSession(t *testing.T) {
	for _, session := range []ProducerSession{{Epoch: 2, Seed: 7}, {Epoch: EpochOrphaned}} {
		synctest.Test(t, func(t *testing.T) {
			whole, sink := newFakeLog(t, 0, 4), &fakeSink{ownIDs: true}
			b := startDrainWith(t, whole, nil, ProducerSession{Seed: 7}, Config{Sink: sink})
			first := b.drainAll()[0]
			b.stop()
			short := whole.prefix(4)
			whole.grow(t, 2)
			short.epoch = 1
			short.grow(t, 1)
			b = startDrainWith(t, short, b.state, ProducerSession{Epoch: 1, Seed: 7}, Config{Sink: sink})
			b.drainAll()
			b.stop()
			if at, err := DrainedOffset(b.state.Get(StateKey(testPartition)), whole); at != 40 || err != nil {
				t.Errorf("got the drained offset %d, %v; want 40", at, err)
			}
			got := startDrainWith(t, whole, b.state, session, Config{Sink: sink}).drainAll()
			if want := map[int64]int64{40: first, 50: first}; !maps.Equal(got, want) {
				t.Errorf("epoch %d: got producers by offset %v, want %v", session.Epoch, got, want)
			}
		})
	}
}

// TestForkHidesSentRecords has a leader with a short log change the producer ID of the flow that it cut, or resend it as
// unknown. The next leader has all records, and must report those that had been sent beyond the cut.
func TestForkHidesSentRecords(t *testing.T) {
	beyondCut := &duplicateRange{From: 40, To: 60, Doubt: DoubtUnknown}
	for name, test := range map[string]struct {
		change func(*checkpoint)
		want   *duplicateRange
	}{
		"no change":                        {func(*checkpoint) {}, nil},
		"a new producer ID":                {func(r *checkpoint) { r.Drained[0].Producer++ }, beyondCut},
		"unknown up to the cut":            {func(r *checkpoint) { r.Fork = r.Fork.withUnknown(40) }, beyondCut},
		"only earlier records are unknown": {func(r *checkpoint) { r.Fork = r.Fork.withUnknown(20) }, nil},
	} {
		whole := newFakeLog(t, 0, 6)
		r := &checkpoint{Live: flowState{Cursor: NewCursor(0)}}
		r.begin(ProducerSession{Seed: 7}, whole)
		r.Live.Begin(time.Now(), Target{Topic: "t"}, 0)
		r.Live.Position = 60

		r.begin(ProducerSession{Epoch: 1, Seed: 7}, whole.prefix(4))
		test.change(r)
		r.begin(ProducerSession{Epoch: 2, Seed: 7}, whole)
		if !reflect.DeepEqual(r.Duplicates, test.want) {
			t.Errorf("%s: got possible duplicates %+v, want %+v", name, r.Duplicates, test.want)
		}
	}
}

// In this run of the model, a leader with a short log resends its records as unknown, and the next one resends the rest.
func TestUnknownRecordsBeyondFork(t *testing.T) {
	if _, err := model(t, 154085167, mutants{}); err != nil {
		t.Error(err)
	}
}

// The stored cursor lags, so batches in doubt may extend beyond the end of a short log although the cursor does not.
func TestForkHidesRecordsInDoubt(t *testing.T) {
	whole := newFakeLog(t, 0, 6)
	for batches, want := range map[int]*duplicateRange{6: {From: 40, To: 60, Doubt: DoubtUnknown}, 2: {From: 40, To: 40, Doubt: DoubtUnknown}} {
		r := newCheckpoint(0)
		r.begin(ProducerSession{Seed: 7}, whole)
		r.Live.Begin(time.Now(), Target{Topic: "t"}, 0)
		r.Live.InDoubt = true

		r.begin(ProducerSession{Epoch: 1, Seed: 7}, whole.prefix(4))
		r.Fork = r.Fork.withUnknown(40)
		r.begin(ProducerSession{Epoch: 2, Seed: 7}, whole.prefix(batches))
		if !reflect.DeepEqual(r.Duplicates, want) {
			t.Errorf("%d batches: got possible duplicates %+v, want %+v", batches, r.Duplicates, want)
		}
	}
}

// A leader with a short log finds more records upstream than it has, and crashes right after it has saved the cursor.
func TestPositionBeyondForkIsSavedWithCursor(t *testing.T) {
	whole, r := newFakeLog(t, 0, 6), newCheckpoint(0)
	r.begin(ProducerSession{Seed: 7}, whole)
	r.Live.Begin(time.Now(), Target{Topic: "t"}, 0)
	state := newFakeState(r.encode())
	d := New(Config{Sink: &fakeSink{}, State: state})
	if err := d.Add(whole.prefix(4), ProducerSession{Epoch: 1, Seed: 7}); err != nil {
		t.Fatal(err)
	}
	cut := d.partitions[testPartition].older[0]
	scanResult{next: 50, end: 50}.moveCursor(&cut.cursor)
	cut.saveLazily()

	if at, err := DrainedOffset(state.Get(StateKey(testPartition)), whole); at != 50 || err != nil {
		t.Errorf("got the drained offset %d, %v; want 50", at, err)
	}
}

// The part of a flow below a fork loses its mask once it is drained. The sequence numbers beyond the fork depend on it.
func TestForkKeepsMask(t *testing.T) {
	whole := newFakeLog(t, 0, 6)
	for _, lastEpoch := range []int32{0, 1} { // the flow is the live one, or a range
		r := newCheckpoint(0)
		r.begin(ProducerSession{Seed: 7}, whole)
		r.Live.Begin(time.Now(), Target{Topic: "t"}, 0)
		want := mask{From: 36, To: 44, Bits: "\x42"}
		r.Live.Position, r.Live.InDoubt, r.Live.Mask = 40, true, want
		r.begin(ProducerSession{Epoch: lastEpoch, Seed: 7}, whole)

		r.begin(ProducerSession{Epoch: 2, Seed: 7}, whole.prefix(4))
		r.begin(ProducerSession{Epoch: 3, Seed: 7}, whole)
		if got := r.Older[0].Mask; got != want {
			t.Errorf("after epoch %d: got mask %+v, want %+v", lastEpoch, got, want)
		}
	}
}

// A leader with a short log uses up the mask of the flow that it cut, and continues with a new producer ID. Batches in
// doubt with the previous ID can lie beyond the cut only if the mask reaches there.
func TestForkHidesNoRecordsBeyondMask(t *testing.T) {
	whole := newFakeLog(t, 0, 6)
	for maskEnd, want := range map[int64]*duplicateRange{40: nil, 41: {From: 40, To: 60, Doubt: DoubtUnknown}} {
		r := newCheckpoint(0)
		r.begin(ProducerSession{Seed: 7}, whole)
		r.Live.Begin(time.Now(), Target{Topic: "t"}, 0)
		r.Live.InDoubt = true
		r.Live.Mask = mask{From: 36, To: maskEnd, Bits: "\x02"}
		r.Older = []flowState{{End: 60, Cursor: r.Live.Cursor}} // a live_first split
		r.Live = flowState{From: 60, Cursor: r.Live.next(60)}

		r.begin(ProducerSession{Epoch: 1, Seed: 7}, whole.prefix(4))
		r.Older[0].Producer++
		r.begin(ProducerSession{Epoch: 2, Seed: 7}, whole)
		if !reflect.DeepEqual(r.Duplicates, want) {
			t.Errorf("the mask ends at %d: got possible duplicates %+v, want %+v", maskEnd, r.Duplicates, want)
		}
	}
}

// leadWithShortLog lets a gateway lead for a minute whose log ends at the given offset.
func (s scenario) leadWithShortLog(end int64) {
	whole := s.log
	s.log = &siteLog{batches: slices.Clone(whole.batches), start: whole.start, deleted: whole.deleted, hw: whole.hw, end: whole.end, epoch: whole.epoch}
	s.log.truncate(end)
	s.boot()
	for range 60 {
		s.sleep(time.Second)
		s.deliver()
	}
	s.endAll()
	whole.epoch = s.log.epoch + 1
	s.log = whole
}

// The upstream has the records up to offset 30, which the stored cursor does not show. Retention deletes the first ones, so
// a leader with a short log changes the producer ID. The next leader has the rest, and must find them or report them.
func TestGapBeforeFork(t *testing.T) {
	for name, c := range map[string]struct {
		quirks               quirks
		image                bool // the cursor is from before the first batch was sent
		logEnd               int64
		duplicates, reported int
	}{
		"an image, and no record is left": {quirks{listsNothing: true}, true, 10, 0, 0},
		"no lookups, no record is left":   {quirks{deniesRead: true}, false, 10, 20, 20},
		"no lookups, recent records":      {quirks{deniesRead: true}, false, 20, 20, 20},
	} {
		runInBubble(t, name, func(t *testing.T) {
			s := newScenario(t, false)
			s.broker.quirks = c.quirks
			s.setUplink(false)
			s.boot()
			for range 3 {
				s.publish(10)
			}
			s.stepImage()
			s.setUplink(true)
			s.sleep(MaxBackoff)
			for s.deliver() > 0 {
			}
			s.endAll()
			s.siteState.lazy = nil
			if c.image {
				s.siteState.durable = s.image.checkpoint
			}
			s.dropBelow(10)
			s.leadWithShortLog(c.logEnd)
			s.finish(c.duplicates, c.reported)
		})
	}
}

// The upstream has all 40 records, which the stored cursor does not show. A leader with the first 20 can't find them, and
// resends them. Whatever part of the log the next leaders have, none may resend a record without reporting it.
func TestUnknownRecordsBeyondSeveralForks(t *testing.T) {
	for _, logEnds := range [][]int64{{20}, {20, 0}, {20, 10}, {20, 20}, {20, 30}, {20, 10, 30}, {20, 30, 10}} {
		runInBubble(t, fmt.Sprint(logEnds), func(t *testing.T) {
			s := newScenario(t, false)
			s.setUplink(false)
			s.boot()
			for range 4 {
				s.publish(10)
			}
			s.setUplink(true)
			s.sleep(MaxBackoff)
			s.othersWrite(beyondBudget)
			for s.deliver() > 0 {
			}
			s.endAll()
			s.siteState.lazy = nil
			s.onBroker(func(br *broker) { clear(br.ids) })
			for _, end := range logEnds {
				s.leadWithShortLog(end)
			}
			s.boot()
			s.publish(10)
			s.finish(40, 40)
		})
	}
}

// A leader that lacks the last of the skipped records must not undo their skip.
func TestSkipBeyondFork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScenario(t, false)
		s.setUplink(false)
		s.boot()
		for range 3 {
			s.publish(10)
		}
		s.skipTo(20)
		s.endAll()
		s.leadWithShortLog(10)
		s.finishWith(func(offset int64, _ string) bool { return offset >= 20 })
	})
}
