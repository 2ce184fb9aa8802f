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

// apiVersionsRange has the supported versions of the ApiVersions request.
var apiVersionsRange = VersionRange{0, 3}

const (
	codeUnsupportedVersion = 35

	// headLen is the length of the fixed part of a request: size, key, version, correlation id.
	headLen = 4 + 2 + 2 + 4
	// readBufferBytes is the size of a connection's read buffer. The rest of a larger request is read without it.
	readBufferBytes = 4 << 10
	// bodyBytesFirst is the memory that a request gets before its bytes arrive.
	bodyBytesFirst = 1 << 20
	// maxClientID bounds the client id. The rest of a longer one is cut off.
	maxClientID = 255
	// pendingOverhead is the memory of a pending request besides its bytes and its decoded form.
	pendingOverhead = 2 << 10
	// elementBytes is the memory of an element of a decoded request, with its element in the response.
	elementBytes = 128
	// maxApiVersionsBytes bounds an ApiVersions request.
	maxApiVersionsBytes = 1 << 10
)

// ServerConn is a client's connection to a [Server]. It has a reader and a writer:
//
//	client ──▶ reader ──▶ check, decode ──▶ handler ──▶ respond, in any order
//	             └──▶ responseQueue, in the order of the requests ◀──┘
//	client ◀──────────── writer: all responses that are ready, in one write
type ServerConn struct {
	// State is the handlers' state of this connection. Only a Handler may use it, before it returns.
	State any

	// Holder is charged for the memory of the next requests. Only ServerConfig.Admit may set it.
	Holder quota.Principal

	// Raw, if not nil, answers the next messages in place of requests. Before each message and answer is only its size. After
	// SaslHandshake version 0, clients log in with such messages. Only a Handler and Raw may set it, before they return. Raw
	// may block. An error closes the connection.
	Raw func(ctx context.Context, message []byte) (response []byte, err error)

	server *Server
	number uint64 // in the order of Accept, from 1
	nc     net.Conn
	in     *bufio.Reader
	log    *slog.Logger
	ctx    context.Context
	end    context.CancelFunc
	work   sync.WaitGroup // the writer, and goroutines of handlers
	client string         // client id of the last request; used only by the reader
	memory *quota.Lease   // of the last request, in Route.Memory; used only by the reader
	size   int            // of the request that is being served

	responses responseQueue
}

// NetConn returns the network connection, for its addresses and
// certificates. Callers must not read, write or set deadlines.
func (c *ServerConn) NetConn() net.Conn { return c.nc }

// Number returns the connection's number. Of two connections,
// the server accepted the one with the lower number first.
func (c *ServerConn) Number() uint64 { return c.number }

// End closes the connection. Pending requests get no response.
func (c *ServerConn) End() { c.end() }

// ClientID returns the client id in the last request. Only a Handler may call it, before it returns, and the function that
// ServerConfig.Opened returns.
func (c *ServerConn) ClientID() string { return c.client }

// RequestMemory returns the request's part of Route.Memory. Only a Handler may call it, before it returns.
func (c *ServerConn) RequestMemory() *quota.Lease { return c.memory }

// RequestBytes returns the size of the request. Call it before the handler returns.
func (c *ServerConn) RequestBytes() int { return c.size }

// Go runs f in a goroutine that Serve waits for. Only a Handler may call it, before it returns.
func (c *ServerConn) Go(f func()) { c.work.Go(f) }

func (s *Server) serveConn(ctx context.Context, nc net.Conn, number uint64) {
	ctx, cancel := context.WithCancel(ctx)
	c := &ServerConn{server: s, number: number, nc: nc, in: bufio.NewReaderSize(nc, readBufferBytes), ctx: ctx, end: cancel}
	c.log = s.cfg.Logger.With("peer", nc.RemoteAddr())
	c.responses.init(s.cfg.MaxPending, s.cfg.MaxPendingBytes)
	stop := context.AfterFunc(ctx, func() { c.responses.close(); nc.Close() })
	closed := func(error) {}
	if s.cfg.Opened != nil {
		closed = s.cfg.Opened(c)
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
	c.responses.close() // stop may have kept the function from running
	nc.Close()
	closed(err)
	switch {
	case errors.Is(err, ErrProtocol):
		s.limiter.Warn("connection closed: bad request", "peer", nc.RemoteAddr(), "client", c.client, "error", err)
	case err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed):
		c.log.Debug("connection ended", "client", c.client, "error", err)
	}
}

