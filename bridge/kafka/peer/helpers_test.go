package peer

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"cistern/gossip/metadata"
	"cistern/gossip/transport/sitekey"
	"cistern/segstore/replica"
)

var quiet = slog.New(slog.DiscardHandler)

// service is a replica.Service whose methods are supplied by the test.
type service struct {
	produce func([]*replica.Append)
	fetch   func(context.Context, *replica.FetchRequest) *replica.FetchResponse
	repair  func(*replica.RepairFetchRequest) *replica.RepairFetchResponse
	read    func(context.Context, *replica.ReadRequest) *replica.ReadResponse
}

func (s *service) Produce(batches []*replica.Append) { s.produce(batches) }
func (s *service) Fetch(ctx context.Context, r *replica.FetchRequest) *replica.FetchResponse {
	return s.fetch(ctx, r)
}

func (s *service) RepairFetch(r *replica.RepairFetchRequest) *replica.RepairFetchResponse {
	return s.repair(r)
}
func (s *service) Read(ctx context.Context, r *replica.ReadRequest) *replica.ReadResponse {
	return s.read(ctx, r)
}

// ackAll acknowledges every batch immediately, using the number in the batch as its offset.
func ackAll(batches []*replica.Append) {
	for _, a := range batches {
		finish(a, int64(number(a)), nil)
	}
}

// number returns the number in a batch that was created by responses.batch.
func number(a *replica.Append) int {
	n := 0
	fmt.Sscan(string(a.Batch), &n)
	return n
}

// background runs f until the test ends or stop is called.
func background(t testing.TB, f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("a background function returned %v", err)
		}
	})
	t.Cleanup(stop)
	return stop
}

// pipes is an in-memory listener. The tests run in synctest bubbles, which can't use real sockets.
type pipes struct {
	address string
	conns   chan net.Conn
	closed  chan struct{}
	once    sync.Once
}

var (
	listening sync.Map // *pipes by address
	addresses atomic.Int64
)

// listen returns a listener with a new address.
func listen() *pipes {
	p := &pipes{address: fmt.Sprint("pipe-", addresses.Add(1)), conns: make(chan net.Conn), closed: make(chan struct{})}
	listening.Store(p.address, p)
	return p
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case nc := <-p.conns:
		return nc, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	p.once.Do(func() { close(p.closed); listening.Delete(p.address) })
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.UnixAddr{Name: p.address} }

// dialPlain connects to pipes.
func dialPlain(_ context.Context, addr, _ string) (net.Conn, error) {
	p, ok := listening.Load(addr)
	if !ok {
		return nil, syscall.ECONNREFUSED
	}
	client, server := net.Pipe()
	select {
	case p.(*pipes).conns <- server:
		return client, nil
	case <-p.(*pipes).closed:
		return nil, syscall.ECONNREFUSED
	}
}

// start serves s without TLS.
func start(t testing.TB, s *Server, id metadata.NodeID) (to metadata.Member, stop func()) {
	ln := listen()
	s.Logger = quiet
	stop = background(t, func(ctx context.Context) error { return s.Serve(ctx, ln) })
	return metadata.Member{ID: id, Name: fmt.Sprintf("gateway-%d", id), Address: ln.address, Incarnation: 1}, stop
}

// dialer is the type of Config.Dial.
type dialer func(ctx context.Context, addr, protocol string) (net.Conn, error)

// startTLS serves s as the gateway "remote", with the same TLS setup as a site port. It returns the dialer
// for the gateway "local".
func startTLS(t testing.TB, s replica.Service) (local dialer, remote metadata.Member) {
	return serveTLS(t, &Server{Service: s, Logger: quiet})
}

func serveTLS(t testing.TB, s *Server) (local dialer, remote metadata.Member) {
	key, err := sitekey.Generate()
	if err != nil {
		t.Fatal(err)
	}
	config := func(name string) *tls.Config {
		c, err := key.TLS(name)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	ln, client := listen(), config("local")
	server := tls.NewListener(ln, config("remote"))
	background(t, func(ctx context.Context) error { return s.Serve(ctx, server) })
	local = func(ctx context.Context, addr, protocol string) (net.Conn, error) {
		nc, err := dialPlain(ctx, addr, protocol)
		if err != nil {
			return nil, err
		}
		secured := tls.Client(nc, client)
		return secured, secured.HandshakeContext(ctx)
	}
	return local, metadata.Member{ID: 2, Name: "remote", Address: ln.address, Incarnation: 5}
}

// startPeers returns a running Peers. Any field of cfg may be zero.
func startPeers(t testing.TB, cfg Config) *Peers {
	if cfg.Dial == nil {
		cfg.Dial = dialPlain
	}
	cfg.Name, cfg.Logger = "local", quiet
	p := New(cfg)
	background(t, p.Run)
	return p
}

// collector collects completed batches. It fails the test if one completes twice.
type collector struct {
	t     testing.TB
	mu    sync.Mutex
	count map[*replica.Append]int
	all   chan *replica.Append
}

func newCollector(t testing.TB) *collector {
	return &collector{t: t, count: map[*replica.Append]int{}, all: make(chan *replica.Append, 100_000)}
}

// batch returns a batch that contains n and is collected when it completes.
func (c *collector) batch(stream string, partition int32, acks metadata.Acks, n int) *replica.Append {
	return &replica.Append{
		Partition: metadata.PartitionID{Stream: stream, Partition: partition},
		Batch:     fmt.Appendf(nil, "%d ", n),
		Acks:      acks,
		Done: func(a *replica.Append) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.count[a]++
			if c.count[a] > 1 {
				c.t.Errorf("batch %s of %v completed %d times", a.Batch, a.Partition, c.count[a])
			}
			c.all <- a
		},
	}
}

// produceOne sends a batch that contains n, and returns it once it has completed.
func produceOne(t testing.TB, p *Peers, to metadata.Member, n int) *replica.Append {
	o := &collector{t: t, count: map[*replica.Append]int{}, all: make(chan *replica.Append, 2)}
	p.Produce(to, []*replica.Append{o.batch("s", 0, metadata.AcksAll, n)})
	return <-o.all
}

// next waits for n batches to complete.
func (c *collector) next(n int) (got []*replica.Append) {
	for range n {
		got = append(got, <-c.all)
	}
	return got
}
