package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain/rebatch"
	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

const (
	testStream     = "readings"
	testPartitions = 3
	testEpoch      = 7
	bootAt         = int64(1_700_000_000_000)
)

// testServer serves the logs of one store. The logs are replicated, so tests advance the high watermark
// themselves.
type testServer struct {
	*Server
	t     *testing.T
	store *segstore.Store
	image *metadata.Image
	logs  [testPartitions]*testLog
	stop  func()
}

// testLog is a log that can simulate lost records and a known end.
type testLog struct {
	*segstore.Log
	epoch               int32 // the leader epoch in which appendBatch writes
	mu                  sync.Mutex
	lostFirst, lostNext int64
	knownEnd            int64 // no gateway has records from this offset on; 0 if unknown
	reads               atomic.Int32
	asked               chan int64 // offsets past the high watermark that readers are waiting for
}

// lose makes the records from first to next-1 unreadable.
func (l *testLog) lose(first, next int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lostFirst, l.lostNext = first, next
}

func (l *testLog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	l.reads.Add(1)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lostFirst <= offset && offset < l.lostNext {
		return buf, &segstore.CorruptError{FirstOffset: l.lostFirst, LastOffset: l.lostNext - 1}
	}
	out, err := l.Log.ReadPaced(offset, buf, maxSize)
	for at := len(buf); at < len(out); {
		h, _ := batch.ParseHeader(out[at:])
		if l.lostFirst <= h.BaseOffset && h.BaseOffset < l.lostNext {
			return out[:at], nil
		}
		at += h.Size()
	}
	return out, err
}

func (l *testLog) EndsBefore(_ context.Context, offset int64) bool {
	select {
	case l.asked <- offset:
	default:
	}
	return l.knownEnd > 0 && offset > l.knownEnd
}

func (l *testLog) EndOffsetForEpoch(epoch int32) (int32, int64, bool) {
	last, end := l.Log.EndOffsetForEpoch(epoch)
	return last, end, true
}

func (l *testLog) OffsetForTime(from, time int64) (int64, bool) {
	return l.Log.OffsetForTime(from, time), true
}

func newTestServer(t *testing.T) *testServer {
	store, err := segstore.Open(segstore.Config{Dir: t.TempDir(), MaxBytes: 64 << 20})
	if err != nil {
		t.Fatal(err)
	}
	c := metadata.DefaultStreamConfig(testStream)
	c.Partitions = testPartitions
	if err := store.PutStream(c); err != nil {
		t.Fatal(err)
	}
	s := &testServer{t: t, store: store, image: metadata.NewImage()}
	stream := &metadata.StreamState{Config: c, Partitions: make([]metadata.PartitionState, testPartitions)}
	for i := range stream.Partitions {
		stream.Partitions[i] = metadata.PartitionState{Replicas: []metadata.NodeID{1}, ISR: []metadata.NodeID{1}, Leader: 1, LeaderEpoch: testEpoch}
		log := store.Log(metadata.PartitionID{Stream: testStream, Partition: int32(i)})
		log.Replicate(nil)
		s.logs[i] = &testLog{Log: log, epoch: testEpoch, asked: make(chan int64, 1)}
	}
	s.image.Members[1] = metadata.Member{ID: 1, Name: "a"}
	s.image.Streams[testStream] = stream
	s.Server = New(Config{
		Listener: Listener{Address: "127.0.0.1:0"},
		Image:    func() *metadata.Image { return s.image },
		Self:     func() metadata.NodeID { return 1 },
		Logs: func(p metadata.PartitionID) (Log, error) {
			if p.Partition >= testPartitions {
				return nil, errors.New("no gateway responds")
			}
			return s.logs[p.Partition], nil
		},
		Shaper: rebatch.New(rebatch.Config{BootAt: func(string) (int64, bool) { return bootAt, true }}),
		Logger: slog.New(slog.DiscardHandler),
	})
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	s.stop = run(t, s.Server)
	return s
}

