package drain

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain/pace"
	"cistern/bridge/status"
)

var liveFirst = Config{Order: OrderLiveFirst}

// TestLiveFirst checks that a single write turns the backlog from an outage into a range alongside the live
// flow, and that the range is removed once it is drained.
func TestLiveFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 20)
		log.fresh = true
		b := startDrainWith(t, log, nil, ProducerSession{}, liveFirst)
		first := b.sink.take()
		wantBases(t, "of the backlog", filterFlow(Backfill, first), 0)
		wantBases(t, "of the live flow", filterFlow(Live, first))
		r := b.state.checkpoint(t)
		if len(r.Older) != 1 {
			t.Fatalf("r.Older = %+v, want length 1", r.Older)
		}
		type summary struct {
			End, Producer, From int64
			IsOpened            bool
		}
		got := summary{r.Older[0].End, b.sink.idOf(r.Older[0].Producer), r.Live.From, r.Live.IsOpened()}
		want := summary{End: 200, Producer: 1, From: 200, IsOpened: false}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("checkpoint (-want +got):\n%s", diff)
		}
		log.grow(t, 2)
		second := b.sink.take()
		wantBases(t, "new records, while the backlog waits", filterFlow(Live, second), 200)
		if s := second[0]; s.id != 2 || s.sequence != 0 {
			t.Errorf("live flow: got producer %d and sequence number %d, want 2 and 0", s.id, s.sequence)
		}
		b.respond(second)
		b.respond(b.sink.take())
		synctest.Wait()
		if c, _ := b.Cursor(testPartition); c != 0 {
			t.Errorf("got cursor %d, want 0: the backlog is not drained", c)
		}
		s := b.Status().Partitions[0]
		if len(s.Flows) != 2 {
			t.Fatalf("s.Flows = %+v, want length 2", s.Flows)
		}
		type progress struct {
			Lag                      int64
			Kind                     status.FlowKind
			To, LivePosition, LiveTo int64
		}
		gotProgress := progress{s.Lag, s.Flows[0].Kind, s.Flows[0].To, s.Flows[1].Position, s.Flows[1].To}
		wantProgress := progress{Lag: 200, Kind: Backfill, To: 200, LivePosition: 220, LiveTo: -1}
		if diff := cmp.Diff(wantProgress, gotProgress); diff != "" {
			t.Errorf("status (-want +got):\n%s", diff)
		}
		b.respond(first)
		for _, s := range b.respondAll() {
			if s.flow != Backfill || s.id != 1 || s.sequence != int32(s.base) {
				t.Fatalf("backlog, offset %d: got producer %d and sequence number %d, want 1 and the offset", s.base, s.id, s.sequence)
			}
		}
		if c, _ := b.Cursor(testPartition); c != 220 || len(b.Status().Partitions[0].Flows) != 1 || len(b.state.checkpoint(t).Older) != 0 {
			t.Errorf("drained to %d, want 220; status %+v", c, b.Status().Partitions[0])
		}
	})
}

// TestNoSplit checks that a flow is not split if its records are new or the order is strict.
func TestNoSplit(t *testing.T) {
	for name, c := range map[string]Config{"new records": liveFirst, "strict order": {}} {
		runInBubble(t, name, func(t *testing.T) {
			log := &fakeLog{fresh: name == "new records"}
			log.grow(t, 3)
			b := startDrainWith(t, log, nil, ProducerSession{}, c)
			wantBases(t, "at first", filterFlow(Live, b.sink.take()), 0)
			if n := len(b.Status().Partitions[0].Flows); n != 1 {
				t.Errorf("%d flows, want 1", n)
			}
		})
	}
}

