package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/await"
	"cistern/gossip/controller/standalone"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
	"cistern/segstore/vfs/vfstest"
)

const produceStream = "orders"

// produceGateway is a standalone gateway with one stream of two partitions.
type produceGateway struct {
	*Server
	store *segstore.Store
}

// newProduceGateway starts a gateway. If leader is not nil, batches go to it instead of the store.
func newProduceGateway(t *testing.T, leader Leader) *produceGateway {
	store, err := segstore.Open(segstore.Config{Dir: "store", FS: vfstest.NewPowerCut(), MaxBytes: 64 << 20})
	if err != nil {
		t.Fatal(err)
	}
	c := metadata.DefaultStreamConfig(produceStream)
	c.Partitions = 2
	if err := store.PutStream(c); err != nil {
		t.Fatal(err)
	}
	image := standalone.New(standalone.Config{Streams: store.Streams(), Epoch: func(metadata.PartitionID) int32 { return 0 }}).Image()
	if leader == nil {
		replicas := replica.NewManager(replica.Config{Store: store, Standalone: true})
		await.NoError(t, errors.Join(replicas.Registered(standalone.Node, standalone.Incarnation), replicas.Apply(image)))
		leader = replicas
	}
	g := &produceGateway{store: store, Server: New(Config{
		Listener: Listener{Address: "127.0.0.1:0"}, Image: func() *metadata.Image { return image }, Self: func() metadata.NodeID { return standalone.Node },
		Leader: leader, Logger: slog.New(slog.DiscardHandler),
	})}
	t.Cleanup(func() { store.Close() })
	run(t, g.Server)
	return g
}

func (g *produceGateway) client(t *testing.T, options ...kgo.Opt) *kgo.Client {
	return newKafkaClient(t, g.Addr().String(), append([]kgo.Opt{
		kgo.DefaultProduceTopic(produceStream), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.RetryBackoffFn(func(int) time.Duration { return time.Millisecond }), kgo.MetadataMinAge(10 * time.Millisecond),
	}, options...)...)
}

// values returns the values of all records in a partition.
func (g *produceGateway) values(t *testing.T, partition int32) (values []string) {
	log := g.store.Log(metadata.PartitionID{Stream: produceStream, Partition: partition})
	for at := log.StartOffset(); at < log.EndOffset(); {
		batches, err := log.Read(at, nil, 1<<20)
		for len(batches) > 0 && err == nil {
			var one []byte
			if _, one, batches, err = batch.Cut(batches); err != nil {
				break
			}
			for r, err := range batch.Records(one, batch.MaxBuilderBytes) {
				if err != nil {
					t.Fatal(err)
				}
				values, at = append(values, string(r.Value)), r.Offset+1
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return values
}

// cutConn closes itself after a given number of bytes have been read and written.
type cutConn struct {
	net.Conn
	left atomic.Int64
}

func (c *cutConn) count(n int, err error) (int, error) {
	if c.left.Add(-int64(n)) < 0 {
		c.Close()
	}
	return n, err
}

func (c *cutConn) Read(b []byte) (int, error) { return c.count(c.Conn.Read(b)) }

// Write sends only a prefix of b if the cut falls within it.
func (c *cutConn) Write(b []byte) (int, error) {
	if left := c.left.Load(); left < int64(len(b)) {
		n, _ := c.Conn.Write(b[:max(0, left)])
		c.Close()
		return n, net.ErrClosed
	}
	return c.count(c.Conn.Write(b))
}

// An idempotent producer's connections are cut at random points. With every codec, each record ends up in the
// log exactly once and in order.
func TestCutConnections(t *testing.T) {
	t.Parallel()
	const records, cuts = 3000, 40
	for i, codec := range []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()} {
		t.Run(metadata.Codec(i).String(), func(t *testing.T) {
			t.Parallel()
			g := newProduceGateway(t, nil)
			var mu sync.Mutex
			rng, dials := rand.New(rand.NewPCG(uint64(i), 0)), 0
			client := g.client(t, kgo.ProducerBatchCompression(codec), kgo.ProducerBatchMaxBytes(600), kgo.ProducerLinger(0),
				kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
					nc, err := new(net.Dialer).DialContext(ctx, network, address)
					if err != nil {
						return nil, err
					}
					mu.Lock()
					defer mu.Unlock()
					dials++
					c := &cutConn{Conn: nc}
					c.left.Store(math.MaxInt64)
					if dials < cuts { // on a slow host, the client may use up a whole connection on its first unacknowledged batch
						c.left.Store(500 + rng.Int64N(5000))
					}
					return c, nil
				}))
			for n := range records {
				r := &kgo.Record{Partition: int32(n % 2), Value: fmt.Appendf(nil, "%s %d", strings.Repeat("x", n%100), n)}
				client.Produce(t.Context(), r, func(_ *kgo.Record, err error) {
					if err != nil {
						t.Errorf("record %d: %v", n, err)
					}
				})
			}
			if err := client.Flush(await.Context(t)); err != nil {
				t.Fatal(err)
			}
			for p := range int32(2) {
				values := g.values(t, p)
				for n, value := range values {
					if want := fmt.Sprintf(" %d", 2*n+int(p)); !strings.HasSuffix(value, want) {
						t.Fatalf("partition %d, offset %d: %q, want the suffix%s", p, n, value, want)
					}
				}
				if len(values) != records/2 {
					t.Errorf("partition %d has %d records, want %d", p, len(values), records/2)
				}
			}
			if dials < cuts/4 {
				t.Errorf("%d connections, want at least %d", dials, cuts/4)
			}
		})
	}
}

