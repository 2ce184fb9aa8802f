package mqttsink

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"math"
	"sync"

	"cistern/bridge/drain"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// windowBatches is the maximum number of batches in flight for each flow. It is high, since batches may be small.
const windowBatches = 64

// queuedRecord is a record with the leader epoch of its batch.
type queuedRecord struct {
	batch.Record
	Epoch int32
	// Alone is set if the centre has probably refused the record before. Later records should wait
	// for its answer, or they may arrive twice.
	Alone bool
}

// queue is the drain.Sender of one flow over one connection. Its goroutine unpacks the batches for a publisher, which
// reports up to which offset records have arrived.
//
//	drain ─Send─▶ queue ─Records─▶ publisher ─▶ broker
//	      ◀─done─       ◀─Arrived─
//
// A batch may begin and end anywhere in a stored batch. When the broker refuses a record for good, the batch fails with
// an error that names the record. drain then sends the record alone, and the others in other batches. The sink remembers
// which records have arrived, and does not send them again.
//
// Only one batch is unpacked at a time. The waiting ones stay compressed, and count against the memory budget of drain.
type queue struct {
	sink      *Sink
	partition metadata.PartitionID
	open      context.Context // until Close
	close     context.CancelFunc
	more      chan struct{} // gets a value after Send

	recordsErr error // why Records ended; used only by the goroutine of run

	mu      sync.Mutex
	batches []*queuedBatch // unanswered batches, oldest first
	taken   int            // number of batches that Records has yielded
	next    int32          // the sequence number that Send accepts, -1: any
	arrived int64          // the centre has all records below this offset
	alone   int64          // the record to mark as Alone, -1: none

	refusal *drain.Error // of the first refused record since Publish was called
	behind  place        // place after the last refused record; zero: none was refused
}

// place identifies a record of a partition. It does not depend on the batch that contains the record.
type place struct {
	partition metadata.PartitionID
	epoch     int32
	offset    int64
}

// queuedBatch is a batch with the callback for its result.
type queuedBatch struct {
	bytes    []byte
	header   batch.Header
	sequence int32
	done     func(centreOffset int64, err error)
}

// errWithdrawn is the result of batches that were not sent, since the queue was closed or an earlier
// batch failed.
var errWithdrawn = errors.New("withdrawn before it was sent")

// Target names the broker.
func (q *queue) Target() string { return q.sink.cfg.URL }

// Traits returns the window, and that sequence numbers may be used again.
func (q *queue) Traits() drain.Traits {
	return drain.Traits{Window: windowBatches, Unnumbered: true, Unbatched: true, PreferredBytes: q.sink.batchBytes()}
}

// Close withdraws the records that were not published yet, also in the middle of a batch.
func (q *queue) Close() { q.close() }

// Send queues a batch. If its sequence number is not the next one, drain did not know yet that an earlier
// batch had failed. The batch is withdrawn, or it would overtake the failed one.
func (q *queue) Send(b []byte, h *batch.Header, sequence int32, done func(int64, error)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.next >= 0 && q.next != sequence {
		done(-1, errWithdrawn)
		return
	}
	if q.next < 0 {
		q.recall(h)
	}
	if h.NextOffset() <= q.arrived { // the batch behind this one may be the first of another queue
		q.sink.places.remember(place{q.partition, h.LeaderEpoch, h.NextOffset()}, q.arrived)
	}
	q.next = (sequence + h.Count) & math.MaxInt32 // the highest sequence number is followed by 0
	q.batches = append(q.batches, &queuedBatch{bytes: b, header: *h, sequence: sequence, done: done})
	q.reportDone() // the centre may have all its records
	retry.Wake(q.more)
}

// startQueue returns a new queue. Its goroutine calls publish while there are batches: see publisher.Publish.
func (s *Sink) startQueue(p metadata.PartitionID, publish func(*queue) error) *queue {
	q := &queue{sink: s, partition: p, more: make(chan struct{}, 1), next: -1, arrived: -1, alone: -1}
	q.open, q.close = context.WithCancel(context.Background())
	s.queues.Go(func() { q.run(publish) })
	return q
}

// run publishes until the queue is closed.
func (q *queue) run(publish func(*queue) error) {
	for q.open.Err() == nil {
		select {
		case <-q.more:
			q.recordsErr = errWithdrawn
			err := publish(q)
			q.fail(cmp.Or(err, q.recordsErr))
		case <-q.open.Done():
		}
	}
	q.fail(errWithdrawn)
}

// Records yields the queue's records, beginning with the first that the centre lacks. When
// the queue is empty it yields nil once and waits. A record is valid until the next one. The
// sequence ends with ctx, when the queue is closed, and before a batch that can't be unpacked.
func (q *queue) Records(ctx context.Context) iter.Seq[*queuedRecord] {
	return func(yield func(*queuedRecord) bool) {
		for ctx.Err() == nil && q.open.Err() == nil {
			if p, from, alone := q.take(); p != nil {
				if !q.unpack(p, from, alone, yield) {
					return
				}
				continue
			}
			if !yield(nil) {
				return
			}
			select {
			case <-q.more:
			case <-q.open.Done():
			case <-ctx.Done():
			}
		}
	}
}

