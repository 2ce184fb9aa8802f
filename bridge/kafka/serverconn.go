package kafka

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/netutil/progress"
	"cistern/gossip/base/quota"
)

// apiVersionsRange is the range of supported ApiVersions versions.
var apiVersionsRange = VersionRange{0, 3}

const (
	codeUnsupportedVersion = 35

	// headerLen is the length of the fixed part of a request: size, key, version and correlation ID.
	headerLen = 4 + 2 + 2 + 4
	// readBufferBytes is the size of a connection's read buffer. The remainder of a larger request bypasses
	// the buffer.
	readBufferBytes = 4 << 10
	// initialBodyBytes is the most memory that is allocated for a request before its bytes arrive.
	initialBodyBytes = 1 << 20
	// maxClientID is the length to which client IDs are truncated.
	maxClientID = 255
	// pendingOverhead is the memory charged for a pending request in addition to its encoded and decoded
	// forms.
	pendingOverhead = 2 << 10
	// elementBytes is the memory charged for one element of a decoded request and its counterpart in the
	// response.
	elementBytes = 128
	// maxApiVersionsBytes limits the size of an ApiVersions request.
	maxApiVersionsBytes = 1 << 10
)

// ServerConn is a client's connection to a [Server]. It is served by a reader and a writer goroutine:
//
//	client ──▶ reader ──▶ check, decode ──▶ handler ──▶ respond, in any order
//	             └──▶ responseQueue, in the order of the requests ◀──┘
//	client ◀──────────── writer: all responses that are ready, in one write
type ServerConn struct {
	// State holds per-connection state for the handlers. It may be used only during a Handler call.
	State any

	// Principal is charged for the memory of subsequent requests. Only ServerConfig.Admit may set it.
	Principal quota.Principal

	// Raw, if not nil, handles incoming messages instead of the routes. These messages and their responses
	// have a length prefix but no request header. Clients authenticate this way after version 0 of
	// SaslHandshake. Raw may be set only during a call to a Handler or to Raw itself. It may block, and if it
	// returns an error the connection is closed.
	Raw func(ctx context.Context, message []byte) (response []byte, err error)

	server   *Server
	number   uint64 // position in accept order, starting at 1
	openedAt time.Time
	nc       net.Conn
	in       *bufio.Reader
	log      *slog.Logger
	ctx      context.Context
	cancel   context.CancelFunc
	work     sync.WaitGroup // the writer and handler goroutines
	clientID string         // client ID of the latest request; used only by the reader
	memory   *quota.Lease   // the latest request's lease on Route.Memory; used only by the reader
	size     int            // size of the request being served

	responses responseQueue
}

// NetConn returns the underlying connection, for access to its addresses and certificates. Callers must not
// read from it, write to it or set its deadlines.
func (c *ServerConn) NetConn() net.Conn { return c.nc }

// Number returns the connection's sequence number. Connections that were accepted earlier have lower numbers.
func (c *ServerConn) Number() uint64 { return c.number }

// OpenedAt returns when the connection was accepted.
func (c *ServerConn) OpenedAt() time.Time { return c.openedAt }

// Close closes the connection. Pending requests get no response.
func (c *ServerConn) Close() { c.cancel() }

// ClientID returns the client ID from the latest request. It may be called only during a Handler call, or
// from the function returned by [ServerConfig.OnOpen].
func (c *ServerConn) ClientID() string { return c.clientID }

// RequestMemory returns the current request's lease on Route.Memory. It may be called only during a Handler
// call.
func (c *ServerConn) RequestMemory() *quota.Lease { return c.memory }

// RequestBytes returns the size of the current request. It must be called before the handler returns.
func (c *ServerConn) RequestBytes() int { return c.size }

// Go runs f in a goroutine that Serve waits for. It may be called only during a Handler call.
func (c *ServerConn) Go(f func()) { c.work.Go(f) }

func (s *Server) serveConn(ctx context.Context, nc net.Conn, number uint64) {
	ctx, cancel := context.WithCancel(ctx)
	c := &ServerConn{server: s, number: number, openedAt: time.Now(), nc: nc, in: bufio.NewReaderSize(nc, readBufferBytes), ctx: ctx, cancel: cancel}
	c.log = s.cfg.Logger.With("peer", nc.RemoteAddr())
	c.responses.init(s.cfg.MaxPending, s.cfg.MaxPendingBytes)
	stop := context.AfterFunc(ctx, func() { c.responses.close(); nc.Close() })
	closed := func(error) {}
	if s.cfg.OnOpen != nil {
		closed = s.cfg.OnOpen(c)
		if closed == nil {
			cancel()
			nc.Close()
			return
		}
	}
	c.work.Go(c.write)
	err := c.read()
	cancel()
	c.work.Wait()
	stop()
	c.responses.close() // stop may have prevented the AfterFunc from running
	nc.Close()
	closed(err)
	switch {
	case errors.Is(err, ErrProtocol):
		s.limiter.Warn("connection closed: bad request", "peer", nc.RemoteAddr(), "client", c.clientID, "error", err)
	case err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed):
		c.log.Debug("connection closed", "client", c.clientID, "error", err)
	}
}

