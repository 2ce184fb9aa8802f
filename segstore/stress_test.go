package segstore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/vfs/vfstest"
)

// Writers, readers and Run share a store so small that segments are constantly recycled. Readers must get
// every record exactly once and in order, or ErrOffsetOutOfRange if it has expired.
func TestReadDuringRecycling(t *testing.T) {
	const partitions, commits = 4, 300
	s := openStore(t, Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes, MaxBytes: 48 * MinSegmentBytes})
	defer s.Close()
	a, b := testStream("a", partitions), testStream("b", partitions)
	b.Lane = "bulk"
	await.NoError(t, errors.Join(s.PutStream(a), s.PutStream(b)))
	ctx, stop := context.WithCancel(t.Context())
	var running, writing, reading sync.WaitGroup
	running.Go(func() { s.Run(ctx) })
	for _, g := range s.Logs() {
		finished := make(chan struct{})
		writing.Go(func() {
			defer close(finished)
			for n := range int64(commits) { // 4.3 MB in total, with space for only 3.1 MB
				v := fmt.Sprintf("%s %d ", g.Partition(), n) + padded(0, int(n%7)*600)
				if _, err := s.Commit(Entry{Log: g, Batch: makeBatch(t, v)}); err != nil {
					t.Errorf("%s, append %d: %v", g.Partition(), n, err)
					return
				}
				g.Release(n) // so that all but the last may be freed at any time
			}
		})
		reading.Go(func() { readAll(t, g, finished, commits) })
	}
	writing.Wait()
	reading.Wait()
	stop()
	running.Wait()
	if s.segments.newestID <= uint64(s.pool.nextSlot) {
		t.Errorf("%d segments in %d slots, want recycled slots", s.segments.newestID, s.pool.nextSlot)
	}
}

// If retention frees a record after a reader has fetched the log's bounds, the reader gets
// ErrOffsetOutOfRange rather than an error about a lost record.
func TestReadOfExpiredRecord(t *testing.T) {
	s := openStore(t, crashConfig(vfstest.NewPowerCut()))
	defer s.Close()
	c := testStream("bulk", 1)
	c.Lane, c.WhenFull = "bulk", metadata.DropOldest
	await.NoError(t, s.PutStream(c))
	g := s.Log(metadata.PartitionID{Stream: "bulk"})
	for range 40 {
		mustAppend(t, g, noise(28000))
	}
	gone := g.StartOffset() - 1
	if gone < 0 {
		t.Fatal("no segment was freed")
	}
	called := false
	before := func() bounds {
		b := g.visible()
		if !called {
			called, b.start = true, gone
		}
		return b
	}
	if buf, err := g.readTo(before, gone, nil, 8<<10); !errors.Is(err, ErrOffsetOutOfRange) || len(buf) > 0 {
		t.Errorf("read %d bytes, error %v; want ErrOffsetOutOfRange", len(buf), err)
	}
}

// readAll reads a log up to end.
func readAll(t *testing.T, g *Log, finished <-chan struct{}, end int64) {
	moved, cancel := g.Watch()
	defer cancel()
	var buf []byte
	for offset := int64(0); offset < end; {
		var err error
		buf, err = g.Read(offset, buf[:0], 8<<10)
		switch {
		case errors.Is(err, ErrOffsetOutOfRange):
			start := g.StartOffset()
			if start <= offset {
				t.Errorf("%s: ErrOffsetOutOfRange at %d, although the log begins at %d", g.Partition(), offset, start)
				return
			}
			offset = start
			continue
		case err != nil:
			t.Errorf("%s at %d: %v", g.Partition(), offset, err)
			return
		case len(buf) == 0:
			select {
			case <-moved:
			case <-finished:
				if g.EndOffset() < end {
					return // the writer has reported an error
				}
			}
			continue
		}
		if offset, err = follow(g.Partition(), buf, offset); err != nil {
			t.Error(err)
			return
		}
	}
}

// follow checks the records in buf, starting at offset, and returns the next offset.
func follow(id metadata.PartitionID, buf []byte, offset int64) (int64, error) {
	for len(buf) > 0 {
		_, one, rest, err := batch.Cut(buf)
		if err != nil {
			return offset, err
		}
		for r, err := range batch.Records(one, 1<<20) {
			if err != nil {
				return offset, err
			}
			want := fmt.Sprintf("%s %d ", id, offset)
			if r.Offset != offset || len(r.Value) < len(want) || string(r.Value[:len(want)]) != want {
				return offset, fmt.Errorf("%s at %d: record %d holds %.30q", id, offset, r.Offset, r.Value)
			}
			offset++
		}
		buf = rest
	}
	return offset, nil
}
