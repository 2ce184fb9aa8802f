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

	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
)

// Limits of a server.
const (
	ServerIdleTimeout  = 5 * time.Minute  // without a new or pending request, before the connection is closed
	ServerFrameTimeout = 30 * time.Second // an incomplete request has to grow by progress.MinBytes within this time
	ServerWriteTimeout = 30 * time.Second // a client that receives no byte of its responses for so long counts as gone

	// MaxRequestBytes bounds requests whose Route sets no MaxBytes.
	MaxRequestBytes = 64 << 10
	// MaxRequestElements bounds requests whose Route sets no MaxElements.
	MaxRequestElements = 16
)

// ServerConfig has the limits of a [Server]. A connection at MaxPending
// or MaxPendingBytes is not read until a request is answered.
type ServerConfig struct {
	MaxConns        int // further connections are closed at once
	MaxPending      int // unanswered requests of a connection
	MaxPendingBytes int // bytes of the unanswered requests of a connection
	Logger          *slog.Logger

	// Pending, if not nil, limits the memory of the requests of all connections until their responses are written. A
	// connection is not read while there is no room for its request.
	Pending *quota.Pool

	// Opened, if not nil, is called for each connection before its first request. If it returns nil, the connection is
	// closed. Otherwise the function that it returns is called when the connection has ended, with the cause.
	Opened func(conn *ServerConn) (closed func(error))
	// Admit, if not nil, is called for each request before its body is read. size is that of the body. Admit may block until
	// ctx ends, with the connection. If it returns an error, the connection is closed.
	Admit func(ctx context.Context, conn *ServerConn, key kmsg.Key, size int64) error
}

// Handler handles one request. Calls come from the connection's reader, in the
// order of the requests, and must not block: slow work is done in [ServerConn.Go].
// ctx ends with the connection. The handler may keep req and its bytes.
//
// The handler calls respond once, from any goroutine. respond does not block, and does nothing once the
// connection has ended. respond(nil) sends no response, as Produce with acks=0 needs it.
type Handler func(ctx context.Context, conn *ServerConn, req kmsg.Request, respond func(kmsg.Response))

// Route is a request type that a server supports.
type Route struct {
	// New returns an empty request. With a kmsg.Key instead,
	// the linker would add all messages of kmsg to the program.
	New      func() kmsg.Request
	Versions VersionRange
	MaxBytes int // size of a request, MaxRequestBytes if 0
	// MaxElements bounds the array elements and tagged fields of a request together, and so the memory of its decoded
	// form. MaxRequestElements if 0.
	MaxElements int

	// Memory, if not nil, limits the bytes of the route's requests on all connections. A connection is not read while
	// there is no room for its request. When the handler no longer needs the request, it releases
	// [ServerConn.RequestMemory].
	Memory *RequestMemory

	Serve Handler
}

// Server answers Kafka requests. It answers ApiVersions itself, and others through its routes.
type Server struct {
	cfg     ServerConfig
	routes  map[kmsg.Key]Route
	limiter *retry.LogLimiter // of warnings that clients can cause
}

// NewServer returns a server without routes.
func NewServer(cfg ServerConfig) *Server {
	return &Server{cfg: cfg, routes: map[kmsg.Key]Route{}, limiter: retry.NewLogLimiter(cfg.Logger)}
}

// Handle adds a route. It must not be called after Serve. It panics for versions that requestLayouts lacks.
func (s *Server) Handle(r Route) {
	if r.New == nil || r.Serve == nil {
		panic("kafka: route without a request or a handler")
	}
	req := r.New()
	key := kmsg.Key(req.Key())
	if l, ok := requestLayouts[key]; !ok || r.Versions.Min < 0 || r.Versions.Min > r.Versions.Max || r.Versions.Max > l.last {
		panic(fmt.Sprintf("kafka: route for %s with versions %d to %d", key.Name(), r.Versions.Min, r.Versions.Max))
	}
	r.MaxBytes, r.MaxElements = cmp.Or(r.MaxBytes, MaxRequestBytes), cmp.Or(r.MaxElements, MaxRequestElements)
	s.routes[key] = r
}

// Serve accepts connections from ln and answers their requests, until ctx ends or ln fails. It closes ln, and
// returns when all connections and all goroutines of handlers have ended.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	closeListener := sync.OnceFunc(func() { ln.Close() }) // the second call waits until the socket is closed
	defer closeListener()
	context.AfterFunc(ctx, closeListener)
	var conns sync.WaitGroup
	defer conns.Wait()
	defer cancel()
	slots := make(chan struct{}, s.cfg.MaxConns) // one taken by each connection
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

// apiVersions returns the response to an ApiVersions request. For an unsupported version of the request, it
// is a version 0 response with the error code (KIP-511).
func (s *Server) apiVersions(version int16) *kmsg.ApiVersionsResponse {
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.Version = version
	if !apiVersionsRange.has(version) {
		resp.Version, resp.ErrorCode = 0, codeUnsupportedVersion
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
