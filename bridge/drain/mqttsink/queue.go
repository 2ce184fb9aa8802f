package mqttsink

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"math"
	"sync"

	"cistern/bridge/drain"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// windowBatches is the maximum number of batches in flight per flow. It is high because batches may be small.
const windowBatches = 64

// queuedRecord is a record that is ready to be published.
type queuedRecord struct {
	batch.Record
	// Isolate is set if the upstream has probably rejected the record before. Later records should wait for its
	// response, or they may arrive twice.
	Isolate bool
}

// queue is the drain.Sender for one flow over one connection. Its goroutine unpacks batches for a publisher,
// which reports the offset up to which records have arrived.
//
//	drain ─Send─▶ queue ─Records─▶ publisher ─▶ broker
//	      ◀─done─       ◀─Arrived─
//
// A batch may start and end anywhere within a stored batch. When the broker permanently rejects a record, the
// batch fails with an error that identifies the record. The drain then sends that record on its own, and the
// rest in other batches. The sink remembers which records have arrived and does not resend them.
//
// Only one batch is unpacked at a time. The others stay compressed and count against the drain's memory
// budget.
type queue struct {
	sink      *Sink
	partition metadata.PartitionID
	untimed   bool            // see drain.Traits
	cursor    drain.Cursor    // as of Open; it tells which offsets the batches leave out
	open      context.Context // canceled by Close
	close     context.CancelFunc
	more      chan struct{} // signaled by Send

	recordsErr error // why Records stopped; only used by the run goroutine

	mu            sync.Mutex
	batches       []*queuedBatch // batches without a result yet, oldest first
	yielded       int            // number of batches that Records has yielded
	next          int32          // the sequence number that Send expects, or -1 for any
	arrived       int64          // the upstream has all records below this offset
	isolateOffset int64          // offset of the record to send on its own, or -1

	rejection     *drain.Error // the first rejection since Publish was called
	afterRejected recordPos    // position just after the last rejected record; zero if there is none
}

// recordPos identifies a record of a partition, independently of the batch that contains it.
type recordPos struct {
	partition metadata.PartitionID
	epoch     int32
	offset    int64
}

// queuedBatch is a batch with the callback for its result.
type queuedBatch struct {
	bytes    []byte
	header   batch.Header
	sequence int32
	done     func(upstreamOffset int64, err error)
}

// errWithdrawn is the result of batches that were not sent because the queue was closed or an earlier batch
// failed.
var errWithdrawn = errors.New("withdrawn before it was sent")

// Target returns the broker's URL.
func (q *queue) Target() string { return q.sink.cfg.URL }

// Traits reports the window, and that sequence numbers may be reused.
func (q *queue) Traits() drain.Traits {
	return drain.Traits{Window: windowBatches, Unnumbered: true, Unbatched: true, Untimed: q.untimed, PreferredBytes: q.sink.batchBytes()}
}

// Close withdraws the records that have not been published yet, even in the middle of a batch.
func (q *queue) Close() { q.close() }

// Send queues a batch. An unexpected sequence number means that the drain did not know yet that an earlier
// batch had failed. Such a batch is withdrawn, because it would overtake the failed one.
func (q *queue) Send(b []byte, h *batch.Header, sequence int32, done func(int64, error)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.next >= 0 && q.next != sequence {
		done(-1, errWithdrawn)
		return
	}
	if q.next < 0 {
		q.restoreProgress(h)
	}
	if h.NextOffset() <= q.arrived { // the next batch may be the first one of another queue
		q.sink.progress.remember(recordPos{q.partition, h.LeaderEpoch, h.NextOffset()}, q.arrived)
	}
	q.next = (sequence + h.Count) & math.MaxInt32 // sequence numbers wrap around to 0
	q.batches = append(q.batches, &queuedBatch{bytes: b, header: *h, sequence: sequence, done: done})
	q.reportDone() // the upstream may already have all of its records
	chans.Wake(q.more)
}

