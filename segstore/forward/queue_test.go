package forward

import (
	"slices"
	"testing"
	"time"

	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// newReliableModel returns a model without random failures.
func newReliableModel(t *testing.T) *model {
	m := newModel(t, 1)
	m.hasFailures, m.confirmsParked = false, true
	return m
}

// inFlight returns the attempts at the present leader that have no answer.
func (m *model) inFlight() []*Attempt { return m.requests[m.leaderNo] }

// reply answers an attempt with err. If err is nil, the leader takes the batch, and its answer is used.
func (m *model) reply(a *Attempt, err error) {
	for n, list := range m.requests {
		m.requests[n] = slices.DeleteFunc(list, func(x *Attempt) bool { return x == a })
	}
	if err == nil {
		err = m.leader.take(a.Batch)
	}
	m.apply(m.q.Answered(m.now, a, -1, err))
}

// sleep lets time pass.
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
	for range 3 * InFlightMax {
		m.submit()
	}
	if n := len(m.inFlight()); n != InFlightMax {
		t.Fatalf("%d batches in flight, want %d", n, InFlightMax)
	}
	m.finish()
	m.check()
}

// The leader refuses a batch for good. The next batch gets its sequence number.
func TestRefusedBatch(t *testing.T) {
	m := newReliableModel(t)
	for range 3 {
		m.submit()
	}
	all := slices.Clone(m.inFlight())
	m.reply(all[0], nil)
	m.reply(all[1], replica.ErrTooLarge)
	m.reply(all[2], nil) // refused, since the one before is missing
	again := m.inFlight()
	if len(again) != 1 || producerOf(again[0]) != producerOf(all[1]) {
		t.Fatalf("%d batches sent again, the first as %+v; want 1 as %+v", len(again), producerOf(again[0]), producerOf(all[1]))
	}
	m.finish()
	m.check()
}

// The leader refuses a batch, but a former leader may have taken it. So the next batch does not get its sequence number.
// Otherwise the leader would take the next batch for a duplicate, and lose it.
func TestRefusedBatchInDoubt(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	old := m.inFlight()[0]
	m.elect() // the former leader may have taken the batch
	m.submit()
	m.submit()
	m.reply(m.inFlight()[0], replica.ErrFull)
	_ = m.leader.take(old.Batch) // the former leader takes it, and the answer is lost
	m.reply(old, replica.ErrUnreachable)
	m.sleep(BackoffMin)
	next := slices.Clone(m.inFlight())
	if len(next) == 0 || producerOf(next[0]).Sequence == 0 {
		t.Fatalf("%d batches sent, want some with higher sequence numbers", len(next))
	}
	// The leader certainly does not have this batch. Its number is used again, the number before it is not.
	m.reply(next[0], replica.ErrFull)
	m.finish()
	m.check()
}

// A former leader has taken two batches, and its answers are late. The present leader refuses the first one. The sequence
// numbers of both are not used for others.
func TestRefusedByNewLeader(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.submit()
	former := slices.Clone(m.inFlight())
	m.elect()
	again := slices.Clone(m.inFlight())
	m.reply(again[0], replica.ErrFull)
	m.sleep(ParkAfterDefault)
	m.parking = nil
	m.apply(m.q.Parked(m.now, []Parked{{Err: segstore.ErrFull}}))
	_ = m.leader.take(former[0].Batch)
	m.reply(former[0], replica.ErrUnreachable)
	m.reply(former[1], nil)
	m.reply(again[1], replica.ErrNoLeader)
	m.submit()
	m.finish()
	m.check()
}

// The leader takes a batch while it is being parked, and parking fails. A full leader refuses the next attempt. It has the
// batch, so the next one does not get its sequence number.
func TestRefusedAfterTaken(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	first := m.inFlight()[0]
	m.sleep(ParkAfterDefault)
	m.reply(first, nil)
	m.parking = nil
	m.apply(m.q.Parked(m.now, []Parked{{Err: segstore.ErrFull}}))
	m.reply(m.inFlight()[0], replica.ErrFull)
	m.submit()
	m.finish()
	m.check()
}

// The leader forgets the producer id. The batches are sent again with a new one.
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
	if len(again) == 0 || producerOf(again[0]).ID == producerOf(first[0]).ID || producerOf(again[0]).Sequence != 0 {
		t.Fatalf("%d batches sent again, want some with a new producer id and sequence number 0", len(again))
	}
	m.finish()
	m.check()
}

