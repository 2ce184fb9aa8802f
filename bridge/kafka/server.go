package kafka

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
)

// Server limits.
const (
	ServerIdleTimeout  = 5 * time.Minute  // a connection with no new or pending request is closed after this long
	ServerFrameTimeout = 30 * time.Second // a partial request must grow by progress.MinBytes within this time
	ServerWriteTimeout = 30 * time.Second // a client that accepts no response bytes for this long is disconnected

	// MaxRequestBytes is the default for Route.MaxBytes.
	MaxRequestBytes = 64 << 10
	// MaxRequestElements is the default for Route.MaxElements.
	MaxRequestElements = 16
)

// ServerConfig holds the limits and hooks of a [Server]. When a connection reaches MaxPending or
// MaxPendingBytes, the server stops reading from it until a request completes.
type ServerConfig struct {
	MaxConns        int // additional connections are closed immediately
	MaxPending      int // pending requests per connection
	MaxPendingBytes int // total size of the pending requests per connection
	Logger          *slog.Logger

	// Pending, if not nil, limits the memory used by requests on all connections until their responses have
	// been written. The server stops reading from a connection while there is no memory for its next request.
	Pending *quota.Pool

	// OnOpen, if not nil, is called for each connection before its first request. If it returns nil, the
	// connection is closed. Otherwise the returned function is called with the reason once the connection has
	// closed.
	OnOpen func(conn *ServerConn) (closed func(error))
	// Admit, if not nil, is called for each request before its body, of size bytes, is read. It may block
	// until ctx is canceled, which happens when the connection closes. If it returns an error, the connection
	// is closed.
	Admit func(ctx context.Context, conn *ServerConn, key kmsg.Key, size int64) error
}

// Handler handles one request. Handlers are called from the connection's reader goroutine, in request order,
// and must not block. Use [ServerConn.Go] for slow work. ctx is canceled when the connection closes. The
// handler may retain req and its bytes.
//
// The handler must call respond once, from any goroutine. respond never blocks, and is a no-op after the
// connection has closed. respond(nil) sends no response, which is what Produce with acks=0 requires.
type Handler func(ctx context.Context, conn *ServerConn, req kmsg.Request, respond func(kmsg.Response))

// Route describes a request type that a server supports.
type Route struct {
	// New returns an empty request: see [Factory].
	New      func() kmsg.Request
	Versions VersionRange
	MaxBytes int // maximum request size; MaxRequestBytes if 0
	// MaxElements limits the total number of array elements and tagged fields in a request, and therefore its
	// decoded size. It defaults to MaxRequestElements.
	MaxElements int

	// Memory, if not nil, limits the total size of this route's requests across all connections. The server
	// stops reading from a connection while there is no memory for its next request. The handler must release
	// [ServerConn.RequestMemory] once it no longer needs the request.
	Memory *RequestMemory

	Serve Handler
}

// Factory converts a constructor such as kmsg.NewPtrFetchRequest to a Route.New. kmsg.Fetch.Request has the
// right type already, but would link every Kafka message into the binary.
func Factory[R kmsg.Request](newRequest func() R) func() kmsg.Request {
	return func() kmsg.Request { return newRequest() }
}

// Server serves Kafka requests. It handles ApiVersions itself and dispatches everything else to its routes.
type Server struct {
	cfg     ServerConfig
	routes  map[kmsg.Key]Route
	limiter *loglimit.Logger // for warnings that clients can trigger
}

// NewServer returns a server with no routes.
func NewServer(cfg ServerConfig) *Server {
	return &Server{cfg: cfg, routes: map[kmsg.Key]Route{}, limiter: loglimit.New(cfg.Logger)}
}

// Handle registers a route. It must not be called after Serve. It panics if requestLayouts does not cover the
// route's versions.
func (s *Server) Handle(r Route) {
	if r.New == nil || r.Serve == nil {
		panic("kafka: route without a request or a handler")
	}
	req := r.New()
	key := kmsg.Key(req.Key())
	validRange := 0 <= r.Versions.Min && r.Versions.Min <= r.Versions.Max
	if l, ok := requestLayouts[key]; !ok || !validRange || r.Versions.Max > l.last {
		panic(fmt.Sprintf("kafka: route for %s with versions %d to %d", key.Name(), r.Versions.Min, r.Versions.Max))
	}
	r.MaxBytes = cmp.Or(r.MaxBytes, MaxRequestBytes)
	r.MaxElements = cmp.Or(r.MaxElements, MaxRequestElements)
	s.routes[key] = r
}

// Serve accepts connections from ln and serves their requests until ctx is canceled or ln fails. It closes
// ln, and waits for all connections and handler goroutines to finish. It returns nil if ctx was canceled, and
// the listener's error otherwise.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	closeListener := sync.OnceFunc(func() { ln.Close() }) // a second call blocks until the socket is closed
	defer closeListener()
	context.AfterFunc(ctx, closeListener)
	var conns sync.WaitGroup
	defer conns.Wait()
	defer cancel()
	slots := make(chan struct{}, s.cfg.MaxConns) // semaphore with one slot per connection
	accepted := uint64(0)
	warn := func(err error) { s.limiter.Warn("cannot accept a connection", "listener", ln.Addr(), "error", err) }
	for {
		nc, err := retry.Accept(ctx, ln.Accept, warn)
		switch {
		case err != nil && ctx.Err() != nil:
			return nil
		case err != nil:
			return fmt.Errorf("kafka: listener %s: %w", ln.Addr(), err)
		}
		select {
		case slots <- struct{}{}:
			accepted++
			number := accepted
			conns.Go(func() {
				defer func() { <-slots }()
				s.serveConn(ctx, nc, number)
			})
		default:
			s.limiter.Warn("too many connections, closing a new one", "peer", nc.RemoteAddr(), "max", s.cfg.MaxConns)
			nc.Close()
		}
	}
}

// apiVersions returns the response to an ApiVersions request. If the request's version is not supported, it
// returns a version 0 response with an error code (KIP-511).
func (s *Server) apiVersions(version int16) *kmsg.ApiVersionsResponse {
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.Version = version
	if !apiVersionsRange.has(version) {
		resp.Version = 0
		resp.ErrorCode = codeUnsupportedVersion
	}
	offer := func(key kmsg.Key, v VersionRange) {
		resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: int16(key), MinVersion: v.Min, MaxVersion: v.Max})
	}
	offer(kmsg.ApiVersions, apiVersionsRange)
	for key, r := range s.routes {
		offer(key, r.Versions)
	}
	slices.SortFunc(resp.ApiKeys, func(a, b kmsg.ApiVersionsResponseApiKey) int { return cmp.Compare(a.ApiKey, b.ApiKey) })
	return resp
}