// read reads requests and calls their handlers until the connection closes.
func (c *ServerConn) read() error {
	for {
		if c.Raw != nil {
			if err := c.serveRaw(); err != nil {
				return err
			}
			continue
		}
		head, err := c.peekHeader()
		if err != nil {
			return err
		}
		size := int64(binary.BigEndian.Uint32(head)) - (headerLen - 4)
		r := requestHeader{
			key:         kmsg.Key(int16(binary.BigEndian.Uint16(head[4:]))),
			version:     int16(binary.BigEndian.Uint16(head[6:])),
			correlation: int32(binary.BigEndian.Uint32(head[8:])),
		}
		route, err := c.server.route(r, size)
		if err != nil {
			c.peekClient()
			return err
		}
		if admit := c.server.cfg.Admit; admit != nil {
			if err := admit(c.ctx, c, r.key, size); err != nil {
				return err
			}
		}
		_, _ = c.in.Discard(headerLen) // can't fail, because the bytes are buffered
		var ok bool
		if r.number, ok = c.responses.push(r.correlation, int(size)); !ok {
			return net.ErrClosed
		}
		if r.pending, ok = c.acquirePending(route, r.number, size); !ok {
			return net.ErrClosed
		}
		if err := c.readRequest(route, r, size); err != nil {
			return err
		}
	}
}

// acquirePending waits for memory in ServerConfig.Pending and hands the lease to the responseQueue, which
// releases it. ok is false if the connection has closed.
func (c *ServerConn) acquirePending(route Route, number uint64, size int64) (lease *quota.Lease, ok bool) {
	pool := c.server.cfg.Pending
	if pool == nil {
		return nil, true
	}
	need := pendingOverhead + 2*size
	if route.Memory != nil {
		need = 0 // nothing is charged until there is a response
	}
	lease, err := pool.Acquire(c.ctx, c.Principal, need, c.Close)
	return lease, err == nil && c.responses.hold(number, lease)
}

// readRequest reads the rest of a request and calls its handler. If it returns an error, the handler was not
// called.
func (c *ServerConn) readRequest(route Route, r requestHeader, size int64) (err error) {
	c.memory = nil
	if route.Memory != nil {
		if c.memory, err = route.Memory.acquire(c, size); err != nil {
			return net.ErrClosed
		}
	}
	body, err := c.readBody(int(size), c.memory)
	if c.memory != nil {
		c.memory.Keep() // from here on, closing the connection would not free this memory
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.server.limiter.Warn("connection closed: client stalled in the middle of a request", "peer", c.nc.RemoteAddr(), "client", c.clientID)
	}
	if err == nil {
		if err = c.serve(route, r, body); err != nil && !errors.Is(err, net.ErrClosed) {
			err = fmt.Errorf("%w: %s version %d: %w", ErrProtocol, r.key.Name(), r.version, err)
		}
	}
	if err != nil {
		c.memory.Release()
	}
	return err
}

// maxRawBytes limits the size of a message passed to Raw.
const maxRawBytes = 4 << 10

// serveRaw reads one message, passes it to Raw and writes the response. It assumes that no request is
// pending, since that request's response would have to go first.
func (c *ServerConn) serveRaw() error {
	c.nc.SetReadDeadline(time.Now().Add(ServerFrameTimeout))
	size := make([]byte, 4)
	if _, err := io.ReadFull(c.in, size); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(size)
	if n > maxRawBytes {
		return fmt.Errorf("%w: a SASL message of %d bytes, at most %d are accepted", ErrProtocol, n, maxRawBytes)
	}
	message, err := c.readBody(int(n), nil)
	if err != nil {
		return err
	}
	response, err := c.Raw(c.ctx, message)
	if err != nil {
		return err
	}
	_, err = progress.Write(c.nc, append(binary.BigEndian.AppendUint32(nil, uint32(len(response))), response...), ServerWriteTimeout)
	return err
}

type requestHeader struct {
	key         kmsg.Key
	version     int16
	correlation int32
	number      uint64       // entry number in the responseQueue
	pending     *quota.Lease // lease on ServerConfig.Pending, or nil if that is not set
}

// peekHeader waits for the fixed part of the next request and returns it without consuming it. ServerIdleTimeout
// counts from the last response, because a client in a long poll sends nothing until then.
func (c *ServerConn) peekHeader() ([]byte, error) {
	for {
		c.nc.SetReadDeadline(time.Now().Add(ServerIdleTimeout))
		head, err := c.in.Peek(headerLen)
		switch {
		case err == nil:
			return head, nil
		case errors.Is(err, os.ErrDeadlineExceeded) && len(head) == 0 && !c.responses.isIdle(ServerIdleTimeout):
		default:
			return nil, err
		}
	}
}

