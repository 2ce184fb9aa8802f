package tail

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// A log can only be read forward, so Backward reads it in chunks, starting with the last one. It adapts the
// number of records in a chunk to these limits.
const (
	firstChunkRecords = 32
	maxChunkRecords   = 8192
	maxChunkBytes     = 2 << 20 // of batches, so that a call to Next is short
)

// Message is a record that Backward has found.
type Message struct {
	Partition metadata.PartitionID
	Offset    int64
	Time      int64 // Unix milliseconds
	Topic     string
	Value     []byte // the first Selection.ValueBytes of the payload
	Size      int    // of the whole payload, in bytes
	Retain    bool

	TimeUncertain bool // see api.TailRecord
}

// messageOverhead is the size of a Message in bytes, without its topic and value.
const messageOverhead = 128

// Selection specifies what Backward returns.
type Selection struct {
	Match      func(*batch.Record) bool // must not keep the record
	Contains   []byte                   // bytes that every matching record has; optional, and only for speed
	ValueBytes int                      // how much of each payload to keep
	Meter      *Meter                   // nil to read at full speed
}

// Backward reads the records of several partitions, newest first. Each partition's order is preserved, even
// if its timestamps are out of order. It buffers about 1 MiB, or a few KiB per partition if that is more. It
// is not safe for concurrent use.
type Backward struct {
	Selection
	selects func(l *Range, r *batch.Record, isUndated bool) bool // calls Match, unless a tail has replaced it
	logs    []*backwardLog
	total   int64 // the number of records in the ranges
	skipped error
	reader  logreader.Reader // shared by the partitions, for its buffers
}

// backwardLog is the state of Backward in one partition.
type backwardLog struct {
	Range             // the records that have not been read yet
	found   []Message // the matches in the last chunk that have not been returned yet, oldest first
	reached int64     // the timestamp of the first record in that chunk
	chunk   int64     // the number of records in the next chunk
}

// NewBackward returns a reader for the given ranges, which must have an End. It does not modify them.
func NewBackward(ranges []*Range, s Selection) *Backward {
	b := &Backward{Selection: s}
	b.selects = func(_ *Range, r *batch.Record, _ bool) bool { return s.Match(r) }
	for _, r := range ranges {
		b.logs = append(b.logs, &backwardLog{Range: *r, reached: math.MaxInt64, chunk: firstChunkRecords})
		b.total += max(0, r.End-r.Next)
	}
	return b
}

// Next returns the next matching message. It reads at most one chunk, and returns nil after doing so, which
// lets the caller stop a long search. more is false when nothing is left. The only errors are those of ctx.
//
// Records that were deleted or lost are omitted. A partition that can't be read is skipped; see Skipped.
func (b *Backward) Next(ctx context.Context) (m *Message, more bool, err error) {
	l := b.newest()
	if l == nil {
		return nil, false, nil
	}
	if n := len(l.found); n > 0 {
		m = &l.found[n-1]
		l.found = l.found[:n-1]
		return m, true, nil
	}
	err = b.readChunk(ctx, l)
	if ctx.Err() != nil {
		return nil, false, ctx.Err()
	}
	if err != nil {
		b.skipped = errors.Join(b.skipped, fmt.Errorf("%s: %w", l.Partition, err))
		l.End = l.Next
	}
	return nil, true, nil
}

// Skipped returns an error that names the partitions that could not be read, or nil.
func (b *Backward) Skipped() error { return b.skipped }

// Passed returns the number of records that are no longer in Remaining, whether they matched or not.
func (b *Backward) Passed() int64 {
	passed := b.total
	for _, l := range b.logs {
		passed -= max(0, l.remainingEnd()-l.Next)
	}
	return passed
}

// Reached returns the time back to which all matches have been returned, in Unix milliseconds. It is
// math.MaxInt64 until every partition has been read from, and 0 when nothing is left.
func (b *Backward) Reached() int64 {
	if l := b.newest(); l != nil {
		return l.nextTime()
	}
	return 0
}

// Remaining returns the ranges whose matches have not been returned yet, for a later NewBackward.
func (b *Backward) Remaining() (ranges []*Range) {
	for _, l := range b.logs {
		r := l.Range
		r.End = l.remainingEnd()
		if r.Next < r.End {
			ranges = append(ranges, &r)
		}
	}
	return ranges
}

