package ingest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

func openStore(t testing.TB, streams ...metadata.StreamConfig) *segstore.Store {
	t.Helper()
	s, err := segstore.Open(segstore.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	for _, c := range streams {
		if err := s.PutStream(c); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func stream(name string, partitions int32, window time.Duration) metadata.StreamConfig {
	c := metadata.DefaultStreamConfig(name)
	c.Partitions, c.CommitWindow = partitions, window
	return c
}

// device is the Completion of a device that publishes one record at a time. It records the offsets.
type device struct {
	response chan error
	offsets  []int64
	flushes  int
}

func (d *device) Complete(seq uint64, offset int64, err error) bool {
	if err == nil && seq != uint64(len(d.offsets)) {
		err = fmt.Errorf("response for record %d, want %d", seq, len(d.offsets))
	}
	d.offsets = append(d.offsets, offset)
	d.response <- err
	return true
}

func (d *device) Flush() { d.flushes++ }

func TestRecordsCompleteInOrder(t *testing.T) {
	const devices, records = 32, 50
	s := openStore(t, stream("a", 4, 0))
	acc := New(Config{Store: s})
	var wg sync.WaitGroup
	all := make([]*device, devices)
	for i := range all {
		d := &device{response: make(chan error, 1)}
		all[i] = d
		wg.Go(func() {
			for n := range records {
				r := batch.Record{Key: fmt.Appendf(nil, "device/%d", i), Value: fmt.Appendf(nil, "%d", n), Timestamp: int64(n)}
				p := metadata.PartitionID{Stream: "a", Partition: int32(i % 4)}
				if err := acc.Append(t.Context(), p, &r, d, uint64(n)); err != nil {
					t.Error(err)
					return
				}
				if err := <-d.response; err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	acc.Close()
	for i, d := range all {
		if d.flushes == 0 || d.flushes > records {
			t.Errorf("device %d: %d flushes for %d records", i, d.flushes, records)
		}
		g := s.Log(metadata.PartitionID{Stream: "a", Partition: int32(i % 4)})
		for n, offset := range d.offsets {
			if got := recordAt(t, g, offset); string(got.Key) != fmt.Sprintf("device/%d", i) || string(got.Value) != fmt.Sprint(n) {
				t.Fatalf("device %d, record %d: its offset %d holds %s %s", i, n, offset, got.Key, got.Value)
			}
		}
	}
}

func recordAt(t *testing.T, g *segstore.Log, offset int64) batch.Record {
	t.Helper()
	buf, err := g.Read(offset, nil, 1)
	if err != nil {
		t.Fatal(err)
	}
	for r, err := range batch.Records(buf, 1<<20) {
		if err != nil {
			t.Fatal(err)
		}
		if r.Offset == offset {
			return r
		}
	}
	t.Fatalf("no record at offset %d", offset)
	return batch.Record{}
}

// counter is a Completion that counts responses.
type counter struct {
	mu   sync.Mutex
	n    int
	last error // error of the last failed response
	want int
	done chan struct{} // closed after want responses
}

func newCounter(want int) *counter { return &counter{want: want, done: make(chan struct{})} }

func (c *counter) Complete(_ uint64, _ int64, err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.n++
	if err != nil {
		c.last = err
	}
	if c.n == c.want {
		close(c.done)
	}
	return false
}

func (c *counter) Flush() {}

// All records that arrive within a commit window go into one commit.
func TestCommitWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openStore(t, uncompressed(stream("a", 1, 50*time.Millisecond)), uncompressed(stream("b", 1, 50*time.Millisecond)))
		acc := New(Config{Store: s})
		defer acc.Close()
		c, before := newCounter(64), s.Stats()
		for i := range 64 {
			p := metadata.PartitionID{Stream: []string{"a", "b"}[i%2]}
			if err := acc.Append(t.Context(), p, &batch.Record{Value: []byte("x")}, c, uint64(i)); err != nil {
				t.Fatal(err)
			}
		}
		<-c.done
		if st := s.Stats(); st.Commits != before.Commits+1 || st.Batches != 2 {
			t.Errorf("%d commits, %d batches; want 1 and 2", st.Commits, st.Batches)
		}
	})
}

// uncompressed returns c without compression, because encoders are pooled and cannot be shared across
// synctest bubbles.
func uncompressed(c metadata.StreamConfig) metadata.StreamConfig {
	c.Codec = metadata.CodecNone
	return c
}

// A commit starts before its window ends once CommitBytes have accumulated.
func TestCommitBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := uncompressed(stream("a", 1, time.Minute))
		acc := New(Config{Store: openStore(t, cfg), CommitBytes: 4 << 10})
		defer acc.Close()
		c, began := newCounter(4), time.Now() // the fifth record may be in the next commit
		for i := range 5 {
			if err := acc.Append(t.Context(), metadata.PartitionID{Stream: "a"}, &batch.Record{Value: make([]byte, 1<<10)}, c, uint64(i)); err != nil {
				t.Fatal(err)
			}
		}
		<-c.done
		if took := time.Since(began); took >= time.Minute {
			t.Errorf("committed after %s, want earlier than the commit window", took)
		}
	})
}

func TestCloseCommitsBufferedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openStore(t, uncompressed(stream("a", 1, time.Minute)))
		acc := New(Config{Store: s})
		c := newCounter(3)
		for i := range 3 {
			if err := acc.Append(t.Context(), metadata.PartitionID{Stream: "a"}, &batch.Record{Value: []byte("x")}, c, uint64(i)); err != nil {
				t.Fatal(err)
			}
		}
		acc.Close()
		if end := s.Log(metadata.PartitionID{Stream: "a"}).EndOffset(); c.n != 3 || c.last != nil || end != 3 {
			t.Errorf("%d responses, last error %v, log end %d; want 3, none, 3", c.n, c.last, end)
		}
		err := acc.Append(t.Context(), metadata.PartitionID{Stream: "a"}, &batch.Record{}, c, 9)
		if !errors.Is(err, ErrUnavailable) {
			t.Errorf("append after Close: %v, want ErrUnavailable", err)
		}
	})
}

func TestAppendBlocksAtTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := uncompressed(stream("a", 1, time.Minute))
		acc := New(Config{Store: openStore(t, cfg), MaxPendingBytes: 8 << 10})
		defer acc.Close()
		p := metadata.PartitionID{Stream: "a"}
		for acc.held(cfg.Lane+"/0") < 8<<10 {
			if err := acc.Append(t.Context(), p, &batch.Record{Value: make([]byte, 1<<10)}, nil, 0); err != nil {
				t.Fatal(err)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := acc.Append(ctx, p, &batch.Record{}, nil, 0); !errors.Is(err, context.Canceled) {
			t.Errorf("append above the limit: %v, want context.Canceled", err)
		}
	})
}

func (a *Accumulator) held(lane string) int {
	a.mu.RLock()
	u := a.collectors[lane]
	a.mu.RUnlock()
	if u == nil {
		return 0
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.held
}

func TestAppendErrors(t *testing.T) {
	acc := New(Config{Store: openStore(t, stream("a", 1, 0))})
	defer acc.Close()
	for _, c := range []struct {
		name  string
		p     metadata.PartitionID
		value int
		want  error
	}{
		{"unknown stream", metadata.PartitionID{Stream: "nope"}, 1, ErrUnknownPartition},
		{"unknown partition", metadata.PartitionID{Stream: "a", Partition: 1}, 1, ErrUnknownPartition},
		{"larger than a batch", metadata.PartitionID{Stream: "a"}, metadata.MaxBatchBytes, ErrTooLarge},
	} {
		if err := acc.Append(t.Context(), c.p, &batch.Record{Value: make([]byte, c.value)}, nil, 0); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
	// Rejected records do not prevent later ones from being accepted.
	d := &device{response: make(chan error, 1)}
	if err := acc.Append(t.Context(), metadata.PartitionID{Stream: "a"}, &batch.Record{Value: []byte("x")}, d, 0); err != nil {
		t.Fatal(err)
	}
	if err := <-d.response; err != nil {
		t.Error(err)
	}
}

func BenchmarkAppend(b *testing.B) {
	s := openStore(b, stream("a", 1, 0))
	acc := New(Config{Store: s})
	value := make([]byte, 128)
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if err := acc.Append(b.Context(), metadata.PartitionID{Stream: "a"}, &batch.Record{Value: value}, nil, 0); err != nil {
				b.Fatal(err)
			}
		}
	})
	acc.Close()
}