// fakeLeader completes each batch with err. If err is errNoResponse, it never completes them.
type fakeLeader struct {
	err  error
	acks chan metadata.Acks
}

var errNoResponse = errors.New("no response")

func (l *fakeLeader) Deliver(batches []*replica.Append) {
	for _, a := range batches {
		l.acks <- a.Acks
		if l.err != errNoResponse {
			a.BaseOffset, a.Err = 7, l.err
			a.Done(a)
		}
	}
}

// request sends a request on a new connection and returns the response, or nil if the connection is closed
// instead.
func (g *produceGateway) request(t *testing.T, req kmsg.Request) kmsg.Response {
	t.Helper()
	r := dialRaw(t, g.Addr().String())
	r.send(req)
	body := r.frame()
	if body == nil {
		return nil
	}
	body = body[4:] // skip the correlation ID
	if req.IsFlexible() {
		body = body[1:] // no tags
	}
	resp := req.ResponseKind()
	if err := resp.ReadFrom(body); err != nil {
		t.Fatal(err)
	}
	return resp
}

func TestProduceResponses(t *testing.T) {
	t.Parallel()
	transaction := "t"
	for _, c := range []struct {
		name    string
		leader  error
		version int16
		acks    int16
		change  func(*kmsg.ProduceRequest)
		sent    metadata.Acks // acks sent to the leader; 5 if nothing is sent
		want    *kerr.Error
	}{
		{"acks=all", nil, 9, -1, nil, metadata.AcksAll, nil},
		{"acks=1", nil, 9, 1, nil, metadata.AcksLeader, nil},
		{"oldest version", nil, 3, -1, nil, metadata.AcksAll, nil},
		{"old record format", nil, 2, -1, nil, 5, kerr.UnsupportedForMessageFormat},
		{"invalid acks", nil, 9, 2, nil, 5, kerr.InvalidRequiredAcks},
		{"transaction", nil, 9, -1, func(r *kmsg.ProduceRequest) { r.TransactionID = &transaction }, 5, kerr.TransactionalIDAuthorizationFailed},
		{"unknown stream", nil, 9, -1, func(r *kmsg.ProduceRequest) { r.Topics[0].Topic = "x" }, 5, kerr.UnknownTopicOrPartition},
		{"unknown partition", nil, 9, -1, func(r *kmsg.ProduceRequest) { r.Topics[0].Partitions[0].Partition = 2 }, 5, kerr.UnknownTopicOrPartition},
		{"table", nil, 9, -1, func(r *kmsg.ProduceRequest) { r.Topics[0].Topic = metadata.TablePrefix + "users" }, 5, kerr.InvalidTopicException},
		{"commands stream", nil, 9, -1, func(r *kmsg.ProduceRequest) { r.Topics[0].Topic = metadata.CommandsStream }, 5, kerr.InvalidTopicException},
		{"receipts", nil, 9, -1, func(r *kmsg.ProduceRequest) { r.Topics[0].Topic = metadata.ReceiptsStream }, 5, kerr.InvalidTopicException},
		{"too large", nil, 9, -1, func(r *kmsg.ProduceRequest) {
			r.Topics[0].Partitions[0].Records = makeLarge(t)
		}, 5, kerr.MessageTooLarge},
		{"kept messages", nil, 9, -1, func(r *kmsg.ProduceRequest) { r.Topics[0].Topic = metadata.KeptMessagesStream }, 5, kerr.InvalidTopicException},
		{"dead letters", nil, 9, -1, func(r *kmsg.ProduceRequest) { r.Topics[0].Topic = metadata.DeadLettersStream }, 5, kerr.InvalidTopicException},
		{"full", replica.ErrFull, 9, -1, nil, metadata.AcksAll, kerr.KafkaStorageError},
		{"too few replicas", replica.ErrNotEnoughReplicas, 9, -1, nil, metadata.AcksAll, kerr.NotEnoughReplicas},
		{"timeout", errNoResponse, 9, -1, nil, metadata.AcksAll, kerr.RequestTimedOut},
	} {
		leader := &fakeLeader{c.leader, make(chan metadata.Acks, 1)}
		g := newProduceGateway(t, leader)
		req := kmsg.NewPtrProduceRequest()
		req.Version, req.Acks, req.TimeoutMillis = c.version, c.acks, 10
		req.Topics = []kmsg.ProduceRequestTopic{{Topic: produceStream, Partitions: []kmsg.ProduceRequestTopicPartition{
			{Records: makeBatch(t, metadata.CodecNone, batch.NoProducer, newRecord("k", "v"))}}}}
		if c.change != nil {
			c.change(req)
		}
		resp := g.request(t, req).(*kmsg.ProduceResponse)
		p := resp.Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(p.ErrorCode); (c.want == nil && (err != nil || p.BaseOffset != 7)) || (c.want != nil && (err != c.want || p.BaseOffset != -1)) {
			t.Errorf("%s: offset %d, error %v, want %v", c.name, p.BaseOffset, err, c.want)
		}
		if hasText := p.ErrorMessage != nil; c.version >= 8 && c.want != nil && c.leader != errNoResponse && !hasText {
			t.Errorf("%s: the response has no message", c.name)
		}
		sent := metadata.Acks(5)
		select {
		case sent = <-leader.acks:
		default:
		}
		if sent != c.sent {
			t.Errorf("%s: sent with acks %d, want %d", c.name, sent, c.sent)
		}
	}
}

