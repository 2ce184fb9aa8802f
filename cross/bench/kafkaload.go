package main

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"cistern/segstore/vfs"
)

// kafkaLoad is a shape of the load of Kafka clients.
type kafkaLoad struct {
	clients    int
	partitions int32
	batchBytes int32 // at most, before compression
	isLZ4      bool
	waits      bool // a producer waits for the confirmation of each record
}

const kafkaRecordBytes = 900 // so that a batch of 1 KiB has one record

func (l kafkaLoad) String() string {
	name := fmt.Sprintf("%d × %d × %d KiB", l.clients, l.partitions, l.batchBytes>>10)
	if l.isLZ4 {
		name += ", lz4"
	}
	if l.waits {
		name += ", one at a time"
	}
	return name
}

// work is what clients have done in some time.
type work struct {
	bytes   int64
	elapsed time.Duration
}

func (w *work) add(more work)     { w.bytes, w.elapsed = w.bytes+more.bytes, w.elapsed+more.elapsed }
func (w work) megabytes() float64 { return float64(w.bytes) / 1e6 / w.elapsed.Seconds() } // per second

// together runs n clients until one fails or all have returned. They count their bytes in done.
func together(n int, client func(i int, done *atomic.Int64) error) (work, error) {
	var g errgroup.Group
	var done atomic.Int64
	began := time.Now()
	for i := range n {
		g.Go(func() error { return client(i, &done) })
	}
	err := g.Wait()
	return work{done.Load(), time.Since(began)}, err
}

// withAdmin calls use with a client of a server.
func withAdmin(address string, use func(*kadm.Client) error) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(address))
	if err != nil {
		return err
	}
	defer client.Close()
	return use(kadm.NewClient(client))
}

// produce creates a topic, and writes to it with franz-go, idempotent and with acks=all. It ends after d, or after bytesMax of values.
func (l kafkaLoad) produce(ctx context.Context, address, topic string, d time.Duration, bytesMax int64) (work, error) {
	err := withAdmin(address, func(a *kadm.Client) error {
		_, err := a.CreateTopic(ctx, l.partitions, 1, nil, topic)
		return err
	})
	if err != nil {
		return work{}, err
	}
	codec := kgo.NoCompression()
	if l.isLZ4 {
		codec = kgo.Lz4Compression()
	}
	clients := make([]*kgo.Client, l.clients)
	for i := range clients {
		clients[i], err = kgo.NewClient(kgo.SeedBrokers(address), kgo.DefaultProduceTopic(topic), kgo.ProducerBatchCompression(codec),
			kgo.ProducerBatchMaxBytes(l.batchBytes), kgo.ProducerLinger(0), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.MetadataMinAge(50*time.Millisecond))
		if err != nil {
			return work{}, err
		}
		defer clients[i].Close()
		if err := clients[i].ProduceSync(ctx, kgo.StringRecord("connect")).FirstErr(); err != nil {
			return work{}, err
		}
	}
	values, end := kafkaValues(), time.Now().Add(d)
	return together(l.clients, func(i int, done *atomic.Int64) error {
		results := kgo.AbortingFirstErrPromise(clients[i])
		for done.Load() < bytesMax && time.Now().Before(end) {
			r := kgo.SliceRecord(values[rand.N(len(values)-kafkaRecordBytes):][:kafkaRecordBytes])
			if !l.waits {
				clients[i].Produce(ctx, r, results.Promise())
			} else if err := clients[i].ProduceSync(ctx, r).FirstErr(); err != nil {
				return err
			}
			done.Add(kafkaRecordBytes)
		}
		return results.Err()
	})
}

// kafkaValues returns bytes from which values are cut. They are words in random order, so they can be compressed.
func kafkaValues() (text []byte) {
	for len(text) < 4<<20 {
		text = hex.AppendEncode(text, binary.BigEndian.AppendUint64(nil, rand.Uint64N(500)*0x9e3779b97f4a7c15))
	}
	return text
}

// read reads a topic from its beginning again and again, for d. Each client reads all partitions, with the default limits of
// Kafka's consumer. It decodes only the headers of batches, so that the server is measured.
func (l kafkaLoad) read(address, topic string, d time.Duration) (work, error) {
	end := time.Now().Add(d)
	return together(l.clients, func(_ int, done *atomic.Int64) error {
		c, err := dialConsumer(address)
		if err != nil {
			return err
		}
		defer c.nc.Close()
		offsets := make([]int64, l.partitions)
		for time.Now().Before(end) {
			size, isAtEnd, err := c.fetchAll(topic, offsets, 1<<20)
			if err != nil {
				return err
			}
			done.Add(int64(size))
			if isAtEnd {
				clear(offsets)
			}
		}
		return nil
	})
}

// syncLoop appends pieces of size bytes to a new file for d, with an fdatasync behind each: the limit of the disk.
func syncLoop(name string, size int, d time.Duration) (work, error) {
	f, err := vfs.OS.Create(name)
	if err != nil {
		return work{}, err
	}
	piece, end := kafkaValues()[:size], time.Now().Add(d)
	w, err := together(1, func(_ int, done *atomic.Int64) error {
		for done.Load() < turnBytesMax && time.Now().Before(end) {
			if _, err := f.WriteAt(piece, done.Add(int64(size))-int64(size)); err != nil {
				return err
			}
			if err := f.Sync(); err != nil {
				return err
			}
		}
		return nil
	})
	return w, errors.Join(err, f.Close(), os.Remove(name))
}
