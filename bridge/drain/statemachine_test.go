package drain

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/status"
)

// TestWindow: one batch is in flight until the first answer, then five. After a failure no batch is sent until all answers
// have arrived.
func TestWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 20), nil)
		first := b.sink.take()
		wantBases(t, "at first", first, 0)
		b.respond(first)
		five := b.sink.take()
		wantBases(t, "after an answer", five, 10, 20, 30, 40, 50)
		b.respond(five[:1])
		wantBases(t, "one more", b.sink.take(), 60)
		five[1].done(-1, errors.New("later"))
		wantBases(t, "while answers are due", b.sink.take())
		fail(five[2:], errors.New("later"))
		time.Sleep(MaxBackoff) // the answer for 60 is still due
		wantBases(t, "while an answer is due", b.sink.take())
		if c, _ := b.Cursor(testPartition); c != 20 {
			t.Errorf("cursor %d, want 20", c)
		}
	})
}

// TestRewind: after a failure all batches from the oldest unacknowledged one on are sent again. The sink reads the
// position first.
func TestRewind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 20), nil)
		b.respond(b.sink.take())
		fail(b.sink.take(), errors.New("later"))
		time.Sleep(MinBackoff)
		again := b.sink.take()
		wantBases(t, "after a failure", again, 10)
		b.respond(again)
		wantBases(t, "after the next answer", b.sink.take(), 20, 30, 40, 50, 60)
		if n := len(b.sink.opened); n != 2 {
			t.Errorf("got %d senders, want 2", n)
		}
	})
}

// TestSequenceWraps: after 2^31-1 the sequence numbers go on at 0.
func TestSequenceWraps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pos = 1<<31 - 15
		log := newFakeLog(t, pos, 3)
		c := NewCursor(0)
		c.BeginAssigned(time.Now(), Target{Cluster: "c", Topic: "t"}, 1, 0, 0)
		c.Position, c.AckedAt = pos, time.Now().UnixMilli()
		state := newFakeState(EncodeCursor(c))
		b := startDrain(t, log, state)
		var got []int32
		for _, s := range b.respondAll() {
			got = append(got, s.sequence)
		}
		if want := []int32{1<<31 - 15, 1<<31 - 5, 5}; !slices.Equal(got, want) {
			t.Errorf("got sequence numbers %v, want %v", got, want)
		}
	})
}

// TestSaves: the cursor is synced before the first batch, and saved lazily while records are sent. InDoubt is cleared after
// SettleAfter.
func TestSaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 1), nil)
		first := b.sink.take()
		if c := b.state.cursor(t); b.state.syncs != 1 || !c.InDoubt || b.sink.idOf(c.Producer) != 1 {
			t.Fatalf("before the first batch: %d syncs, want 1; got %+v, want InDoubt and producer 1", b.state.syncs, c)
		}
		b.respond(first)
		time.Sleep(SaveInterval)
		synctest.Wait()
		if c := b.state.cursor(t); b.state.puts != 3 || c.Position != 10 || !c.Anchored || !c.InDoubt {
			t.Fatalf("a second later: %d puts, want 3; got %+v, want InDoubt and position 10", b.state.puts, c)
		}
		for range 3 { // a few records cost only unsynced writes
			b.log.grow(t, 1)
			b.respond(b.sink.take())
			time.Sleep(SettleAfter / 2)
		}
		if b.state.syncs != 1 {
			t.Errorf("%d syncs after a few records, want 1", b.state.syncs)
		}
		time.Sleep(SettleAfter)
		synctest.Wait()
		if c := b.state.cursor(t); c.InDoubt || c.Position != 40 {
			t.Errorf("after SettleAfter: got %+v, want position 40 and not InDoubt", c)
		}
		b.log.grow(t, 1)
		b.sink.take()
		if b.state.syncs != 2 || !b.state.cursor(t).InDoubt {
			t.Errorf("InDoubt must be durable before the next batch: %d syncs, want 2", b.state.syncs)
		}
	})
}

// TestStop: a stop waits for answers, up to StopGrace. Without all answers InDoubt stays set.
func TestStop(t *testing.T) {
	for name, responded := range map[string]bool{"clean": true, "unanswered": false} {
		runInBubble(t, name, func(t *testing.T) {
			b := startDrain(t, newFakeLog(t, 0, 3), nil)
			b.respond(b.sink.take())
			last := b.sink.take()
			stopped := make(chan time.Time)
			start := time.Now()
			go func() { b.stop(); stopped <- time.Now() }()
			synctest.Wait()
			want := Cursor{Position: 10, InDoubt: true}
			if responded {
				b.respond(last)
				want = Cursor{Position: 30}
			}
			took := (<-stopped).Sub(start)
			if c := b.state.cursor(t); c.Position != want.Position || c.InDoubt != want.InDoubt {
				t.Errorf("saved cursor: got %+v, want %+v", c, want)
			}
			if responded && took != 0 || !responded && took != StopGrace {
				t.Errorf("the stop took %v, want %v without an answer, otherwise 0", took, StopGrace)
			}
		})
	}
}

// TestUnwritableState: no batch is sent while the cursor can't be stored.
func TestUnwritableState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state := &fakeState{values: map[string][]byte{}, err: errors.New("read-only")}
		b := startDrain(t, newFakeLog(t, 0, 3), state)
		time.Sleep(time.Minute)
		wantBases(t, "while writes fail", b.sink.take())
		if s := b.Status().Partitions[0]; s.State != status.StateRetrying || !strings.Contains(s.Reason, "read-only") {
			t.Errorf("unexpected status %+v", s)
		}
		state.setError(nil)
		time.Sleep(MaxBackoff)
		wantBases(t, "when writes succeed", b.sink.take(), 0)
	})
}