// startQueue returns a new queue whose goroutine calls publish whenever there are batches; see
// publisher.Publish.
func (s *Sink) startQueue(p metadata.PartitionID, publish func(*queue) error) *queue {
	q := &queue{sink: s, partition: p, more: make(chan struct{}, 1), next: -1, arrived: -1, isolateOffset: -1}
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

// Records yields the queue's records, starting with the first one that the upstream does not have. When the
// queue is empty, it yields nil once and then waits. A record is only valid until the next one is yielded.
// The sequence stops when ctx is canceled, when the queue is closed, or at a batch that can't be unpacked.
func (q *queue) Records(ctx context.Context) iter.Seq[*queuedRecord] {
	return func(yield func(*queuedRecord) bool) {
		for ctx.Err() == nil && q.open.Err() == nil {
			if p, from, isolate := q.nextBatch(); p != nil {
				if !q.unpack(p, from, isolate, yield) {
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

// nextBatch returns the next batch, the first offset that the upstream does not have, and the offset of the record
// to send on its own.
func (q *queue) nextBatch() (p *queuedBatch, from, isolate int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.yielded == len(q.batches) {
		return nil, 0, -1
	}
	q.yielded++
	return q.batches[q.yielded-1], q.arrived, q.isolateOffset
}

// unpack yields the records of a batch, starting at offset from. It returns false if Records must stop.
func (q *queue) unpack(p *queuedBatch, from, isolate int64, yield func(*queuedRecord) bool) bool {
	if _, err := batch.Verify(p.bytes); err != nil {
		q.recordsErr = &drain.Error{Kind: drain.Corrupt, Reason: "CHECKSUM", Err: err}
		return false
	}
	var next queuedRecord
	offset := p.header.BaseOffset
	for r, err := range batch.Records(p.bytes, batch.MaxDecodedBytes) {
		if err != nil {
			q.recordsErr = &drain.Error{Kind: drain.Rejected, Reason: "UNDECODABLE", Err: err}
			return false
		}
		r.Offset = offset
		offset = q.cursor.NextSent(offset + 1)
		if r.Offset < from {
			continue
		}
		next.Record = r
		next.Isolate = r.Offset == isolate
		if !yield(&next) {
			return false
		}
	}
	return true
}

// Arrived reports that the upstream has every record below next, except for rejected ones.
func (q *queue) Arrived(next int64) {
	next = q.cursor.NextSent(next)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.rejection != nil {
		q.sink.progress.remember(q.afterRejected, next)
		return
	}
	if q.afterRejected != (recordPos{}) { // the upstream has accepted a record that it previously rejected
		q.sink.progress.remember(q.afterRejected, 0)
		q.afterRejected = recordPos{}
	}
	q.arrived = next
	q.reportDone()
}

// Rejected reports that the upstream has permanently rejected the record at offset. All earlier records have
// arrived or were rejected. err holds the reason, and this method fills in its kind and offset.
//
// The drain resends the record on its own. If the upstream rejects it again, the drain moves it to the
// dead-letter queue, and later records that have already arrived are not resent. If the upstream accepts it
// this time, they are resent, so that the latest value of a topic arrives last.
func (q *queue) Rejected(offset int64, err *drain.Error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.rejection == nil {
		err.Kind = drain.Rejected
		err.Records = drain.Range{From: offset, To: offset + 1}
		q.rejection = err
	} else {
		q.sink.progress.remember(q.afterRejected, offset)
	}
	q.afterRejected = q.positionOf(offset + 1)
}

// restoreProgress restores the remembered progress, if any, for the queue's first batch. The caller must hold q.mu.
func (q *queue) restoreProgress(first *batch.Header) {
	at := recordPos{q.partition, first.LeaderEpoch, first.BaseOffset}
	if next, known := q.sink.progress.lookup(at); known {
		q.arrived = next
		q.isolateOffset = next
		at.offset = q.cursor.NextSent(next + 1)
		q.afterRejected = at
	}
}

// positionOf returns the position of the record at offset. The caller must hold q.mu.
func (q *queue) positionOf(offset int64) recordPos {
	offset = q.cursor.NextSent(offset)
	at := recordPos{partition: q.partition, offset: offset}
	for _, p := range q.batches {
		at.epoch = p.header.LeaderEpoch
		if offset < p.header.NextOffset() {
			break
		}
	}
	return at
}

// reportDone calls done for the batches that have arrived. The caller must hold q.mu, which keeps the results
// in order.
func (q *queue) reportDone() {
	for len(q.batches) > 0 && q.batches[0].header.NextOffset() <= q.arrived {
		p := q.batches[0]
		q.batches[0] = nil
		q.batches = q.batches[1:]
		q.yielded = max(0, q.yielded-1)
		p.done(-1, nil)
	}
}

// fail fails the oldest batch with err, or with the pending rejection if there is one, and withdraws the
// batches after it. Records of the failed batch that have already arrived are not resent; see failPartial.
func (q *queue) fail(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.rejection != nil {
		q.isolateOffset = q.rejection.Records.From
		q.afterRejected = q.positionOf(q.rejection.Records.To)
		err = q.rejection
		q.rejection = nil
	}
	for i, p := range q.batches {
		if i == 0 {
			q.next = p.sequence
			if q.arrived > p.header.BaseOffset {
				err = q.failPartial(p, err)
			}
		} else {
			err = errWithdrawn
		}
		p.done(-1, err)
	}
	q.batches = nil
	q.yielded = 0
}

// failPartial returns the error for a batch whose first records have arrived. After a temporary failure the
// drain advances its cursor past them, so that they are not resent even after a restart. For other failures,
// only the sink remembers them. The caller must hold q.mu.
func (q *queue) failPartial(p *queuedBatch, err error) error {
	if drain.KindOf(err) != drain.Retry {
		q.sink.progress.remember(q.positionOf(p.header.BaseOffset), q.arrived)
		return err
	}
	if q.isolateOffset == q.arrived { // the next queue starts at this record, and must also send it on its own
		q.sink.progress.remember(q.positionOf(q.arrived), q.arrived)
	}
	return &drain.PartialError{Next: q.arrived, Err: err}
}

// progressCache remembers for later queues which records the broker has received, since the broker can't be asked.
type progressCache struct {
	mu      sync.Mutex
	arrived map[recordPos]int64
}

// maxRemembered is the maximum number of remembered positions. Each failure and each rejected record may add
// one.
const maxRemembered = 4096

// remember records that the upstream has the records from position at up to offset next. Once there are
// maxRemembered entries, it drops them all, and their records may be resent.
func (p *progressCache) remember(at recordPos, next int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if next < at.offset {
		delete(p.arrived, at)
		return
	}
	if _, known := p.arrived[at]; !known && len(p.arrived) >= maxRemembered {
		clear(p.arrived)
	}
	if p.arrived == nil {
		p.arrived = map[recordPos]int64{}
	}
	p.arrived[at] = next
}

func (p *progressCache) lookup(at recordPos) (next int64, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next, known = p.arrived[at]
	return next, known
}