// A request with acks=0 gets no response. On error, the connection is closed.
func TestProduceWithoutAcks(t *testing.T) {
	t.Parallel()
	g := newProduceGateway(t, nil)
	client := g.client(t, kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite())
	for n := range 10 {
		if err := client.ProduceSync(t.Context(), &kgo.Record{Value: fmt.Append(nil, n)}).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	await.True(t, func() bool { return len(g.values(t, 0)) == 10 }, "10 records")
	req := kmsg.NewPtrProduceRequest()
	req.Version = 9
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: "unknown", Partitions: make([]kmsg.ProduceRequestTopicPartition, 1)}}
	if resp := g.request(t, req); resp != nil {
		t.Errorf("got the response %+v, want a closed connection", resp)
	}
}

func TestInitProducerID(t *testing.T) {
	t.Parallel()
	g, transaction := newProduceGateway(t, nil), "t"
	req := kmsg.NewPtrInitProducerIDRequest()
	req.Version = 4
	resp := g.request(t, req).(*kmsg.InitProducerIDResponse)
	if resp.ErrorCode != 0 || !replica.IsClientID(resp.ProducerID) || resp.ProducerEpoch != 0 {
		t.Errorf("got %+v, want a client producer ID and epoch 0", resp)
	}
	req.TransactionalID = &transaction
	if resp := g.request(t, req).(*kmsg.InitProducerIDResponse); resp.ErrorCode != kerr.TransactionalIDAuthorizationFailed.Code {
		t.Errorf("for a transaction: %v, want TRANSACTIONAL_ID_AUTHORIZATION_FAILED", kerr.ErrorForCode(resp.ErrorCode))
	}
	find := kmsg.NewPtrFindCoordinatorRequest()
	find.Version, find.CoordinatorType = 3, 1
	if resp := g.request(t, find).(*kmsg.FindCoordinatorResponse); resp.ErrorCode != kerr.ClusterAuthorizationFailed.Code {
		t.Errorf("transaction coordinator: %v, want CLUSTER_AUTHORIZATION_FAILED", kerr.ErrorForCode(resp.ErrorCode))
	}
}
