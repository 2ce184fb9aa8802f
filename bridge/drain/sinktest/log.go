// Package sinktest provides helpers for testing a drain.Sink: a draining gateway ([Start]) with an in-memory
// log, state and dead-letter queue, a faulty network, and crash injection at every step ([AtEveryStep]).
package sinktest

import (
	"fmt"
	"slices"
	"sort"
	"sync"
	"testing"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Log is an in-memory drain.Log in which all records are committed.
type Log struct {
	ID metadata.PartitionID
	// Key returns the key of a record. If it is nil, every key is the stream name.
	Key func(offset int64) []byte
	// Bytes is the minimum length of a value.
	Bytes int
	// Codec is the codec for subsequent batches. Tests in virtual time must not use zstd, because its
	// encoders are pooled and contain channels, and synctest forbids using a channel in two bubbles.
	Codec metadata.Codec

	mu       sync.Mutex
	batches  [][]byte
	end      int64
	watchers chans.Watchers
}

// NewLog returns an empty log.
func NewLog(stream string, partition int32) *Log {
	return &Log{ID: metadata.PartitionID{Stream: stream, Partition: partition}, Codec: metadata.CodecSnappy}
}

// Value returns the value of the record at offset, which is unique.
func (l *Log) Value(offset int64) []byte {
	return fmt.Appendf(nil, "%-*s", l.Bytes, fmt.Sprint(l.ID, "@", offset))
}

// Values returns the values of all records except those at the given offsets.
func (l *Log) Values(except ...int64) (all []string) {
	for offset := range l.HighWatermark() {
		if !slices.Contains(except, offset) {
			all = append(all, string(l.Value(offset)))
		}
	}
	return all
}

// AppendRecords appends a batch of count records, calling edit on each.
func (l *Log) AppendRecords(t testing.TB, count int, edit func(*batch.Record)) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	builder := batch.NewBuilder(l.Codec)
	for i := range int64(count) {
		r := batch.Record{Offset: l.end + i, Timestamp: time.Now().UnixMilli(), Key: []byte(l.ID.Stream), Value: l.Value(l.end + i)}
		if l.Key != nil {
			r.Key = l.Key(l.end + i)
		}
		edit(&r)
		r.Offset = 0
		if _, err := builder.Append(&r); err != nil {
			t.Fatal(err)
		}
	}
	b, err := builder.AppendTo(nil, batch.Producer{ID: 7, Epoch: 1, Sequence: int32(l.end)})
	if err != nil {
		t.Fatal(err)
	}
	batch.Stamp(b, l.end, Epoch)
	l.batches = append(l.batches, slices.Clone(b))
	l.end += int64(count)
	l.watchers.Wake()
}

// Fill appends batches of count records each.
func (l *Log) Fill(t testing.TB, batches, count int) *Log {
	t.Helper()
	for range batches {
		l.AppendRecords(t, count, func(*batch.Record) {})
	}
	return l
}

// Damage flips a bit in the byte at index in the batch that contains offset.
func (l *Log) Damage(offset int64, index int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.batches {
		if h, _ := batch.ParseHeader(b); h.BaseOffset <= offset && offset <= h.LastOffset() {
			b[index] ^= 0x10
		}
	}
}

// Partition implements drain.Log, as do the methods below.
func (l *Log) Partition() metadata.PartitionID { return l.ID }

// StartOffset always returns 0.
func (l *Log) StartOffset() int64 { return 0 }

// HighWatermark returns the log end offset.
func (l *Log) HighWatermark() int64 { l.mu.Lock(); defer l.mu.Unlock(); return l.end }

// EndOffset returns the log end offset.
func (l *Log) EndOffset() int64 { return l.HighWatermark() }

// EndOffsetForEpoch implements drain.Log. All records have the leader epoch [Epoch].
func (l *Log) EndOffsetForEpoch(epoch int32) (int32, int64) {
	if epoch < Epoch {
		return -1, -1
	}
	return Epoch, l.EndOffset()
}

// Watch returns a channel that is signaled after each append.
func (l *Log) Watch() (<-chan struct{}, func()) { return l.watchers.Watch() }

// Read appends whole batches to buf. It returns segstore.ErrOffsetOutOfRange if offset is past the end.
func (l *Log) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if offset > l.end {
		return buf, segstore.ErrOffsetOutOfRange
	}
	size := 0
	first := sort.Search(len(l.batches), func(i int) bool {
		h, _ := batch.ParseHeader(l.batches[i])
		return h.NextOffset() > offset
	})
	for _, b := range l.batches[first:] {
		if size > 0 && size+len(b) > maxSize {
			break
		}
		buf = append(buf, b...)
		size += len(b)
	}
	return buf, nil
}