// All waiting batches are parked when the oldest has waited for ParkAfter. After that, new ones are parked at once.
func TestParkAfter(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.sleep(ParkAfterDefault / 2)
	m.submit()
	m.sleep(ParkAfterDefault/2 - 1)
	if m.parking != nil {
		t.Fatal("parked before ParkAfter")
	}
	m.sleep(1)
	if len(m.parking) != 2 {
		t.Fatalf("%d batches are parked, want 2", len(m.parking))
	}
	m.park()
	if int64(len(m.answered)) != m.submitted {
		t.Errorf("%d records confirmed, want %d", len(m.answered), m.submitted)
	}
	m.submit()
	if len(m.parking) != 1 {
		t.Error("the next batch is not parked at once")
	}
	m.finish()
	m.check()
}

// If parked records can't be confirmed, batches stay in memory. They keep their sequence numbers, since a leader may have
// them. After the setting is changed, they are parked and confirmed.
func TestWaitInMemory(t *testing.T) {
	for _, changed := range []bool{false, true} {
		m := newReliableModel(t)
		m.confirmsParked = false
		m.submit()
		first := m.inFlight()[0]
		for range 100 {
			m.submit()
			m.elect()
			m.sleep(time.Minute)
		}
		if m.parking != nil || len(m.answered) > 0 || m.q.CheckWritable(m.now) != nil {
			t.Fatalf("%d batches to park, %d answers, CheckWritable: %v; want none", len(m.parking), len(m.answered), m.q.CheckWritable(m.now))
		}
		if m.q.window[0] != first.Item || m.q.window[0].producer != producerOf(first) {
			t.Errorf("the first batch is now %+v, want %+v as at first", m.q.window[0].producer, producerOf(first))
		}
		if changed {
			m.confirmsParked = true
			m.sleep(parkRetry)
			m.park()
			if int64(len(m.answered)) != m.submitted {
				t.Errorf("%d records confirmed, want %d", len(m.answered), m.submitted)
			}
		}
		m.finish()
		m.check()
	}
}

func TestBackoff(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	for want := BackoffMin; want < ParkAfterDefault/2; want *= 2 {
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
		t.Error("the new leader does not get the batch at once")
	}
	m.finish()
	m.check()
}

// The leader refuses a batch while it is being parked. It is handed over all the same, since after a restart the queue
// would not know about the refusal.
func TestRefusedWhileParking(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	a := m.inFlight()[0]
	m.sleep(ParkAfterDefault)
	m.reply(a, replica.ErrFull)
	m.park()
	m.finish()
	m.check()
	if len(m.leader.log) == 0 {
		t.Error("the parked batch was not handed over")
	}
}

// Flash loses a parked batch. Its records are counted, and the other batches are handed over.
func TestLostParkedBatch(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.submit()
	for m.parking == nil {
		for _, a := range slices.Clone(m.inFlight()) {
			m.reply(a, replica.ErrNoLeader)
		}
		m.sleep(BackoffMax)
	}
	m.park()
	for m.reading < 0 {
		m.sleep(BackoffMax)
	}
	m.reading = -1
	first, _ := batch.ParseHeader(m.parked[0])
	m.apply(m.q.Lost(m.now, first.NextOffset()))
	if m.q.Counts().Lost != int64(first.Count) {
		t.Errorf("got counts %+v, want %d lost records", m.q.Counts(), first.Count)
	}
	m.finish()
	if int64(len(m.leader.log)) != m.submitted-int64(first.Count) {
		t.Errorf("the leader has %d records, want %d without the %d lost ones", len(m.leader.log), m.submitted-int64(first.Count), first.Count)
	}
}

// While flash is full, batches wait in memory. After RefuseAfter they are refused.
func TestFlashIsFull(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.sleep(ParkAfterDefault)
	m.parking = nil
	m.apply(m.q.Parked(m.now, []Parked{{Err: segstore.ErrFull}}))
	if m.q.CheckWritable(m.now) == nil || len(m.answered) != 0 {
		t.Fatalf("CheckWritable: %v, answers %v; want an error, no answers", m.q.CheckWritable(m.now), m.answered)
	}
	for at := m.now; m.now.Sub(at) < RefuseAfter; m.sleep(parkRetry) {
		if m.parking != nil {
			m.parking = nil
			m.apply(m.q.Parked(m.now, []Parked{{Err: segstore.ErrFull}}))
		}
	}
	if m.answered[1] != segstore.ErrFull {
		t.Errorf("answers after %s: %v, want ErrFull for record 1", RefuseAfter, m.answered)
	}
	m.submit()
	m.finish()
	m.check()
}

// The new leader does not know the producer id, and the former one has not answered yet. The batch can't get new numbers before
// it does. Until then it is not sent again without a pause.
func TestGapWhileFormerLeaderIsSilent(t *testing.T) {
	m := newReliableModel(t)
	m.submit()
	m.finish()
	m.submit()
	m.elect()
	m.reply(m.inFlight()[0], replica.ErrUnknownProducer)
	if n := len(m.inFlight()); n > 0 {
		t.Errorf("%d batches were sent again at once", n)
	}
}
