package main

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"cistern/segstore/batch"
	"cistern/segstore/vfs"
)

// kafkaLoad describes a Kafka client workload.
type kafkaLoad struct {
	clients     int
	partitions  int32
	batchBytes  int32 // maximum size before compression
	lz4         bool
	synchronous bool // producers wait for each record to be acknowledged
}

const kafkaRecordBytes = 900 // so that a 1 KiB batch holds one record

func (l kafkaLoad) String() string {
	name := fmt.Sprintf("%d × %d × %d KiB", l.clients, l.partitions, l.batchBytes>>10)
	if l.lz4 {
		name += ", lz4"
	}
	if l.synchronous {
		name += ", one at a time"
	}
	return name
}

// work is the number of bytes that clients transferred and the time it took.
type work struct {
	bytes   int64
	elapsed time.Duration
}

func (w *work) add(more work) {
	w.bytes += more.bytes
	w.elapsed += more.elapsed
}
func (w work) mbPerSecond() float64 { return float64(w.bytes) / 1e6 / w.elapsed.Seconds() } // per second

// runClients runs n clients concurrently, waits for all of them, and returns the first error. Each client adds
// the bytes it transfers to done.
func runClients(n int, client func(i int, done *atomic.Int64) error) (work, error) {
	var g errgroup.Group
	var done atomic.Int64
	start := time.Now()
	for i := range n {
		g.Go(func() error { return client(i, &done) })
	}
	err := g.Wait()
	return work{done.Load(), time.Since(start)}, err
}

// withAdmin calls use with an admin client for the server at address.
func withAdmin(address string, use func(*kadm.Client) error) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(address))
	if err != nil {
		return err
	}
	defer client.Close()
	return use(kadm.NewClient(client))
}

// produce creates a topic and writes to it with idempotent franz-go producers and acks=all. It stops after d,
// or once it has written maxBytes of values.
func (l kafkaLoad) produce(ctx context.Context, address, topic string, d time.Duration, maxBytes int64) (work, error) {
	err := withAdmin(address, func(a *kadm.Client) error {
		_, err := a.CreateTopic(ctx, l.partitions, 1, nil, topic)
		return err
	})
	if err != nil {
		return work{}, err
	}
	codec := kgo.NoCompression()
	if l.lz4 {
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
	values := kafkaValues()
	end := time.Now().Add(d)
	return runClients(l.clients, func(i int, done *atomic.Int64) error {
		results := kgo.AbortingFirstErrPromise(clients[i])
		for done.Load() < maxBytes && time.Now().Before(end) {
			r := kgo.SliceRecord(values[rand.N(len(values)-kafkaRecordBytes):][:kafkaRecordBytes])
			if !l.synchronous {
				clients[i].Produce(ctx, r, results.Promise())
			} else if err := clients[i].ProduceSync(ctx, r).FirstErr(); err != nil {
				return err
			}
			done.Add(kafkaRecordBytes)
		}
		return results.Err()
	})
}

// kafkaValues returns a buffer from which record values are sliced. It consists of a limited set of words in
// random order, so it is compressible.
func kafkaValues() (text []byte) {
	for len(text) < 4<<20 {
		text = hex.AppendEncode(text, binary.BigEndian.AppendUint64(nil, rand.Uint64N(500)*0x9e3779b97f4a7c15))
	}
	return text
}

// read repeatedly reads a topic from the beginning for the duration d. Each client reads all partitions, with
// the default fetch limits of Kafka's consumer. Only batch headers are decoded, so that the result measures
// the server rather than the client.
func (l kafkaLoad) read(address, topic string, d time.Duration) (work, error) {
	end := time.Now().Add(d)
	return runClients(l.clients, func(_ int, done *atomic.Int64) error {
		nc, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		defer nc.Close()
		c := consumer{nc: nc}
		offsets := make([]int64, l.partitions)
		for time.Now().Before(end) {
			size, atEnd, err := c.fetchAll(topic, offsets)
			if err != nil {
				return err
			}
			done.Add(int64(size))
			if atEnd {
				clear(offsets)
			}
		}
		return nil
	})
}

// syncLoop measures the upper bound that the disk sets. For the duration d, it appends chunks of size bytes
// to a new file and calls fdatasync after each one.
func syncLoop(name string, size int, d time.Duration) (work, error) {
	f, err := vfs.OS.Create(name)
	if err != nil {
		return work{}, err
	}
	chunk := kafkaValues()[:size]
	end := time.Now().Add(d)
	w, err := runClients(1, func(_ int, done *atomic.Int64) error {
		for done.Load() < maxTurnBytes && time.Now().Before(end) {
			if _, err := f.WriteAt(chunk, done.Add(int64(size))-int64(size)); err != nil {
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

// consumer is a minimal Kafka consumer that decodes only batch headers, so that it is not the bottleneck.
type consumer struct {
	nc  net.Conn
	buf []byte
}

// fetchAll fetches up to 1 MiB from each partition of a topic and advances offsets past the fetched records.
// It returns the total size of the complete batches, and whether every partition has been read to its end.
func (c *consumer) fetchAll(topic string, offsets []int64) (size int, atEnd bool, err error) {
	req := kmsg.NewPtrFetchRequest()
	req.Version = 11
	req.MaxWaitMillis = 500
	req.MinBytes = 1
	req.MaxBytes = 50 << 20
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic}}
	for i, offset := range offsets {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = int32(i)
		p.FetchOffset = offset
		p.PartitionMaxBytes = 1 << 20
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, p)
	}
	if _, err := c.nc.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 1)); err != nil {
		return 0, false, err
	}
	if c.buf, err = readFrame(c.nc, c.buf); err != nil {
		return 0, false, err
	}
	resp := kmsg.NewPtrFetchResponse()
	resp.Version = req.Version
	if err := resp.ReadFrom(c.buf[4:]); err != nil {
		return 0, false, err
	}
	if len(resp.Topics) != 1 {
		return 0, false, fmt.Errorf("fetch of %s: got %d topics, error code %d", topic, len(resp.Topics), resp.ErrorCode)
	}
	atEnd = true
	for _, p := range resp.Topics[0].Partitions {
		if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
			return 0, false, fmt.Errorf("fetch of %s/%d at offset %d: %w", topic, p.Partition, offsets[p.Partition], err)
		}
		for records := p.RecordBatches; ; {
			h, err := batch.ParseHeader(records)
			if err != nil || h.Size() > len(records) { // Apache Kafka may truncate the last batch
				break
			}
			offsets[p.Partition] = h.NextOffset()
			size += h.Size()
			records = records[h.Size():]
		}
		atEnd = atEnd && offsets[p.Partition] >= p.HighWatermark
	}
	return size, atEnd, nil
}
