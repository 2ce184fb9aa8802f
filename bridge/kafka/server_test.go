package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/retry"
)

// pipeListener is an in-memory listener for tests that run in a synctest bubble.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newPipeListener() *pipeListener {
	return &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case nc := <-p.conns:
		return nc, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipeListener) Close() error   { p.once.Do(func() { close(p.closed) }); return nil }
func (p *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipes"} }

func (p *pipeListener) dial() net.Conn {
	near, far := net.Pipe()
	p.conns <- far
	return near
}

var (
	noLog       = slog.New(slog.DiscardHandler)
	ampleLimits = ServerConfig{MaxConns: 64, MaxPending: 64, MaxPendingBytes: 4 << 20, Logger: noLog}
)

// serve runs s until the test ends and returns its listener.
func serve(t testing.TB, s *Server) *pipeListener {
	ctx, cancel := context.WithCancel(context.Background())
	ln, done := newPipeListener(), make(chan error)
	go func() { done <- s.Serve(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Serve: %v", err)
		}
	})
	return ln
}

var fetchAndProduce = map[kmsg.Key]VersionRange{kmsg.Fetch: {12, 12}, kmsg.Produce: {9, 9}}

// open connects to the server on ln and negotiates a single request type.
func open(t testing.TB, ln *pipeListener, key kmsg.Key) *Conn {
	c, err := Open(context.Background(), ln.dial(), 7, "server", Config{ClientID: "test"}, map[kmsg.Key]VersionRange{key: fetchAndProduce[key]})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close(); <-c.Done() })
	return c
}

func route(key kmsg.Key, serve Handler) Route {
	return Route{New: key.Request, Versions: fetchAndProduce[key], Serve: serve}
}

// The handler responds in reverse order.
func TestResponsesAreSentInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 20
		var late []func()
		s := NewServer(ampleLimits)
		s.Handle(route(kmsg.Fetch, func(_ context.Context, conn *ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
			if conn.ClientID() != "test" {
				t.Errorf("got client id %q, want test", conn.ClientID())
			}
			resp := kmsg.NewPtrFetchResponse()
			resp.SessionID = req.(*kmsg.FetchRequest).SessionID
			if late = append(late, func() { respond(resp); respond(resp) }); len(late) == n {
				for i := range late {
					late[n-1-i]()
				}
			}
		}))
		c := open(t, serve(t, s), kmsg.Fetch)
		got := make(chan int32, n)
		for i := range int32(n) {
			req := kmsg.NewPtrFetchRequest()
			req.SessionID = i
			if err := c.Start(req, func(r kmsg.Response, err error) {
				if err != nil {
					t.Error(err)
					return
				}
				got <- r.(*kmsg.FetchResponse).SessionID
			}); err != nil {
				t.Fatal(err)
			}
		}
		for i := range int32(n) {
			if id := <-got; id != i {
				t.Errorf("response %d: got the one to request %d", i, id)
			}
		}
	})
}

func TestRequestWithoutResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(ampleLimits)
		s.Handle(route(kmsg.Produce, func(_ context.Context, _ *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) { respond(nil) }))
		nc := serve(t, s).dial()
		defer nc.Close()
		f := kmsg.NewRequestFormatter()
		go func() {
			nc.Write(f.AppendRequest(nil, &kmsg.ProduceRequest{Version: 9}, 1))
			nc.Write(f.AppendRequest(nil, &kmsg.ApiVersionsRequest{}, 2))
		}()
		if id, _ := readResponse(t, nc); id != 2 {
			t.Errorf("got the response to request %d, want 2", id)
		}
	})
}

func readResponse(t *testing.T, nc net.Conn) (correlation int32, body []byte) {
	t.Helper()
	var head [8]byte
	if _, err := io.ReadFull(nc, head[:]); err != nil {
		t.Fatalf("reading a response: %v", err)
	}
	body = make([]byte, binary.BigEndian.Uint32(head[:])-4)
	if _, err := io.ReadFull(nc, body); err != nil {
		t.Fatalf("reading a response: %v", err)
	}
	return int32(binary.BigEndian.Uint32(head[4:])), body
}

// An unsupported version of ApiVersions gets a version 0 response (KIP-511).
func TestServerApiVersions(t *testing.T) {
	for version, want := range map[int16]struct {
		version, code int16
	}{0: {0, 0}, 2: {2, 0}, 3: {3, 0}, 4: {0, 35}, 99: {0, 35}} {
		synctest.Test(t, func(t *testing.T) {
			s := NewServer(ampleLimits)
			s.Handle(route(kmsg.Fetch, func(context.Context, *ServerConn, kmsg.Request, func(kmsg.Response)) {}))
			nc := serve(t, s).dial()
			defer nc.Close()
			go nc.Write(kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.ApiVersionsRequest{Version: version}, 5))
			id, body := readResponse(t, nc)
			resp := &kmsg.ApiVersionsResponse{Version: want.version}
			if err := resp.ReadFrom(body); err != nil {
				t.Fatalf("version %d: %v", version, err)
			}
			type summary struct {
				ID        int32
				ErrorCode int16
				ApiKeys   int
			}
			gotSummary := summary{id, resp.ErrorCode, len(resp.ApiKeys)}
			wantSummary := summary{ID: 5, ErrorCode: want.code, ApiKeys: 2}
			if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
				t.Fatalf("version %d: response (-want +got):\n%s", version, diff)
			}
			if k := resp.ApiKeys[0]; k.ApiKey != 1 || k.MinVersion != 12 || k.MaxVersion != 12 {
				t.Errorf("got %+v, want Fetch version 12", k)
			}
		})
	}
}