// run runs a server until the test ends or stop is called.
func run(t *testing.T, s *Server) (stop func()) {
	t.Helper()
	if err := s.Listen(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- s.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return stop
}

// newKafkaClient returns a client that is closed when the test ends.
func newKafkaClient(t *testing.T, address string, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(address))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

// append appends an uncommitted batch of n records with the given timestamp and values of size bytes.
func (s *testServer) append(partition, n, size int, time int64) {
	s.t.Helper()
	var records []batch.Record
	for i := range n {
		value := fmt.Appendf(nil, "%d/%d", partition, s.logs[partition].EndOffset()+int64(i))
		records = append(records, batch.Record{Timestamp: time, Value: append(value, make([]byte, max(0, size-len(value)))...)})
	}
	s.appendBatch(partition, batch.NewBuilder(metadata.CodecNone), records...)
}

// appendBatch adds records to b and appends the resulting batch.
func (s *testServer) appendBatch(partition int, b *batch.Builder, records ...batch.Record) {
	s.t.Helper()
	for _, r := range records {
		if _, err := b.Append(&r); err != nil {
			s.t.Fatal(err)
		}
	}
	encoded, err := b.AppendTo(nil, batch.NoProducer)
	if err == nil {
		log := s.logs[partition]
		inEpoch := func(*batch.Header, int64) (int32, error) { return log.epoch, nil }
		_, err = s.store.Commit(segstore.Entry{Log: log.Log, Batch: encoded, Admit: inEpoch})
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// commit moves the high watermark to the end of the log.
func (s *testServer) commit(partition int) {
	s.logs[partition].SetHighWatermark(s.logs[partition].EndOffset())
}

func (s *testServer) connect() *kafka.Conn {
	s.t.Helper()
	nc, err := net.Dial("tcp", s.Addr().String())
	if err != nil {
		s.t.Fatal(err)
	}
	conn, err := kafka.Open(await.Context(s.t), nc, 1, s.Addr().String(), kafka.Config{}, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { conn.Close(); <-conn.Done() })
	return conn
}

// request sends a request and returns the response.
func request[R kmsg.Response](t *testing.T, conn *kafka.Conn, req kmsg.Request) R {
	t.Helper()
	resp, err := conn.Do(await.Context(t), req)
	if err != nil {
		t.Fatal(err)
	}
	return resp.(R)
}

// fetchFrom returns a Fetch request for one partition.
func fetchFrom(partition int32, offset int64) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.ReplicaID, req.MaxWaitMillis, req.MinBytes, req.MaxBytes = 12, -1, 0, 1, 50<<20
	t := kmsg.NewFetchRequestTopic()
	t.Topic = testStream
	req.Topics = append(req.Topics, t)
	addPartition(req, partition, offset)
	return req
}

func addPartition(req *kmsg.FetchRequest, partition int32, offset int64) {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = partition, offset, 1<<20
	req.Topics[0].Partitions = append(req.Topics[0].Partitions, p)
}

// describe summarizes each partition in a response as "partition:first-next", using the offsets of its
// batches.
func describe(resp *kmsg.FetchResponse) (all []string) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			switch first, next := offsets(p.RecordBatches); {
			case p.ErrorCode != 0:
				all = append(all, fmt.Sprintf("%d:error %d", p.Partition, p.ErrorCode))
			case p.RecordBatches == nil:
				all = append(all, fmt.Sprintf("%d:null", p.Partition))
			case next == 0:
				all = append(all, fmt.Sprintf("%d:none", p.Partition))
			default:
				all = append(all, fmt.Sprintf("%d:%d-%d", p.Partition, first, next))
			}
		}
	}
	return all
}

func offsets(batches []byte) (first, next int64) {
	for first = -1; len(batches) > 0; {
		_, one, rest, err := batch.Cut(batches)
		if err != nil {
			return -1, -1
		}
		h, err := batch.Verify(one)
		if err != nil {
			return -1, -1
		}
		if first < 0 {
			first = h.BaseOffset
		}
		next, batches = h.NextOffset(), rest
	}
	return first, next
}
