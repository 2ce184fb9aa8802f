package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/broker"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// consumers compares reads of Kafka clients with a plain loop that copies the same bytes, and measures how much they
// slow down the journal.
func consumers(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Kafka clients that read", "One client, over loopback. The baseline copies a file of the same size.",
		"records", "MB/s: copy", "gateway", "ratio")
	for _, what := range []string{"catch-up", "tail"} {
		speeds := map[string][]Result{}
		for range p.rounds {
			for _, kind := range []string{"copy", what} {
				r := Reading{Dir: filepath.Join(p.dir, "read"), Kind: kind, Bytes: 512 << 20}
				if p.quick {
					r.Bytes = 8 << 20
				}
				result, err := inChild[Reading, Result](ctx, "read", r)
				if err = errors.Join(err, os.RemoveAll(r.Dir)); err != nil {
					return err
				}
				speeds[kind] = append(speeds[kind], result)
			}
		}
		plain, ours := median(speeds["copy"], Result.perSecond), median(speeds[what], Result.perSecond)
		p.comparison.Speed(what+" reads", ours.perSecond(), "a copy loop", plain.perSecond())
		t.row(what, count(plain.perSecond()/1e6), count(ours.perSecond()/1e6), ratio(ours.perSecond(), plain.perSecond()))
		p.figure("Kafka client, "+what+" reads relative to a plain copy loop", ours.perSecond()/plain.perSecond(), atLeast(0.8))
	}
	return besideConsumers(ctx, p)
}

// besideConsumers compares the journal alone with the journal beside ten clients.
func besideConsumers(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Journal beside ten Kafka clients", "On the simulated card. Clients that catch up read from the card: 0.2 ms per read, 0.1 ms per 4 KiB.",
		"clients", "records/s: alone", "beside", "ratio", "p99 ms: alone", "beside", "ratio")
	for _, catchUp := range []bool{false, true} {
		alone := Setting{Engine: "segstore", Dir: filepath.Join(p.card, "cell"), Card: true, Producers: 64, Batch: 1, Size: 128, Partitions: 1, Duration: p.duration}
		beside := alone
		beside.Consumers, beside.CatchUp = 10, catchUp
		var without, with []Result
		for range p.rounds {
			a, err := measure(ctx, alone)
			if err != nil {
				return err
			}
			b, err := measure(ctx, beside)
			if err != nil {
				return err
			}
			without, with = append(without, a), append(with, b)
		}
		name := map[bool]string{false: "tail", true: "catch-up"}[catchUp]
		a, b := median(without, Result.perSecond), median(with, Result.perSecond)
		aTail, bTail := median(without, p99), median(with, p99)
		t.row("10, "+name, count(a.perSecond()), count(b.perSecond()), ratio(b.perSecond(), a.perSecond()),
			millis(aTail.P99), millis(bTail.P99), ratio(p99(bTail), p99(aTail)))
		p.figure("journal beside ten Kafka clients, "+name+", records/s relative to the journal alone", b.perSecond()/a.perSecond(), atLeast(0.9))
	}
	return nil
}

// Reading is one measurement of a client that reads.
type Reading struct {
	Dir   string
	Kind  string // "copy", "catch-up" or "tail"
	Bytes int64
}

const (
	readBatchBytes = 16 << 10
	readFrameBytes = 1 << 20 // of the copy loop
)

func measureReading(r Reading) (result Result, err error) {
	if err := os.MkdirAll(r.Dir, 0o755); err != nil {
		return result, err
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return result, err
	}
	defer ln.Close()
	if r.Kind == "copy" {
		return measureCopy(r, ln)
	}
	store, err := segstore.Open(segstore.Config{Dir: filepath.Join(r.Dir, "store"), MaxBytes: r.Bytes + r.Bytes/4 + 64<<20})
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	log, err := fillLog(store, r.Bytes)
	if err != nil {
		return result, err
	}
	address, stop, err := serveClients(store)
	if err != nil {
		return result, err
	}
	defer stop()
	c, err := dialConsumer(address)
	if err != nil {
		return result, err
	}
	defer c.nc.Close()
	from := log.StartOffset()
	if r.Kind == "tail" {
		from = log.EndOffset() - 2<<20/readBatchBytes // in the active segment
	}
	began := time.Now()
	for at := from; result.Records < r.Bytes; {
		next, n, err := c.fetch(at)
		if err != nil {
			return result, err
		}
		if result.Records, at = result.Records+int64(n), next; at >= log.EndOffset() {
			at = from
		}
	}
	result.Elapsed = time.Since(began)
	return result, nil
}

// measureCopy measures the baseline: a loop that reads a file and writes it to a connection.
func measureCopy(r Reading, ln net.Listener) (result Result, err error) {
	name := filepath.Join(r.Dir, "file")
	chunk := make([]byte, 4+readFrameBytes)
	rand.Read(chunk)
	f, err := os.Create(name)
	if err != nil {
		return result, err
	}
	defer f.Close()
	for at := int64(0); at < r.Bytes; at += readFrameBytes {
		if _, err := f.WriteAt(chunk[4:], at); err != nil {
			return result, err
		}
	}
	if err := f.Sync(); err != nil { // as the gateway does
		return result, err
	}
	failed := make(chan error, 1)
	go func() {
		nc, err := ln.Accept()
		for at := int64(0); err == nil && at < r.Bytes; at += readFrameBytes {
			binary.BigEndian.PutUint32(chunk, readFrameBytes)
			if _, err = f.ReadAt(chunk[4:], at); err == nil {
				_, err = nc.Write(chunk)
			}
		}
		failed <- err
	}()
	nc, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		return result, err
	}
	c := consumer{nc: nc}
	defer nc.Close()
	began := time.Now()
	for result.Records < r.Bytes {
		frame, err := c.frame()
		if err != nil {
			return result, err
		}
		result.Records += int64(len(frame))
	}
	result.Elapsed = time.Since(began)
	return result, <-failed
}