// read reads requests and calls their handlers, until the connection ends.
func (c *ServerConn) read() error {
	for {
		if c.Raw != nil {
			if err := c.respondRaw(); err != nil {
				return err
			}
			continue
		}
		head, err := c.head()
		if err != nil {
			return err
		}
		size := int64(binary.BigEndian.Uint32(head)) - (headLen - 4)
		r := requestHead{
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
		c.in.Discard(headLen) // can't fail: the buffer has these bytes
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

// acquirePending waits for room in ServerConfig.Pending. The responseQueue releases it. ok is false if the connection has ended.
func (c *ServerConn) acquirePending(route Route, number uint64, size int64) (use *quota.Lease, ok bool) {
	pool := c.server.cfg.Pending
	if pool == nil {
		return nil, true
	}
	need := pendingOverhead + 2*size
	if route.Memory != nil {
		need = 0 // until it has a response
	}
	use, err := pool.Acquire(c.ctx, c.Holder, need, c.End)
	return use, err == nil && c.responses.hold(number, use)
}

// readRequest reads the rest of a request, and calls its handler. After an error the handler was not called.
func (c *ServerConn) readRequest(route Route, r requestHead, size int64) (err error) {
	c.memory = nil
	if route.Memory != nil {
		if c.memory, err = route.Memory.acquire(c, size); err != nil {
			return net.ErrClosed
		}
	}
	body, err := c.body(int(size), c.memory)
	if c.memory != nil {
		c.memory.Keep() // from now on the end of the connection does not free it
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.server.limiter.Warn("connection closed: it has stopped in the middle of a request", "peer", c.nc.RemoteAddr(), "client", c.client)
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

// maxRawBytes bounds a message for Raw.
const maxRawBytes = 4 << 10

// respondRaw reads a message for Raw, and writes the answer. No request is pending: its response would come first.
func (c *ServerConn) respondRaw() error {
	c.nc.SetReadDeadline(time.Now().Add(ServerFrameTimeout))
	size := make([]byte, 4)
	if _, err := io.ReadFull(c.in, size); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(size)
	if n > maxRawBytes {
		return fmt.Errorf("%w: a SASL message of %d bytes, at most %d are accepted", ErrProtocol, n, maxRawBytes)
	}
	message, err := c.body(int(n), nil)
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

type requestHead struct {
	key         kmsg.Key
	version     int16
	correlation int32
	number      uint64       // in the responseQueue
	pending     *quota.Lease // in ServerConfig.Pending; nil without it
}

// head waits for the fixed part of the next request, and leaves it in the buffer. The connection may be idle
// for ServerIdleTimeout after the last response: a client in a long poll sends nothing before it.
func (c *ServerConn) head() ([]byte, error) {
	for {
		c.nc.SetReadDeadline(time.Now().Add(ServerIdleTimeout))
		head, err := c.in.Peek(headLen)
		switch {
		case err == nil:
			return head, nil
		case errors.Is(err, os.ErrDeadlineExceeded) && len(head) == 0 && !c.responses.isIdle(ServerIdleTimeout):
		default:
			return nil, err
		}
	}
}

// body returns the rest of a request, in new memory: decoded records refer to it. It allocates memory for a large
// request while the bytes arrive. use may be nil.
func (c *ServerConn) body(size int, use *quota.Lease) ([]byte, error) {
	if size > c.in.Buffered() {
		c.nc.SetReadDeadline(time.Now().Add(ServerFrameTimeout))
	}
	var body []byte
	for {
		part := min(size-len(body), max(len(body), bodyBytesFirst))
		body = slices.Grow(body, part)[:len(body)+part]
		if _, err := io.ReadFull(&arrivals{from: c, use: use}, body[len(body)-part:]); err != nil || len(body) == size {
			return body, err
		}
	}
}

// arrivals reads from a connection, and notes the progress of a request: for its deadline after each progress.MinBytes, and
// for its memory after each arrivalBytes.
type arrivals struct {
	from  *ServerConn
	use   *quota.Lease // may be nil
	bytes int          // so far
}

func (a *arrivals) Read(b []byte) (int, error) {
	n, err := a.from.in.Read(b)
	a.bytes += n
	if a.bytes%progress.MinBytes < n {
		a.from.nc.SetReadDeadline(time.Now().Add(ServerFrameTimeout))
	}
	if a.use != nil && a.bytes%arrivalBytes < n {
		a.use.Touch()
	}
	return n, err
}

// UnsupportedError ends a connection after a request whose type or version has no route. It wraps ErrProtocol.
type UnsupportedError struct {
	Key       kmsg.Key
	Version   int16
	Supported *VersionRange // nil if no version is
}

func (e *UnsupportedError) Error() string {
	if e.Supported == nil {
		return fmt.Sprintf("request type %d (%s) is not supported", e.Key, e.Key.Name())
	}
	return fmt.Sprintf("%s version %d, supported are %d to %d", e.Key.Name(), e.Version, e.Supported.Min, e.Supported.Max)
}

func (e *UnsupportedError) Unwrap() error { return ErrProtocol }

// peekClient sets the client id from a request that is not read, if its bytes have arrived.
func (c *ServerConn) peekClient() {
	b, _ := c.in.Peek(c.in.Buffered())
	s := scanner{b: b[headLen:]}
	if id := s.skipHeader(); s.err == nil {
		c.setClient(id)
	}
}

// route returns the route for a request. It fails if the request's type, version or size is not accepted.
func (s *Server) route(r requestHead, size int64) (Route, error) {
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
func (c *ServerConn) serve(route Route, r requestHead, body []byte) error {
	c.size = len(body)
	if r.key == kmsg.ApiVersions {
		// The body is not decoded: it does not change the response, and the version may be unsupported.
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
		if c.ctx.Err() != nil { // this connection has given way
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

// setClient sets the client id. It allocates only if the id has changed.
func (c *ServerConn) setClient(id []byte) {
	id = id[:min(len(id), maxClientID)]
	if string(id) != c.client {
		c.client = string(id)
	}
}