// TestMaxFlows checks that each outage adds a range, up to MaxFlows. After that, new records wait for the
// backlog and the status explains why.
func TestMaxFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 1)
		b := startDrainWith(t, log, nil, ProducerSession{}, liveFirst)
		for range 3 * MaxFlows {
			log.grow(t, 1) // old records
			fail(filterFlow(Live, b.sink.take()), errors.New("uplink is down"))
			time.Sleep(MaxBackoff)
		}
		s := b.Status().Partitions[0]
		if live := s.Flows[len(s.Flows)-1]; len(s.Flows) != MaxFlows+1 || !strings.Contains(live.Reason, "8 ranges") {
			t.Fatalf("%d flows, want %d; reason of the live flow: %q", len(s.Flows), MaxFlows+1, live.Reason)
		}
		b.stop()
		strict := startDrain(t, log, b.state)
		want := int64(0)
		for _, s := range strict.respondAll() {
			if s.base != want {
				t.Fatalf("strict order: got offset %d, want %d", s.base, want)
			}
			want = s.next
		}
		if want != log.hw {
			t.Errorf("drained to %d, want %d", want, log.hw)
		}
	})
}

// TestLiveDelay checks that new records are sent within a second while a backlog drains at a low rate.
func TestLiveDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 4000)
		log.fresh = true
		size := len(log.batches[0])
		c := liveFirst
		c.Limiter = pace.New(pace.Config{BytesPerSecond: int64(20 * size), LiveFirst: true})
		b := startDrainWith(t, log, nil, ProducerSession{}, c)
		defer c.Limiter.Close()
		since := map[int64]time.Time{}
		backlog, worst := 0, time.Duration(0)
		for tick := range 600 {
			if tick%20 == 0 {
				since[log.hw] = time.Now()
				log.grow(t, 1)
			}
			sent := b.sink.take()
			for _, s := range sent {
				if at, ok := since[s.base]; ok {
					worst = max(worst, time.Since(at))
					delete(since, s.base)
				} else {
					backlog++
				}
			}
			b.respond(sent)
			time.Sleep(50 * time.Millisecond)
		}
		if worst > time.Second || len(since) > 1 {
			t.Errorf("new batches waited for up to %v, want at most 1s; %d are still waiting", worst, len(since))
		}
		if backlog < 200 { // 30 s at 20 batches per second, 30 of which are new
			t.Errorf("%d batches of the backlog were sent, want at least 200", backlog)
		}
		if got := b.Status().Uplink.Pacing.BytesPerSecond; got != int64(20*size) {
			t.Errorf("status: got %d bytes/s, want %d", got, 20*size)
		}
	})
}

// TestSenderWindow checks that the sender's traits determine the number of batches in flight.
func TestSenderWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrainWith(t, newFakeLog(t, 0, 20), nil, ProducerSession{}, Config{Sink: &fakeSink{traits: Traits{Window: 7}}})
		b.respond(b.sink.take())
		if n := len(b.sink.take()); n != 7 {
			t.Errorf("%d batches in flight, want 7", n)
		}
	})
}

// TestPause checks that a pause appears in the status, survives a restart, and can be lifted.
func TestPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 20)
		b := startDrain(t, log, nil)
		sent := b.sink.take()
		paused := make(chan error)
		go func() { paused <- b.Pause(context.Background(), testPartition, true) }()
		synctest.Wait()
		b.respond(sent)
		if err := <-paused; err != nil {
			t.Fatal(err)
		}
		log.grow(t, 1)
		time.Sleep(time.Hour)
		wantBases(t, "while paused", b.sink.take())
		if s := b.Status().Partitions[0]; s.State != status.DrainPaused || !s.Paused || s.Cursor != 10 {
			t.Errorf("unexpected status %+v", s)
		}
		b.stop()
		again := startDrain(t, log, b.state)
		wantBases(t, "paused, after a restart", again.sink.take())
		again.state.setError(errors.New("fenced"))
		if err := again.Pause(t.Context(), testPartition, false); err == nil || !again.Status().Partitions[0].Paused {
			t.Errorf("the state can't be stored: got %v, want an error, and the drain still paused", err)
		}
		again.state.setError(nil)
		if err := again.Pause(t.Context(), testPartition, false); err != nil {
			t.Fatal(err)
		}
		wantBases(t, "resumed", again.sink.take(), 10)
	})
}