// take returns the next batch, the first offset that the centre lacks, and the offset of the
// record to mark as Alone.
func (q *queue) take() (p *queuedBatch, from, alone int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.taken == len(q.batches) {
		return nil, 0, -1
	}
	q.taken++
	return q.batches[q.taken-1], q.arrived, q.alone
}

// unpack yields the records of a batch from an offset on. It returns false if Records has to end.
func (q *queue) unpack(p *queuedBatch, from, alone int64, yield func(*queuedRecord) bool) bool {
	if _, err := batch.Verify(p.bytes); err != nil {
		q.recordsErr = &drain.Error{Kind: drain.Corrupt, Reason: "CHECKSUM", Err: err}
		return false
	}
	next := queuedRecord{Epoch: p.header.LeaderEpoch}
	for r, err := range batch.Records(p.bytes, batch.DecodedBytesMax) {
		if err != nil {
			q.recordsErr = &drain.Error{Kind: drain.Refused, Reason: "UNDECODABLE", Err: err}
			return false
		}
		if r.Offset < from {
			continue
		}
		next.Record, next.Alone = r, r.Offset == alone
		if !yield(&next) {
			return false
		}
	}
	return true
}

// Arrived reports that the centre has every record below next, except for refused ones.
func (q *queue) Arrived(next int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.refusal != nil {
		q.sink.places.remember(q.behind, next)
		return
	}
	if q.behind != (place{}) { // the centre has taken a record that it had refused
		q.sink.places.remember(q.behind, 0)
		q.behind = place{}
	}
	q.arrived = next
	q.reportDone()
}

// Refused reports that the centre refuses the record at an offset for good. All records before
// it have arrived or were refused. err holds the reason; Refused adds kind and offset.
//
// drain sends the record again, alone. If the centre refuses it again, drain quarantines it, and later
// records that have arrived are not sent again. If the centre takes it now, they are sent again, so that
// the last value of a topic arrives last.
func (q *queue) Refused(offset int64, err *drain.Error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.refusal == nil {
		err.Kind, err.Records = drain.Refused, drain.Range{From: offset, To: offset + 1}
		q.refusal = err
	} else {
		q.sink.places.remember(q.behind, offset)
	}
	q.behind = q.placeOf(offset + 1)
}

// recall applies the stored position for the first batch. The caller holds q.mu.
func (q *queue) recall(first *batch.Header) {
	at := place{q.partition, first.LeaderEpoch, first.BaseOffset}
	if next, known := q.sink.places.recall(at); known {
		q.arrived, q.alone = next, next
		at.offset = next + 1
		q.behind = at
	}
}

// placeOf returns the place of an offset. The caller holds q.mu.
func (q *queue) placeOf(offset int64) place {
	at := place{partition: q.partition, offset: offset}
	for _, p := range q.batches {
		if at.epoch = p.header.LeaderEpoch; offset < p.header.NextOffset() {
			break
		}
	}
	return at
}

// reportDone calls done for the batches that have arrived. The caller holds q.mu, which keeps the
// results in order.
func (q *queue) reportDone() {
	for len(q.batches) > 0 && q.batches[0].header.NextOffset() <= q.arrived {
		p := q.batches[0]
		q.batches[0] = nil
		q.batches = q.batches[1:]
		q.taken = max(0, q.taken-1)
		p.done(-1, nil)
	}
}

// fail reports err, or the refusal of a record, for the oldest batch and withdraws those behind
// it. The records of the failed batch that have arrived are not sent again: see failPartly.
func (q *queue) fail(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.refusal != nil {
		q.alone, q.behind = q.refusal.Records.From, q.placeOf(q.refusal.Records.To)
		err, q.refusal = q.refusal, nil
	}
	for i, p := range q.batches {
		if i == 0 {
			q.next = p.sequence
			if q.arrived > p.header.BaseOffset {
				err = q.failPartly(p, err)
			}
		} else {
			err = errWithdrawn
		}
		p.done(-1, err)
	}
	q.batches, q.taken = nil, 0
}

// failPartly returns the error for a batch whose first records have arrived. After a temporary failure the drain moves its
// cursor behind them, so that not even a restart repeats them. Otherwise only the sink remembers them. The caller holds q.mu.
func (q *queue) failPartly(p *queuedBatch, err error) error {
	if drain.KindOf(err) != drain.Retry {
		q.sink.places.remember(q.placeOf(p.header.BaseOffset), q.arrived)
		return err
	}
	if q.alone == q.arrived { // the next queue begins at this record, and has to send it alone too
		q.sink.places.remember(q.placeOf(q.arrived), q.arrived)
	}
	return &drain.PartialError{Next: q.arrived, Err: err}
}

// places stores for later queues which records the broker has, since it does not report them.
type places struct {
	mu      sync.Mutex
	arrived map[place]int64
}

// rememberedMax is the maximum number of stored places. Each failure and each refused record may add one.
const rememberedMax = 4096

// remember stores that the centre has the records from a place up to offset next. If there are rememberedMax places,
// it drops them all, and their records may be sent again.
func (p *places) remember(at place, next int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if next < at.offset {
		delete(p.arrived, at)
		return
	}
	if _, known := p.arrived[at]; !known && len(p.arrived) >= rememberedMax {
		clear(p.arrived)
	}
	if p.arrived == nil {
		p.arrived = map[place]int64{}
	}
	p.arrived[at] = next
}

func (p *places) recall(at place) (next int64, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next, known = p.arrived[at]
	return next, known
}
