package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/vfs"
)

const (
	storeBytes    = 48 << 20 // total size of the segments; the ring is 64 MiB
	benchStream   = metadata.DefaultStream
	prefillRecord = 256 << 10
)

// journal appends to a segstore the way the MQTT server does: individual records go to an Accumulator, which
// builds and compresses one batch per partition for each commit.
type journal struct {
	store      *segstore.Store
	ingest     *ingest.Accumulator
	producers  []*producer
	partitions int

	stop    context.CancelFunc
	running sync.WaitGroup // waits for store.Run
}

// openSegstore opens a store that has already allocated all its segments and therefore recycles them.
func openSegstore(s JournalParams, fs vfs.FS) (Journal, error) {
	old, err := newJournal(s, vfs.OS, storeBytes)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(old.fill(2*storeBytes), old.Close()); err != nil {
		return nil, fmt.Errorf("filling the store: %w", err)
	}
	return newJournal(s, fs, storeBytes)
}

func newJournal(s JournalParams, fs vfs.FS, maxBytes int64) (*journal, error) {
	store, err := segstore.Open(segstore.Config{Dir: filepath.Join(s.Dir, "data"), MaxBytes: maxBytes, FS: fs})
	if err != nil {
		return nil, err
	}
	c := metadata.DefaultStreamConfig(benchStream)
	c.Partitions = int32(s.Partitions)
	c.CommitWindow = s.Window
	c.DropUndrained = true
	c.WhenFull = metadata.DropOldest
	if err := store.PutStream(c); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	ctx, stop := context.WithCancel(context.Background())
	j := &journal{store: store, ingest: ingest.New(ingest.Config{Store: store}), partitions: s.Partitions, stop: stop}
	for range max(1, s.Producers) {
		j.producers = append(j.producers, &producer{done: make(chan error, 1)})
	}
	j.running.Go(func() { _ = store.Run(ctx) })
	return j, nil
}

func (j *journal) Append(ctx context.Context, p int, records [][]byte) error {
	producer := j.producers[p]
	producer.pending.Store(int32(len(records)))
	partition := metadata.PartitionID{Stream: benchStream, Partition: int32(p % j.partitions)}
	r := batch.Record{Timestamp: time.Now().UnixMilli()}
	for i := range records {
		r.Value = records[i]
		if err := j.ingest.Append(ctx, partition, &r, producer, uint64(i)); err != nil {
			return err
		}
	}
	return <-producer.done
}

// fill appends n bytes of incompressible records.
func (j *journal) fill(n int) error {
	rng := rand.NewChaCha8([32]byte{1})
	record := make([]byte, prefillRecord)
	for ; n > 0; n -= len(record) {
		if _, err := rng.Read(record); err != nil {
			return err
		}
		if err := j.Append(context.Background(), 0, [][]byte{record}); err != nil {
			return err
		}
	}
	return nil
}

func (j *journal) Commits() int64 { return j.store.Stats().Commits }

func (j *journal) Close() error {
	j.ingest.Close()
	j.stop()
	j.running.Wait()
	return j.store.Close()
}

// producer waits until all records of an append are stored.
type producer struct {
	pending atomic.Int32 // number of records not yet completed
	failed  error
	done    chan error
}

func (p *producer) Complete(_ uint64, _ int64, err error) bool {
	if err != nil {
		p.failed = err
	}
	if p.pending.Add(-1) == 0 {
		p.done <- p.failed
	}
	return false
}

func (p *producer) Flush() {}