// TestSkip checks that records from the cursor up to an offset are skipped, although those in flight may
// still arrive.
func TestSkip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 20), nil)
		b.respond(b.sink.take())
		sent := b.sink.take()
		s, err := b.Skip(t.Context(), testPartition, 155, "a test", true)
		if want := (SkipResult{First: 10, Next: 155, Records: 145}); err != nil || s != want {
			t.Fatalf("dry run: got %+v, %v; want %+v", s, err, want)
		}
		skipped := make(chan SkipResult)
		go func() {
			s, err := b.Skip(context.Background(), testPartition, 155, "a test", false)
			if err != nil {
				t.Error(err)
			}
			skipped <- s
		}()
		synctest.Wait()
		b.respond(sent) // records 10 to 59 have arrived
		if s, want := <-skipped, (SkipResult{First: 60, Next: 155, Records: 95}); s != want {
			t.Fatalf("got %+v, want %+v", s, want)
		}
		again := b.sink.take()
		wantBases(t, "after the skipped records", again, 155)
		if again[0].sequence != 0 || again[0].id == 1 {
			t.Errorf("got sequence number %d of producer %d, want 0 of another producer", again[0].sequence, again[0].id)
		}
		b.respond(again)
		synctest.Wait()
		if s := b.Status().Partitions[0]; s.Skipped != 95 || s.Cursor != 160 {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// TestSkipInDoubt checks that records which have reached the upstream don't count as skipped, and that their
// sequence numbers are reused only once late requests can no longer arrive.
func TestSkipInDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrainWith(t, newFakeLog(t, 0, 20), nil, ProducerSession{}, Config{Sink: &fakeSink{fail: errors.New("uplink is down")}})
		b.stop()
		c := NewCursor(0)
		c.BeginAssigned(time.Now(), Target{Cluster: "c", Topic: "t"}, 1, 0, 0)
		c.Position, c.InDoubt = 20, true
		b.state.Put(StateKey(testPartition), EncodeCursor(c))
		again := startDrainWith(t, b.log, b.state, ProducerSession{}, Config{Sink: b.sink})
		again.state.setError(errors.New("fenced"))
		if _, err := again.Skip(t.Context(), testPartition, 100, "a test", false); err == nil {
			t.Fatal("the cursor can't be stored: got no error")
		}
		again.state.setError(nil)
		if _, err := again.Skip(t.Context(), testPartition, 100, "a test", false); err != nil {
			t.Fatal(err)
		}
		if s := again.Status().Partitions[0]; s.Cursor != 100 || s.Skipped != 80 || s.Lag != 100 {
			t.Errorf("while the uplink is down: unexpected status %+v", s)
		}
		b.sink.setError(nil)
		b.sink.at = 40 // two of the batches in doubt had arrived
		again.RetryNow()
		wantBases(t, "while earlier requests may still arrive", again.sink.take())
		again.state.setError(errors.New("fenced"))
		time.Sleep(QuietTime + MaxBackoff)
		wantBases(t, "while the new producer ID can't be stored", again.sink.take())
		again.state.setError(nil)
		time.Sleep(MaxBackoff)
		sent := again.sink.take()
		wantBases(t, "once earlier requests can no longer arrive", sent, 100)
		if sent[0].sequence != 0 || sent[0].id == 1 {
			t.Errorf("got sequence number %d of producer %d, want 0 of another producer", sent[0].sequence, sent[0].id)
		}
		if s := again.Status().Partitions[0]; s.Skipped != 60 {
			t.Errorf("%d records count as skipped, want 60", s.Skipped)
		}
	})
}