// readBody reads the rest of a request into a new buffer, because the decoded records will refer to it. For a
// large request, the buffer grows as the bytes arrive. The lease may be nil.
func (c *ServerConn) readBody(size int, lease *quota.Lease) ([]byte, error) {
	if size > c.in.Buffered() {
		c.nc.SetReadDeadline(time.Now().Add(ServerFrameTimeout))
	}
	var body []byte
	for {
		part := min(size-len(body), max(len(body), initialBodyBytes))
		body = slices.Grow(body, part)[:len(body)+part]
		if _, err := io.ReadFull(&progressReader{conn: c, lease: lease}, body[len(body)-part:]); err != nil || len(body) == size {
			return body, err
		}
	}
}

// progressReader reads from a connection and tracks a request's progress. It extends the read deadline after every
// progress.MinBytes, and touches the memory lease after every minProgressBytes.
type progressReader struct {
	conn  *ServerConn
	lease *quota.Lease // may be nil
	bytes int          // total read so far
}

func (r *progressReader) Read(b []byte) (int, error) {
	n, err := r.conn.in.Read(b)
	r.bytes += n
	if r.bytes%progress.MinBytes < n {
		r.conn.nc.SetReadDeadline(time.Now().Add(ServerFrameTimeout))
	}
	if r.lease != nil && r.bytes%minProgressBytes < n {
		r.lease.Touch()
	}
	return n, err
}

// UnsupportedError is the error that closes a connection when there is no route for a request's type or
// version. It wraps [ErrProtocol].
type UnsupportedError struct {
	Key       kmsg.Key
	Version   int16
	Supported *VersionRange // nil if no version is supported
}

func (e *UnsupportedError) Error() string {
	if e.Supported == nil {
		return fmt.Sprintf("request type %d (%s) is not supported", e.Key, e.Key.Name())
	}
	return fmt.Sprintf("%s version %d, supported versions are %d to %d", e.Key.Name(), e.Version, e.Supported.Min, e.Supported.Max)
}

func (e *UnsupportedError) Unwrap() error { return ErrProtocol }

// peekClient sets the client ID from a request that won't be read, provided that enough of it is already
// buffered.
func (c *ServerConn) peekClient() {
	b, _ := c.in.Peek(c.in.Buffered())
	s := scanner{b: b[headerLen:]}
	if id := s.skipHeader(); s.err == nil {
		c.setClient(id)
	}
}

// route returns the route for a request. It fails if the request's type, version or size is not accepted.
func (s *Server) route(r requestHeader, size int64) (Route, error) {
	route, ok := s.routes[r.key]
	switch {
	case r.key == kmsg.ApiVersions:
		route = Route{Versions: allVersions, MaxBytes: maxApiVersionsBytes}
	case !ok:
		return Route{}, &UnsupportedError{Key: r.key, Version: r.version}
	}
	if !route.Versions.has(r.version) {
		return Route{}, &UnsupportedError{r.key, r.version, &route.Versions}
	}
	if size < 0 || size > int64(route.MaxBytes) {
		return Route{}, fmt.Errorf("%w: %s of %d bytes, at most %d are accepted", ErrProtocol, r.key.Name(), size, route.MaxBytes)
	}
	return route, nil
}

// serve checks and decodes a request, and calls its handler.
func (c *ServerConn) serve(route Route, r requestHeader, body []byte) error {
	c.size = len(body)
	if r.key == kmsg.ApiVersions {
		// There is no need to decode the body: it doesn't affect the response, and its version may be
		// unsupported.
		resp := c.server.apiVersions(r.version)
		c.responses.respond(r.number, resp.Version, resp)
		return nil
	}
	req := route.New()
	req.SetVersion(r.version)
	s := scanner{b: body, flexible: req.IsFlexible(), maxElements: MaxRequestElements}
	c.setClient(s.skipHeader())
	if s.err != nil {
		return s.err
	}
	elements, err := CheckRequest(req, s.b, route.MaxElements)
	if err != nil {
		return err
	}
	if decoded := int64(elements) * elementBytes; r.pending != nil && decoded > 2*int64(len(body)) {
		c.server.resize(r.pending, decoded)
		if c.ctx.Err() != nil { // resize evicted this connection
			return net.ErrClosed
		}
	}
	if err := req.ReadFrom(s.b); err != nil {
		return err
	}
	route.Serve(c.ctx, c, req, func(resp kmsg.Response) {
		c.responses.respond(r.number, r.version, c.server.encode(resp, r.version, r.pending))
	})
	return nil
}

// setClient sets the client ID. It allocates only if the ID has changed.
func (c *ServerConn) setClient(id []byte) {
	id = id[:min(len(id), maxClientID)]
	if string(id) != c.clientID {
		c.clientID = string(id)
	}
}
