package forward

import (
	"slices"
	"testing"
	"time"

	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// newReliableModel returns a model without random failures.
func newReliableModel(t *testing.T) *model {
	m := newModel(t, 1)
	m.hasFailures = false
	return m
}

// inFlight returns the attempts awaiting a response from the current leader.
func (m *model) inFlight() []*Attempt { return m.requests[m.leaderNo] }

// reply responds to an attempt with err. If err is nil, the batch is passed to the leader and its response is
// used.
func (m *model) reply(a *Attempt, err error) {
	for n, list := range m.requests {
		m.requests[n] = slices.DeleteFunc(list, func(x *Attempt) bool { return x == a })
	}
	if err == nil {
		err = m.leader.accept(a.Batch)
	}
	m.apply(m.q.Responded(m.now, a, -1, err))
}

// sleep advances the clock.
func (m *model) sleep(d time.Duration) {
	m.now = m.now.Add(d)
	m.apply(m.q.Tick(m.now))
}

func producerOf(a *Attempt) batch.Producer {
	h, _ := batch.ParseHeader(a.Batch)
	return h.Producer
}

func TestInFlightMax(t *testing.T) {
	m := newReliableModel(t)
	for range 3 * MaxInFlight {
		m.submit()
	}
	if n := len(m.inFlight()); n != MaxInFlight {
		t.Fatalf("%d batches in flight, want %d", n, MaxInFlight)
	}
	m.finish()
	m.check()
}

// When the leader permanently rejects a batch, the next batch is resent at once, with its own sequence number.
func TestRejectedBatch(t *testing.T) {
	m := newReliableModel(t)
	for range 3 {
		m.submit()
	}
	all := slices.Clone(m.inFlight())
	m.reply(all[0], nil)
	m.reply(all[1], replica.ErrTooLarge)
	m.reply(all[2], nil) // rejected because the previous batch is missing
	again := m.inFlight()
	if len(again) != 1 || producerOf(again[0]) != producerOf(all[2]) {
		t.Fatalf("%d batches sent again, the first as %+v; want 1 as %+v", len(again), producerOf(again[0]), producerOf(all[2]))
	}
	m.finish()
	m.check()
}

// A previous leader has accepted two batches, but its responses are late, and the current leader rejects the
// first one. Neither sequence number may be reused.
func TestRejectedByNewLeader(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.submit()
	previous := slices.Clone(m.inFlight())
	m.elect()
	again := slices.Clone(m.inFlight())
	m.reply(again[0], replica.ErrFull)
	_ = m.leader.accept(previous[0].Batch)
	m.reply(previous[0], replica.ErrUnreachable)
	m.reply(previous[1], nil)
	m.reply(again[1], replica.ErrNoLeader)
	m.submit()
	m.finish()
	m.check()
}

// When the leader forgets the producer ID, the batches keep their numbers.
func TestForgottenProducer(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.finish()
	clear(m.leader.producers)
	m.submit()
	m.submit()
	first := slices.Clone(m.inFlight())
	m.reply(first[1], nil)
	m.reply(first[0], nil)
	again := m.inFlight()
	if len(again) == 0 || producerOf(again[0]) != producerOf(first[0]) {
		t.Fatalf("%d batches sent again, want some with the same numbers", len(again))
	}
	m.finish()
	m.check()
}

// Batches that wait through many elections keep their sequence numbers, since a leader may have them.
func TestWaitInMemory(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	first := m.inFlight()[0]
	for range 100 {
		m.submit()
		m.elect()
		m.sleep(time.Minute)
	}
	if len(m.results) > 0 {
		t.Fatalf("%d responses, want none", len(m.results))
	}
	if m.q.window[0] != first.Item || m.q.window[0].producer != producerOf(first) {
		t.Errorf("the first batch is now %+v, want %+v as before", m.q.window[0].producer, producerOf(first))
	}
	m.finish()
	m.check()
}

func TestBackoff(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	for want := MinBackoff; want < MaxBackoff; want *= 2 {
		m.reply(m.inFlight()[0], replica.ErrNoLeader)
		m.sleep(want - 1)
		if len(m.inFlight()) != 0 {
			t.Fatalf("sent again before %s", want)
		}
		m.sleep(1)
		if len(m.inFlight()) != 1 {
			t.Fatalf("not sent again after %s", want)
		}
	}
	m.reply(m.inFlight()[0], replica.ErrNoLeader)
	m.elect()
	if len(m.inFlight()) != 1 {
		t.Error("the new leader does not get the batch immediately")
	}
	m.finish()
	m.check()
}

// Whatever the error was, one success ends its effects: the window is full again, and the next backoff is the shortest.
func TestSuccessEndsBackoff(t *testing.T) {
	for _, failure := range []error{replica.ErrNoLeader, replica.ErrNotLeader, replica.ErrNotEnoughReplicas, replica.ErrUnreachable} {
		m := newReliableModel(t)
		failAll := func() {
			for _, a := range slices.Clone(m.inFlight()) {
				m.reply(a, failure)
			}
		}
		for range 2 * MaxInFlight {
			m.submit()
		}
		for range 10 {
			failAll()
			m.sleep(time.Second)
			if n := len(m.inFlight()); n != 1 {
				t.Fatalf("%v: %d batches in flight a second after the error, want 1", failure, n)
			}
		}
		m.reply(m.inFlight()[0], nil)
		if n := len(m.inFlight()); n != MaxInFlight {
			t.Errorf("%v: %d batches in flight after a success, want %d", failure, n, MaxInFlight)
		}
		failAll()
		m.sleep(20 * time.Millisecond)
		if len(m.inFlight()) == 0 {
			t.Errorf("%v: nothing was resent 20ms after the next error", failure)
		}
	}
}

// The new leader does not know the producer ID, and the previous one has not responded yet. The batch does not wait for
// it, and counts as a possible duplicate. A leader that keeps reporting the gap gets a backoff.
func TestGapWhilePreviousLeaderIsUnresponsive(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.finish()
	m.submit()
	m.elect()
	for _, want := range []int{1, 0} {
		m.reply(m.inFlight()[0], replica.ErrUnknownProducer)
		if n := len(m.inFlight()); n != want {
			t.Fatalf("%d batches were resent immediately, want %d", n, want)
		}
	}
	if n := m.q.Counts().Unproven; n != 1 {
		t.Errorf("%d possible duplicates, want 1", n)
	}
}

// Two requests time out at a paused leader. The first batch is withdrawn, and the second is stored. When the requests
// arrive after all, neither is appended.
func TestLateRequestsAfterGap(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.submit()
	late := slices.Clone(m.inFlight())
	want := m.items[late[1].Item]
	late[0].Item.Review = func(ingest.Wait, map[string]int64) ([]byte, int32, bool) { return nil, 0, true }
	delete(m.items, late[0].Item)
	for _, a := range late {
		m.reply(a, replica.ErrUnreachable)
	}
	m.finish()
	for _, a := range late {
		_ = m.leader.accept(a.Batch)
	}
	if !slices.Equal(m.leader.log, want) {
		t.Errorf("the leader has %v, want %v", m.leader.log, want)
	}
}

// Batches are marked as late after an outage, whether or not the leader has reported an error, but not after a failover.
func TestLateBatches(t *testing.T) {
	for _, failure := range []error{replica.ErrNoLeader, nil} {
		for wait, wantLate := range map[time.Duration]bool{3 * time.Second: false, time.Minute: true} {
			m := newReliableModel(t)
			for range MaxInFlight + 1 {
				m.submit()
			}
			m.sleep(wait)
			m.submit()
			m.sleep(time.Second)
			for _, a := range slices.Clone(m.inFlight()) {
				m.reply(a, failure)
				if h, _ := batch.ParseHeader(a.Batch); h.Late() {
					t.Error("a batch that was sent at once is marked as late")
				}
			}
			m.sleep(MaxBackoff)
			for len(m.inFlight()) > 0 {
				a := m.inFlight()[0]
				if h, err := batch.Verify(a.Batch); err != nil || h.Late() != wantLate {
					t.Errorf("after %v with the error %v: got Late %t and error %v, want %t", wait, failure, h.Late(), err, wantLate)
				}
				m.reply(a, nil)
			}
			m.submit()
			if h, _ := batch.ParseHeader(m.inFlight()[0].Batch); h.Late() {
				t.Error("a new batch is marked as late")
			}
			m.finish()
			m.check()
		}
	}
}
