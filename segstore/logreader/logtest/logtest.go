// Package logtest provides an in-memory log for the tests of its readers.
package logtest

import (
	"sort"
	"sync"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Log implements fanout.Log. The zero value is an empty log. It is safe for concurrent use.
type Log struct {
	Codec metadata.Codec // of the batches that Append creates

	mu         sync.Mutex
	batches    [][]byte
	ends       []int64 // the offset after each batch
	start, end int64
	lost       map[int]bool // by index in batches
	err        error
	readBytes  int
}

// Record returns the record for an MQTT message that was received at a time in Unix milliseconds.
func Record(time int64, topic, payload string) batch.Record {
	return batch.Record{Timestamp: time, Key: []byte(topic), Value: []byte(payload)}
}

// Append commits one batch. It panics if the records are not valid.
func (l *Log) Append(records ...batch.Record) {
	b := batch.NewBuilder(l.Codec)
	for i := range records {
		if _, err := b.Append(&records[i]); err != nil {
			panic(err)
		}
	}
	if records[0].ClockMark() != nil {
		b.MarkClockUnset()
	}
	encoded, err := b.AppendTo(nil, batch.Producer{})
	if err != nil {
		panic(err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	batch.Stamp(encoded, l.end, 0)
	l.end += int64(len(records))
	l.batches = append(l.batches, encoded)
	l.ends = append(l.ends, l.end)
}

// DeleteBefore moves the start offset, as retention does.
func (l *Log) DeleteBefore(offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.start = offset
}

// Lose makes the batch that contains offset unreadable for good, as a bad disk does.
func (l *Log) Lose(offset int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lost == nil {
		l.lost = map[int]bool{}
	}
	l.lost[l.find(offset)] = true
}

// find returns the index of the batch that contains offset.
func (l *Log) find(offset int64) int {
	return sort.Search(len(l.ends), func(i int) bool { return l.ends[i] > offset })
}

// Fail makes all reads return err, or succeed again if it is nil.
func (l *Log) Fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
}

// ReadBytes returns the number of bytes that Read has returned in total.
func (l *Log) ReadBytes() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.readBytes
}

// StartOffset implements fanout.Log.
func (l *Log) StartOffset() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.start
}

// HighWatermark implements fanout.Log.
func (l *Log) HighWatermark() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end
}

// Watch implements fanout.Log. The channel is never signaled.
func (l *Log) Watch() (<-chan struct{}, func()) { return nil, func() {} }

// Read implements fanout.Log. It returns segstore.ErrOffsetOutOfRange, a *segstore.CorruptError, or the error set
// by Fail.
func (l *Log) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return buf, l.err
	}
	if offset < l.start || offset > l.end {
		return buf, segstore.ErrOffsetOutOfRange
	}
	first := l.find(offset)
	if l.lost[first] {
		return buf, &segstore.CorruptError{FirstOffset: offset, LastOffset: l.ends[first] - 1, Cause: batch.ErrChecksum}
	}
	size := 0
	for i := first; i < len(l.batches) && !l.lost[i]; i++ {
		b := l.batches[i]
		if size > 0 && size+len(b) > maxSize {
			break
		}
		buf = append(buf, b...)
		size += len(b)
	}
	l.readBytes += size
	return buf, nil
}