// TestSkipRanges checks that ranges below the offset are removed.
func TestSkipRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 20)
		log.fresh = true
		b := startDrainWith(t, log, nil, ProducerSession{}, liveFirst)
		backlog := b.sink.take()
		log.grow(t, 5)
		live := b.sink.take()
		skipped := make(chan SkipResult)
		go func() {
			s, _ := b.Skip(context.Background(), testPartition, 230, "a test", false)
			skipped <- s
		}()
		synctest.Wait()
		b.respond(live)
		b.respond(backlog)
		if s, want := <-skipped, (SkipResult{First: 10, Next: 230, Records: 210}); s != want {
			t.Errorf("got %+v, want %+v", s, want)
		}
		wantBases(t, "after the skipped records", b.sink.take(), 230)
		if s := b.Status().Partitions[0]; len(s.Flows) != 1 || s.Cursor != 230 {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// TestStatusText checks that a flow's kind is encoded as a string in JSON.
func TestStatusText(t *testing.T) {
	b, err := json.Marshal(status.FlowStatus{Kind: Backfill, To: 5})
	if err != nil || !strings.Contains(string(b), `"kind":"backfill"`) {
		t.Errorf("got %s, %v; want the kind \"backfill\"", b, err)
	}
	var f status.FlowStatus
	if err := json.Unmarshal(b, &f); err != nil || f.Kind != Backfill {
		t.Errorf("decoded: got %+v, %v", f, err)
	}
}

// TestLimiterOutage checks that a limiter that was closed for hours leaves a backlog, just as an uplink
// outage does.
func TestLimiterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &fakeLog{fresh: true}
		log.grow(t, 20)
		c := liveFirst
		c.Limiter, _ = nightLimiter(t)
		b := startDrainWith(t, log, nil, ProducerSession{}, c)
		time.Sleep(time.Hour)
		wantBases(t, "outside the schedule", b.sink.take())
		if s := b.Status(); s.Partitions[0].State != status.DrainPaced || s.Uplink.Pacing.Open {
			t.Errorf("unexpected status %+v", s)
		}
		time.Sleep(time.Hour + time.Minute)
		sent := b.sink.take()
		wantBases(t, "of the backlog", filterFlow(Backfill, sent), 0)
		log.grow(t, 1)
		wantBases(t, "of the live flow", filterFlow(Live, b.sink.take()), 200)
	})
}

// With OrderLiveFirst a skip can span several ranges. Records that arrive before the flows have stopped don't
// count as skipped.
func TestSkipSpansRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 20)
		log.fresh = true
		b := startDrainWith(t, log, nil, ProducerSession{}, liveFirst)
		old := b.sink.take()
		log.grow(t, 5)
		live := b.sink.take()
		if unsent, err := b.Undrained(testPartition, 230); err != nil || !slices.Equal(unsent, []Range{{From: 0, To: 200}, {From: 200, To: 230}}) {
			t.Errorf("before the skip: got undrained ranges %v, %v", unsent, err)
		}
		skipped := make(chan int64)
		go func() {
			result, err := b.Skip(t.Context(), testPartition, 230, "a test", false)
			if err != nil {
				t.Error(err)
			}
			skipped <- result.Records
		}()
		synctest.Wait()
		b.respond(live)
		b.respond(old)
		if got := <-skipped; got != 210 {
			t.Errorf("got %d skipped records, want 210", got)
		}
		wantBases(t, "after the skipped records", b.respondAll(), 230, 240)
	})
}

// TestLimiterOutageWithoutQuorum checks that committed records are sent after a limiter outage, even if later
// ones are never committed.
func TestLimiterOutageWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &fakeLog{fresh: true}
		log.grow(t, 1)
		c := liveFirst
		c.Limiter, _ = nightLimiter(t)
		b := startDrainWith(t, log, nil, ProducerSession{}, c)
		wantBases(t, "while the limiter is closed", b.sink.take())
		log.grow(t, 1)
		log.setHighWatermark(10) // the second batch is not committed
		time.Sleep(2*time.Hour + time.Minute)
		wantBases(t, "when the limiter is open", b.sink.take(), 0)
	})
}

// TestRemoveStopsImmediately checks that no batch is sent after Remove, even while responses are outstanding.
func TestRemoveStopsImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 100), nil)
		b.respond(b.sink.take())
		sent := b.sink.take()
		began := time.Now()
		ended := b.Remove(testPartition)
		b.respond(sent[:1])
		wantBases(t, "after Remove", b.sink.take())
		<-ended
		if took := time.Since(began); took != StopGrace {
			t.Errorf("Remove took %s, want %s", took, StopGrace)
		}
	})
}