// TestHighWatermark: records above the high watermark are not sent.
func TestHighWatermark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 3)
		log.hw = 20
		b := startDrain(t, log, nil)
		b.respond(b.sink.take())
		second := b.sink.take()
		wantBases(t, "below the high watermark", second, 10)
		b.respond(second)
		wantBases(t, "at the high watermark", b.sink.take())
		if s := b.Status().Partitions[0]; s.State != status.StateIdle || s.Lag != 0 {
			t.Errorf("unexpected status %+v", s)
		}
		log.setHighWatermark(30)
		wantBases(t, "when the high watermark has moved", b.sink.take(), 20)
	})
}

// TestNewLeader: the high watermark of a new leader may be lower than the position that its predecessor has drained to.
func TestNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 3)
		b := startDrain(t, log, nil)
		b.respond(b.sink.take())
		b.respond(b.sink.take())
		b.stop()
		log.hw = 10
		again := startDrain(t, log, b.state)
		wantBases(t, "before the high watermark is known", again.sink.take())
		log.setHighWatermark(30)
		log.grow(t, 1)
		wantBases(t, "after", again.sink.take(), 30)
	})
}

// TestRemove: after Remove no batch is sent, and the cursor is saved. The partition can be added again.
func TestRemove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 3), nil)
		sent := b.sink.take()
		b.Remove(testPartition)
		synctest.Wait()
		b.respond(sent)
		synctest.Wait()
		if n := len(b.Status().Partitions); n != 0 {
			t.Fatalf("%d partitions after Remove, want 0", n)
		}
		wantBases(t, "after Remove", b.sink.take())
		if c := b.state.cursor(t); c.Position != 10 {
			t.Errorf("saved position: got %d, want 10", c.Position)
		}
		if err := b.Add(newFakeLog(t, 0, 3), Session{}); err != nil {
			t.Fatal(err)
		}
		wantBases(t, "when it was added again", b.sink.take(), 10)
	})
}

// TestLogTruncated: the log ends before the cursor, since flash lost its end or the card was restored from an older
// image. New records get another producer id.
func TestLogTruncated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		session := Session{Alone: true}
		b := startDrainWith(t, newFakeLog(t, 0, 3), nil, session, Config{})
		b.drainAll()
		b.stop()
		log := newFakeLog(t, 0, 2)
		again := startDrainWith(t, log, b.state, session, Config{Sink: b.sink})
		wantBases(t, "with a shorter log", again.sink.take())
		log.grow(t, 1)
		if producers := again.drainAll(); producers[20] != 2 {
			t.Errorf("offset 20: got producer %d, want 2", producers[20])
		}
	})
}

// The topic is created again between a range and the live flow, whose cursor has no target yet.
func TestTopicCreatedAgainBetweenFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 1)
		r := newRecord(log.EndOffset())
		r.Live.LogEpoch, r.Older = 0, []flowRecord{{End: log.EndOffset(), Cursor: NewCursor(0)}}
		b := startDrain(t, log, newFakeState(r.encode()))
		sent := b.sink.take()
		b.sink.loseAll()
		b.respond(sent)
		wantBases(t, "in the new topic", b.sink.take(), 0)
	})
}

// Two clusters in a row refuse the same position once each. The partition does not stop.
func TestRejectionOfPreviousTargetIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 1), nil)
		reject := func() {
			b.sink.take()[0].done(-1, &Error{Kind: Misplaced, Err: errors.New("out of order")})
			synctest.Wait()
		}
		reject()
		b.sink.mu.Lock()
		b.sink.cluster = "another"
		b.sink.mu.Unlock()
		time.Sleep(MaxBackoff)
		reject()
		if s := b.Status().Partitions[0]; s.State != status.StateRetrying {
			t.Errorf("got state %q, want %q", s.State, status.StateRetrying)
		}
	})
}

// TestRetryNow: RetryNow ends a long back-off.
func TestRetryNow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 3), nil)
		synctest.Wait()
		for range 3 {
			fail(b.sink.take(), &Error{Kind: Denied, Err: errors.New("no permission")})
			synctest.Wait()
			if s := b.Status().Partitions[0]; s.State != status.StateStopped {
				t.Fatalf("got state %q, want %q", s.State, status.StateStopped)
			}
			start := time.Now()
			b.RetryNow()
			synctest.Wait()
			if time.Since(start) != 0 || len(b.sink.sent) != 1 {
				t.Fatalf("after RetryNow: batches %v were sent after %v, want one at once", bases(b.sink.sent), time.Since(start))
			}
		}
	})
}

// TestAddRejects: Add returns an error if the stored record can't be decoded, or has another version.
func TestAddRejects(t *testing.T) {
	newer := newRecord(0)
	newer.Version = recordVersion + 1
	older := newRecord(0)
	older.Version = legacyRecordVersion - 1
	for name, stored := range map[string][]byte{"garbage": []byte("garbage"), "a newer version": newer.encode(), "an older version": older.encode()} {
		state := newFakeState(stored)
		d := New(Config{Sink: &fakeSink{}, State: state, DLQ: noDLQ{}})
		if err := d.Add(newFakeLog(t, 0, 1), Session{}); err == nil || !strings.Contains(err.Error(), "s/0") {
			t.Errorf("%s: got error %v, want one that names the partition", name, err)
		}
	}
}