// fillLog appends batches of one record until the log has size bytes.
func fillLog(store *segstore.Store, size int64) (*segstore.Log, error) {
	c := metadata.DefaultStreamConfig(benchStream)
	c.Partitions = 1
	if err := store.PutStream(c); err != nil {
		return nil, err
	}
	log := store.Log(metadata.PartitionID{Stream: benchStream})
	value := make([]byte, readBatchBytes)
	rand.Read(value)
	b := batch.NewBuilder(metadata.CodecNone)
	if _, err := b.Append(&batch.Record{Value: value}); err != nil {
		return nil, err
	}
	encoded, err := b.AppendTo(nil, batch.NoProducer)
	for at := int64(0); err == nil && at < size; {
		entries := make([]segstore.Entry, 64)
		for i := range entries {
			entries[i] = segstore.Entry{Log: log, Batch: encoded}
		}
		_, err = store.Commit(entries...)
		at += int64(len(entries) * len(encoded))
	}
	return log, err
}

// serveClients serves a store to Kafka clients, as a gateway without a site does.
func serveClients(store *segstore.Store) (address string, stop func(), err error) {
	image := metadata.NewImage()
	for _, c := range store.Streams() {
		image.Streams[c.Name] = &metadata.StreamState{Config: c, Partitions: make([]metadata.PartitionState, c.Partitions)}
	}
	s := broker.New(broker.Config{
		Listener: broker.Listener{Address: "127.0.0.1:0"},
		Image:    func() *metadata.Image { return image },
		Self:     func() metadata.NodeID { return 1 },
		Logs:     func(p metadata.PartitionID) (broker.Log, error) { return broker.OwnLog{Log: store.Log(p)}, nil },
		Logger:   slog.New(slog.DiscardHandler),
	})
	if err := s.Listen(); err != nil {
		return "", nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- s.Run(ctx) }()
	return s.Addr().String(), func() { cancel(); <-ended }, nil
}

// consumer reads one partition. It decodes the headers of the batches only, so that the server is measured.
type consumer struct {
	nc  net.Conn
	buf []byte
}

func dialConsumer(address string) (*consumer, error) {
	nc, err := net.Dial("tcp", address)
	return &consumer{nc: nc}, err
}

// fetch returns the offset behind the next records of benchStream, and their size.
func (c *consumer) fetch(offset int64) (next int64, size int, err error) {
	offsets := []int64{offset}
	size, _, err = c.fetchAll(benchStream, offsets, 50<<20)
	return offsets[0], size, err
}

// fetchAll fetches up to bytesMax from each partition of a topic, and moves offsets behind the records. It returns the size of
// all whole batches, and whether all partitions are at their ends.
func (c *consumer) fetchAll(topic string, offsets []int64, bytesMax int32) (size int, isAtEnd bool, err error) {
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MaxWaitMillis, req.MinBytes, req.MaxBytes = 11, 500, 1, 50<<20
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic}}
	for i, offset := range offsets {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.PartitionMaxBytes = int32(i), offset, bytesMax
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, p)
	}
	if _, err := c.nc.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 1)); err != nil {
		return 0, false, err
	}
	frame, err := c.frame()
	if err != nil {
		return 0, false, err
	}
	resp := kmsg.NewPtrFetchResponse()
	resp.Version = req.Version
	if err := resp.ReadFrom(frame[4:]); err != nil {
		return 0, false, err
	}
	if len(resp.Topics) != 1 {
		return 0, false, fmt.Errorf("fetch of %s: got %d topics, error code %d", topic, len(resp.Topics), resp.ErrorCode)
	}
	isAtEnd = true
	for _, p := range resp.Topics[0].Partitions {
		if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
			return 0, false, fmt.Errorf("fetch of %s/%d at offset %d: %w", topic, p.Partition, offsets[p.Partition], err)
		}
		for records := p.RecordBatches; ; {
			h, err := batch.ParseHeader(records)
			if err != nil || h.Size() > len(records) { // Apache Kafka cuts the last batch
				break
			}
			offsets[p.Partition], size, records = h.NextOffset(), size+h.Size(), records[h.Size():]
		}
		isAtEnd = isAtEnd && offsets[p.Partition] >= p.HighWatermark
	}
	return size, isAtEnd, nil
}

// frame reads the next frame. It is valid until the next call.
func (c *consumer) frame() ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(c.nc, size[:]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint32(size[:]))
	if n > cap(c.buf) {
		c.buf = make([]byte, n)
	}
	_, err := io.ReadFull(c.nc, c.buf[:n])
	return c.buf[:n], err
}

// startConsumers starts clients that read a store until stop is called. Those that catch up begin at the start again and again.
func startConsumers(store *segstore.Store, n int, catchUp bool) (stop func(), err error) {
	address, stopServer, err := serveClients(store)
	if err != nil {
		return nil, err
	}
	log := store.Log(metadata.PartitionID{Stream: benchStream})
	for range n {
		c, err := dialConsumer(address)
		if err != nil {
			stopServer()
			return nil, err
		}
		go func() { // ends with the server
			defer c.nc.Close()
			for at, failed := log.HighWatermark(), error(nil); failed == nil; {
				if catchUp && at >= log.HighWatermark() || at < log.StartOffset() {
					at = log.StartOffset() + (log.HighWatermark()-log.StartOffset())/4 // retention deletes the first ones
				}
				at, _, failed = c.fetch(at)
			}
		}()
	}
	return stopServer, nil
}