// A connection at its limit of pending requests or bytes is not read until a request completes.
func TestServerBackPressure(t *testing.T) {
	for name, cfg := range map[string]ServerConfig{
		"requests": {MaxConns: 1, MaxPending: 2, MaxPendingBytes: 4 << 20, Logger: noLog},
		"bytes":    {MaxConns: 1, MaxPending: 64, MaxPendingBytes: 2 * 100, Logger: noLog},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := NewServer(cfg)
				taken := make(chan func(kmsg.Response), 10)
				s.Handle(route(kmsg.Produce, func(_ context.Context, _ *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) { taken <- respond }))
				c := open(t, serve(t, s), kmsg.Produce)
				var responses atomic.Int32
				go func() {
					for range 4 {
						req := &kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: "s", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: make([]byte, 60)}}}}}
						c.Start(req, func(kmsg.Response, error) { responses.Add(1) })
					}
				}()
				for i := range 4 {
					synctest.Wait()
					if want := min(2, 4-i); len(taken) != want {
						t.Fatalf("after %d responses %d requests are pending, want %d", i, len(taken), want)
					}
					(<-taken)(kmsg.NewPtrProduceResponse())
				}
				if synctest.Wait(); responses.Load() != 4 {
					t.Errorf("got %d responses, want 4", responses.Load())
				}
			})
		})
	}
}

// A connection with a pending request is not idle.
func TestServerClosesIdleConns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const idle = ServerIdleTimeout
		s := NewServer(ampleLimits)
		s.Handle(route(kmsg.Fetch, func(ctx context.Context, conn *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) {
			conn.Go(func() { retry.Sleep(ctx, 3*idle); respond(kmsg.NewPtrFetchResponse()) })
		}))
		ln := serve(t, s)
		nc := ln.dial()
		defer nc.Close()
		start := time.Now()
		f := kmsg.NewRequestFormatter()
		go nc.Write(f.AppendRequest(nil, &kmsg.FetchRequest{Version: 12}, 1))
		if readResponse(t, nc); time.Since(start) != 3*idle {
			t.Errorf("response after %v, want %v", time.Since(start), 3*idle)
		}
		if _, err := nc.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("got %v, want the connection closed", err)
		}
		if d := time.Since(start); d > 5*idle {
			t.Errorf("closed after %v, want at most %v", d, 5*idle)
		}
		partial := ln.dial()
		go partial.Write([]byte{0, 0})
		if _, err := partial.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("got %v, want the connection closed", err)
		}
	})
}

func TestServerClosesConnsAboveMaxConns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := serve(t, NewServer(ServerConfig{MaxConns: 1, MaxPending: 64, MaxPendingBytes: 4 << 20, Logger: noLog}))
		first := ln.dial()
		synctest.Wait()
		second := ln.dial()
		if _, err := second.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("second connection: got %v, want it closed", err)
		}
		first.Close()
		synctest.Wait()
		third := ln.dial()
		defer third.Close()
		go third.Write(kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.ApiVersionsRequest{}, 9))
		if id, _ := readResponse(t, third); id != 9 {
			t.Errorf("got the response to request %d, want 9", id)
		}
	})
}

// Serve waits for handler goroutines before it returns. A late response is ignored.
func TestServeWaitsForHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(ampleLimits)
		var late func(kmsg.Response)
		ended := false
		s.Handle(route(kmsg.Fetch, func(ctx context.Context, conn *ServerConn, _ kmsg.Request, respond func(kmsg.Response)) {
			late = respond
			conn.Go(func() { <-ctx.Done(); time.Sleep(time.Second); ended = true })
		}))
		ctx, cancel := context.WithCancel(context.Background())
		ln, done := newPipeListener(), make(chan error)
		go func() { done <- s.Serve(ctx, ln) }()
		nc := ln.dial()
		go nc.Write(kmsg.NewRequestFormatter().AppendRequest(nil, &kmsg.FetchRequest{Version: 12}, 1))
		synctest.Wait()
		cancel()
		if err := <-done; err != nil || !ended {
			t.Errorf("Serve returned %v, its handler had finished: %t; want nil, true", err, ended)
		}
		late(kmsg.NewPtrFetchResponse())
		if _, err := nc.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("got %v, want the connection closed", err)
		}
	})
}

// Serve retries after temporary Accept errors.
func TestServeReturnsWhenListenerCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := &failingListener{errs: []error{errors.New("too many open files"), errors.New("too many open files"), net.ErrClosed}}
		err := NewServer(ampleLimits).Serve(context.Background(), ln)
		if !errors.Is(err, net.ErrClosed) || len(ln.errs) != 0 {
			t.Errorf("Serve returned %v with %d errors left, want net.ErrClosed, the last one", err, len(ln.errs))
		}
	})
}

// failingListener returns each of errs from Accept in turn.
type failingListener struct{ errs []error }

func (f *failingListener) Accept() (net.Conn, error) {
	err := f.errs[0]
	f.errs = f.errs[1:]
	return nil, err
}
func (f *failingListener) Close() error   { return nil }
func (f *failingListener) Addr() net.Addr { return &net.UnixAddr{Name: "failing"} }

func TestOpenWithoutCommonVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewServer(ampleLimits)
		s.Handle(Route{New: kmsg.Fetch.Request, Versions: VersionRange{4, 11}, Serve: func(context.Context, *ServerConn, kmsg.Request, func(kmsg.Response)) {}})
		ln := serve(t, s)
		_, err := Open(context.Background(), ln.dial(), 7, "server", Config{}, map[kmsg.Key]VersionRange{kmsg.Fetch: {12, 12}})
		if !errors.Is(err, ErrNoCommonVersion) {
			t.Errorf("got %v, want ErrVersions", err)
		}
	})
}
