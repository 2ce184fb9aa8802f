package mqttsink

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// batchingUpstream responds to several records at a time, in order, as MQTT brokers do.
type batchingUpstream struct {
	rng      *rand.Rand // chooses when to respond; if nil, it responds when the queue is empty
	rejected map[int64]bool
	cutsLeft int     // number of connections that are still to break
	got      []int64 // in the order of arrival
	pending  []int64
}

var errCut = errors.New("cut")

func (b *batchingUpstream) Publish(q *queue) error {
	b.pending = nil
	for r := range q.Records(context.Background()) {
		if r != nil {
			b.pending = append(b.pending, r.Offset)
		}
		if r != nil && !r.Isolate && (b.rng == nil || b.rng.IntN(8) > 0) {
			continue
		}
		if rejected, err := b.respond(q); rejected || err != nil {
			return err
		}
	}
	return nil
}

func (b *batchingUpstream) respond(q *queue) (rejected bool, err error) {
	for _, offset := range b.pending {
		switch {
		case b.rejected[offset]:
			rejected = true
			q.Rejected(offset, &drain.Error{Reason: "DENIED", RecordSpecific: true, Err: errors.New("denied")})
		case b.cutsLeft > 0 && b.rng.IntN(20) == 0:
			b.cutsLeft--
			return rejected, errCut
		default:
			b.got = append(b.got, offset)
			q.Arrived(offset + 1)
		}
	}
	b.pending = nil
	return rejected, nil
}

// fakeDrain sends the way the drain does, splitting the records into batches at arbitrary offsets.
type fakeDrain struct {
	t      *testing.T
	sink   *Sink
	sender drain.Sender
	to     *batchingUpstream
}

func newFakeDrain(t *testing.T, to *batchingUpstream) *fakeDrain {
	s := &fakeDrain{t: t, sink: &Sink{}, to: to}
	t.Cleanup(s.reopen)
	s.reopen()
	return s
}

// reopen closes the sender and opens another one, except at the end of the test.
func (f *fakeDrain) reopen() {
	if f.sender != nil {
		f.sender.Close()
		f.sink.queues.Wait()
	}
	if f.t.Context().Err() == nil {
		f.sender = f.sink.startQueue(metadata.PartitionID{Stream: "s"}, f.to.Publish)
	}
}

// send sends one batch for each pair of consecutive offsets. It returns the offset just past the records that
// have arrived, and the first error.
func (f *fakeDrain) send(offsets ...int64) (next int64, err error) {
	f.t.Helper()
	results := make(chan error, len(offsets))
	for i, to := range offsets[1:] {
		from := offsets[i]
		builder := batch.NewBuilder(metadata.CodecNone)
		for o := from; o < to; o++ {
			builder.Append(&batch.Record{Value: fmt.Append(nil, o)})
		}
		b, _ := builder.AppendTo(nil, batch.NoProducer)
		batch.Stamp(b, from, 1)
		h, _ := batch.ParseHeader(b)
		f.sender.Send(b, &h, int32(from), func(_ int64, err error) { results <- err })
	}
	next = offsets[0]
	for _, to := range offsets[1:] {
		if e := await.Value(f.t, results, "a result"); e != nil && err == nil {
			err = e
		} else if err == nil {
			next = to
		}
	}
	return next, err
}

// The upstream rejects some records and accepts later ones that were already in flight. The drain resends
// each rejected record on its own. All others arrive exactly once and in order, even when connections close.
func TestPartialBatches(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 1))
		upstream := &batchingUpstream{rng: rng, rejected: map[int64]bool{}, cutsLeft: rng.IntN(5)}
		const end = 100
		var want []int64
		for o := range int64(end) {
			if rng.IntN(6) == 0 {
				upstream.rejected[o] = true
			} else {
				want = append(want, o)
			}
		}
		s := newFakeDrain(t, upstream)
		for at := int64(0); at < end; {
			pieces := []int64{at}
			for last := at; last < end && len(pieces) < 5; pieces = append(pieces, last) {
				last = min(end, last+1+rng.Int64N(20))
			}
			next, err := s.send(pieces...)
			rejection, _ := errors.AsType[*drain.Error](err)
			at = next
			if err == nil || rejection == nil {
				continue
			}
			r := rejection.Records
			if rejection.Kind != drain.Rejected {
				t.Fatalf("seed %d: got %+v, want the kind Rejected", seed, rejection)
			}
			if r.To != r.From+1 {
				t.Fatalf("seed %d: got a rejection of %+v, want a single record", seed, r)
			}
			if !upstream.rejected[r.From] {
				t.Fatalf("seed %d: the upstream has not rejected record %d", seed, r.From)
			}
			if r.From < at {
				t.Fatalf("seed %d: got a rejection of record %d, want none before %d", seed, r.From, at)
			}
			if at < r.From {
				if at, err = s.send(at, r.From); err != nil {
					t.Fatalf("seed %d: records before %d: %v", seed, r.From, err)
				}
			}
			if _, err = s.send(r.From, r.To); errors.Is(err, errCut) {
				continue
			}
			if drain.KindOf(err) != drain.Rejected {
				t.Fatalf("seed %d: record %d was sent alone: got %v, want a rejection", seed, r.From, err)
			}
			at = r.To
			s.reopen()
		}
		if !slices.Equal(upstream.got, want) {
			t.Fatalf("seed %d: the upstream got %v, want %v", seed, upstream.got, want)
		}
	}
}

// The upstream rejects a record but accepts it when it is resent. The later records are then resent too, so
// that the latest value of a topic arrives last.
func TestRejectedRecordIsAcceptedLater(t *testing.T) {
	for _, reopened := range []bool{false, true} {
		upstream := &batchingUpstream{rejected: map[int64]bool{3: true, 5: true}}
		s := newFakeDrain(t, upstream)
		if _, err := s.send(0, 10); drain.KindOf(err) != drain.Rejected {
			t.Fatal(err)
		}
		if reopened {
			s.reopen()
		}
		upstream.rejected = nil
		if _, err := s.send(0, 3, 4, 10); err != nil {
			t.Fatal(err)
		}
		want := slices.Concat(offsets(0, 3), []int64{4, 6, 7, 8, 9}, offsets(3, 10))
		if !slices.Equal(upstream.got, want) {
			t.Errorf("sender reopened %v: the upstream got %v, want %v", reopened, upstream.got, want)
		}
	}
}
