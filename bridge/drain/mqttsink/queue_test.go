package mqttsink

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// fakeUpstream is a drain.Sink whose queues publish one record at a time, without a connection.
type fakeUpstream struct {
	Sink
	reject func(offset int64) error // if nil, all records are accepted

	mu  sync.Mutex
	got []int64
}

func (u *fakeUpstream) Run(ctx context.Context) error {
	<-ctx.Done()
	u.queues.Wait()
	return nil
}

func (u *fakeUpstream) Uplink() status.Uplink { return status.Uplink{State: status.UplinkUp} }

func (u *fakeUpstream) Open(_ context.Context, p metadata.PartitionID, cursor *drain.Cursor, _ drain.OpenOptions) (drain.Sender, error) {
	if cursor.Producer < 0 {
		cursor.BeginAssigned(time.Now(), drain.Target{Topic: p.Stream}, 0, 0, 0)
	}
	return u.startQueue(p, u.publish), nil
}

func (u *fakeUpstream) publish(q *queue) error {
	for r := range q.Records(context.Background()) {
		if r == nil {
			continue
		}
		if u.reject != nil {
			err := u.reject(r.Offset)
			if rejection, ok := err.(*drain.Error); ok {
				q.Rejected(r.Offset, rejection)
			}
			if err != nil {
				return err
			}
		}
		u.mu.Lock()
		u.got = append(u.got, r.Offset)
		u.mu.Unlock()
		q.Arrived(r.Offset + 1)
	}
	return nil
}

// offsets returns the offsets in the range [from, to).
func offsets(from, to int64) (all []int64) {
	for o := from; o < to; o++ {
		all = append(all, o)
	}
	return all
}

// Connections close in the middle of batches. Each record arrives exactly once, except for the rejected
// record and the damaged batch, which are dead-lettered.
func TestEachRecordOnce(t *testing.T) {
	log := sinktest.NewLog("s", 0).Fill(t, 20, 10)
	log.Damage(155, batch.HeaderLen+5)
	c := &fakeUpstream{}
	cuts := int64(0)
	c.reject = func(offset int64) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		switch {
		case offset == 42:
			return &drain.Error{Reason: "TOO_LARGE", Err: errors.New("too large")}
		case offset%17 == 0 && cuts < offset/17:
			cuts++
			return errors.New("gone")
		}
		return nil
	}
	g := sinktest.Start(t, c, sinktest.Setup{}, log)
	drainQuickly(g, log)
	want := slices.Concat(offsets(0, 42), offsets(43, 150), offsets(160, 200))
	if !slices.Equal(c.got, want) {
		t.Errorf("the upstream got %v, want %v", c.got, want)
	}
	if deadLetters := g.DLQ.Names(); !slices.Equal(deadLetters, []string{"s/0@150-159 DAMAGED_ON_DISK", "s/0@42-42 TOO_LARGE"}) {
		t.Errorf("dead-lettered: %v, want records 150-159 and 42", deadLetters)
	}
}

// After a batch has failed, the queue only accepts a batch with the same sequence number. The caller may not
// know about the failure yet, and its next batches would overtake the failed one.
func TestNoBatchOvertakesFailedOne(t *testing.T) {
	log := sinktest.NewLog("s", 0).Fill(t, 4, 5)
	log.Damage(5, batch.HeaderLen+5)
	c := &fakeUpstream{}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()
	cursor := drain.NewCursor(0)
	sender, err := c.Open(ctx, log.ID, &cursor, drain.OpenOptions{})
	if err != nil {
		t.Fatal(err)
	}
	type result struct {
		offset    int64
		withdrawn bool
		kind      drain.ErrorKind
	}
	results := make(chan result, 10)
	send := func(offset int64, sequence int32) {
		t.Helper()
		b, _ := log.Read(offset, nil, 0) // one batch
		h, _ := batch.ParseHeader(b)
		sender.Send(b, &h, sequence, func(_ int64, err error) {
			results <- result{offset: offset, withdrawn: errors.Is(err, errWithdrawn), kind: drain.KindOf(err)}
		})
	}
	expect := func(want ...result) {
		t.Helper()
		for _, w := range want {
			if got := await.Value(t, results, "a result"); got != w {
				t.Errorf("got %+v, want %+v", got, w)
			}
		}
	}
	send(0, 0)
	send(5, 5)
	expect(result{offset: 0, kind: drain.Retry}, result{offset: 5, kind: drain.Corrupt})
	send(10, 10)
	send(15, 15)
	expect(result{offset: 10, withdrawn: true, kind: drain.Retry}, result{offset: 15, withdrawn: true, kind: drain.Retry})
	send(10, 5) // the sequence number of the dead-lettered batch
	expect(result{offset: 10, kind: drain.Retry})
	sender.Close()
	cancel()
	if err := await.Value(t, ended, "the sink to stop"); err != nil {
		t.Error(err)
	}
	if want := slices.Concat(offsets(0, 5), offsets(10, 15)); !slices.Equal(c.got, want) {
		t.Errorf("the upstream got %v, want %v", c.got, want)
	}
}

func TestMaxRememberedPositions(t *testing.T) {
	s := &progressCache{}
	for i := range maxRemembered + 10 {
		at := recordPos{offset: int64(i)}
		s.remember(at, at.offset+1)
		if next, _ := s.lookup(at); len(s.arrived) > maxRemembered || next != at.offset+1 {
			t.Fatalf("after %d positions: %d are stored, want at most %d; the last one: got offset %d, want %d", i+1, len(s.arrived), maxRemembered, next, at.offset+1)
		}
	}
}

// The drain splits the records before a rejected one into smaller batches, and opens a new sender in between.
// Those records have already arrived and are not resent, because they would then follow later records on
// their topic.
func TestArrivedRecordsAreSplitAgain(t *testing.T) {
	log := sinktest.NewLog("s", 0).Fill(t, 3, 5)
	c := &fakeUpstream{}
	c.progress.remember(recordPos{log.ID, sinktest.Epoch, 0}, 12)
	for offset := int64(0); offset < 15; offset += 5 {
		q, result := c.startQueue(log.ID, c.publish), make(chan error, 1)
		b, _ := log.Read(offset, nil, 0) // one batch
		h, _ := batch.ParseHeader(b)
		q.Send(b, &h, int32(offset), func(_ int64, err error) { result <- err })
		if err := await.Value(t, result, "a result"); err != nil {
			t.Errorf("the batch at offset %d: %v", offset, err)
		}
		q.Close()
	}
	c.queues.Wait()
	if want := offsets(12, 15); !slices.Equal(c.got, want) {
		t.Errorf("the upstream got %v, want %v", c.got, want)
	}
}
