package mqtt

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/relay"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// store is an Appender with in-memory logs. Records are committed by calling commit, or immediately if auto
// is set.
type store struct {
	mu           sync.Mutex
	logs         map[metadata.PartitionID]*memoryLog
	pending      []uncommitted
	arrived      chan struct{} // gets one element per appended record; see await
	auto         atomic.Bool
	appendError  error                                           // returned by Append
	checkRecord  func(metadata.PartitionID, *batch.Record) error // returns Append's error for a record; may be nil
	commitError  error                                           // the result of every commit
	storesFailed bool                                            // failed commits still append their records to the log

	relay *relay.Relay // may be nil

	committing sync.Mutex // one commit at a time, as in a real journal
}

// uncommitted is a record that has been appended but not yet committed.
type uncommitted struct {
	partition metadata.PartitionID
	record    batch.Record
	done      ingest.Completion
	seq       uint64
	from      ingest.Sender
	finished  chan struct{}
}

func newStore() *store {
	return &store{logs: map[metadata.PartitionID]*memoryLog{}, arrived: make(chan struct{}, 1<<16)}
}

func (s *store) Append(ctx context.Context, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	return s.AppendFrom(ctx, ingest.Sender{}, p, r, c, seq)
}

// Flush implements interest.Records. Unlike the original, it leaves the commit to the test.
func (s *store) Flush(match func(topic string) bool) (done []<-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, u := range s.pending {
		if u.record.IsRetained() && match(u.from.Topic) {
			done = append(done, u.finished)
		}
	}
	return done
}

func (s *store) AppendFrom(_ context.Context, from ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.appendError != nil {
		return s.appendError
	}
	if s.checkRecord != nil {
		if err := s.checkRecord(p, r); err != nil {
			return err
		}
	}
	if s.relay != nil && s.relay.Watch(p).Queued(from, r) {
		from.Patience = 0
	}
	s.pending = append(s.pending, uncommitted{p, copyRecord(r), c, seq, from, make(chan struct{})})
	s.arrived <- struct{}{}
	if s.auto.Load() {
		go s.commit(-1)
	}
	return nil
}

func copyRecord(r *batch.Record) batch.Record {
	bytesOf := func(b []byte) []byte {
		if b == nil {
			return nil
		}
		return append([]byte{}, b...)
	}
	c := batch.Record{Timestamp: r.Timestamp, Key: bytesOf(r.Key), Value: bytesOf(r.Value)}
	for _, h := range r.Headers {
		c.Headers = append(c.Headers, batch.RecordHeader{Key: string(bytesOf([]byte(h.Key))), Value: bytesOf(h.Value)})
	}
	return c
}

// await waits until n more records have been appended.
func (s *store) await(n int) {
	for range n {
		<-s.arrived
	}
}

// commit commits the oldest n records, or all if n is negative.
func (s *store) commit(n int) {
	s.committing.Lock()
	defer s.committing.Unlock()
	s.mu.Lock()
	if n < 0 || n > len(s.pending) {
		n = len(s.pending)
	}
	records := s.pending[:n:n]
	s.pending = s.pending[n:]
	s.mu.Unlock()
	s.finish(records)
}

// commitNext waits until n more records have been appended, and then commits everything.
func (s *store) commitNext(n int) {
	s.await(n)
	s.commit(-1)
}

// commitShuffled commits all records in random order, over several commits.
func (s *store) commitShuffled(rng *rand.Rand) {
	s.mu.Lock()
	all := s.pending
	s.pending = nil
	s.mu.Unlock()
	rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for len(all) > 0 {
		n := 1 + rng.IntN(len(all))
		s.finish(all[:n])
		all = all[n:]
	}
}

// finish appends records to their logs, and calls their Completions.
func (s *store) finish(records []uncommitted) {
	s.mu.Lock()
	err, stored := s.commitError, s.commitError == nil || s.storesFailed
	s.mu.Unlock()
	var flush []ingest.Completion
	for _, w := range records {
		var offset int64
		if stored {
			offset = s.log(w.partition).append(w.record)
		}
		if w.done != nil && w.done.Complete(w.seq, offset, err) {
			flush = append(flush, w.done)
		}
		if w.finished != nil {
			close(w.finished)
		}
		if s.relay != nil && w.finished != nil {
			end := offset + 1
			if err != nil {
				end = -1
			}
			s.relay.Watch(w.partition).Completed(1, end, err)
		}
	}
	for _, c := range flush {
		c.Flush()
	}
}

func (s *store) log(p metadata.PartitionID) *memoryLog {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.logs[p] == nil {
		s.logs[p] = &memoryLog{watchers: map[chan struct{}]bool{}}
	}
	return s.logs[p]
}

func (s *store) Logs(p metadata.PartitionID) (fanout.Log, error) { return s.log(p), nil }

// records returns the committed records of a stream with one partition.
func (s *store) records(stream string) []batch.Record {
	l := s.log(metadata.PartitionID{Stream: stream})
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]batch.Record(nil), l.records...)
}

// memoryLog is the log of a partition. Each record is its own batch.
type memoryLog struct {
	mu        sync.Mutex
	records   []batch.Record
	batches   [][]byte
	watchers  map[chan struct{}]bool
	readError error // returned by Read
	pending   int   // number of trailing records above the high watermark
}

func (l *memoryLog) append(r batch.Record) int64 {
	b := batch.NewBuilder(metadata.CodecNone)
	if _, err := b.Append(&r); err != nil {
		panic(err)
	}
	one, err := b.AppendTo(nil, batch.NoProducer)
	if err != nil {
		panic(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	offset := int64(len(l.records))
	batch.Stamp(one, offset, 0)
	l.records = append(l.records, r)
	l.batches = append(l.batches, one)
	l.notify()
	return offset
}

// notify wakes the watchers. The mutex must be held.
func (l *memoryLog) notify() {
	for w := range l.watchers {
		chans.Wake(w)
	}
}

func (l *memoryLog) StartOffset() int64 { return 0 }

func (l *memoryLog) HighWatermark() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int64(len(l.records) - l.pending)
}

func (l *memoryLog) EndOffset() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return int64(len(l.records))
}

// commitLate is like commit, but advances p's high watermark only after a delay.
func (s *store) commitLate(p metadata.PartitionID, n int, after time.Duration) {
	l := s.log(p)
	before := l.EndOffset()
	l.mu.Lock()
	l.pending = 0
	l.mu.Unlock()
	s.commit(n)
	l.mu.Lock()
	defer l.mu.Unlock()
	added := len(l.records) - int(before)
	l.pending = added
	time.AfterFunc(after, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.pending -= min(l.pending, added)
		l.notify()
	})
}

func (l *memoryLog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.readError != nil {
		return buf, l.readError
	}
	if offset < 0 || offset > int64(len(l.batches)) {
		return buf, fmt.Errorf("no record with offset %d", offset)
	}
	for _, b := range l.batches[offset:] {
		if len(buf) > 0 && len(buf)+len(b) > maxSize {
			break
		}
		buf = append(buf, b...)
	}
	return buf, nil
}

func (l *memoryLog) setReadError(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.readError = err
}

func (l *memoryLog) Watch() (<-chan struct{}, func()) {
	w := make(chan struct{}, 1)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watchers[w] = true
	return w, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.watchers, w)
	}
}