// newest returns the partition that may have the newest remaining match, or nil if nothing is left. Comparing
// how far each has been read keeps a partition without matches from being searched to its start.
func (b *Backward) newest() (newest *backwardLog) {
	for _, l := range b.logs {
		hasMore := len(l.found) > 0 || l.Next < l.End
		if hasMore && (newest == nil || l.nextTime() >= newest.nextTime()) {
			newest = l
		}
	}
	return newest
}

// remainingEnd returns the offset after the newest record that may yet be returned.
func (l *backwardLog) remainingEnd() int64 {
	if n := len(l.found); n > 0 {
		return l.found[n-1].Offset + 1
	}
	return l.End
}

// nextTime returns the timestamp of the next match, or an upper bound if it has not been read yet.
func (l *backwardLog) nextTime() int64 {
	if n := len(l.found); n > 0 {
		return l.found[n-1].Time
	}
	return l.reached
}

// chunk is the result of reading the records from first to end-1.
type chunk struct {
	first, end int64
	next       int64 // the offset up to which it has been read
	time       int64 // the timestamp of its first batch; 0 if none has been read
	found      []Message
	readBytes  int
	foundBytes int
	maxFound   int // the limit of foundBytes
}

// load returns how much of its limits the chunk has used: more than 1 if it is too large.
func (c *chunk) load() float64 {
	return max(float64(c.readBytes)/maxChunkBytes, float64(c.foundBytes)/float64(c.maxFound))
}

// isOverfull reports whether the chunk has to be abandoned in favor of a smaller one.
func (c *chunk) isOverfull() bool { return c.load() > 1 && c.next < c.end }

// readChunk reads the last records of l's range and removes them from it. If they turn out to be too large,
// it only reduces the size of the next chunk.
func (b *Backward) readChunk(ctx context.Context, l *backwardLog) error {
	l.Next = max(l.Next, l.Log.StartOffset())
	first := max(l.Next, l.End-l.chunk)
	c := &chunk{first: first, end: l.End, next: first, maxFound: max(readBytesTotal/len(b.logs), minReadBytes)}
	for c.next < c.end {
		if err := b.readBatches(l, c); err != nil {
			return err
		}
		if err := b.Meter.Pause(ctx); err != nil {
			return err
		}
		if c.isOverfull() {
			l.chunk = max(1, (c.next-c.first)/2)
			return nil
		}
	}
	l.End = c.first
	l.found = c.found
	if c.time != 0 {
		l.reached = c.time
	}
	if c.load() < 0.5 {
		l.chunk = min(2*l.chunk, maxChunkRecords)
	}
	return nil
}

// readBatches makes one read for a chunk, adds its matches, and advances c.next. It stops early if the chunk is
// overfull.
func (b *Backward) readBatches(l *backwardLog, c *chunk) error {
	const typicalBatchBytes = 512 // of a single reading
	reader := &b.reader
	reader.Log = paced(l.Log)
	reader.Next = c.next
	reader.MaxBytes = int(min((c.end-c.next)*typicalBatchBytes, maxReadBytes))
	isUndated := false
	reader.Select = func(stored *logreader.Batch) bool {
		if reader.Next >= c.end {
			return false
		}
		isUndated = stored.ClockUnset()
		c.time = cmp.Or(c.time, stored.MaxTimestamp)
		c.readBytes += len(stored.Encoded)
		return stored.Codec() != metadata.CodecNone || bytes.Contains(stored.Encoded, b.Contains)
	}
	for r, gap := range reader.Step() {
		isOverfull := c.load() > 1 && reader.Next > c.first // a chunk can't be smaller than one record
		if isOverfull || reader.Next >= c.end {
			break
		}
		if gap == nil && b.selects(&l.Range, r, isUndated) {
			m := Message{Partition: l.Partition, Offset: r.Offset, Time: r.Timestamp, Topic: record.TopicOf(r),
				Value: bytes.Clone(r.Value[:min(len(r.Value), b.ValueBytes)]), Size: len(r.Value), Retain: r.IsRetained(),
				TimeUncertain: isUndated || arrivedUncorrected(r)}
			c.found = append(c.found, m)
			c.foundBytes += messageOverhead + len(m.Topic) + len(m.Value)
		}
	}
	c.next = reader.Next
	return reader.Err
}
