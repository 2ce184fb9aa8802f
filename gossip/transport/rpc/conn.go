// Package rpc implements the client side that all request-response protocols share. A [Conn] assigns IDs to
// requests and delivers each response to its caller. A [Redialer] replaces a connection that has closed. The
// protocols themselves (bridge/kafka, gossip/quorum) only encode and decode.
//
// Between gateways, each protocol keeps its own wire format and connections. Kafka responds in request order,
// so on a shared connection a slow Produce would delay a proposal. Also, a site can run two versions side by
// side, so a common format would have to coexist with the other two for a release. The cost is two codecs and
// two servers.
package rpc

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"time"
)

// Reasons why a connection was closed.
var (
	ErrClosed  = errors.New("connection closed") // closed locally
	ErrTimeout = errors.New("no response in time")
)

// maxRetainedWriteBuffer is the largest write buffer that a connection retains between requests. It is big enough
// for a full Produce request.
const maxRetainedWriteBuffer = 1<<20 + 64<<10

// Conn is a connection with any number of requests in flight. A is the type of the responses. Conn is safe
// for concurrent use.
type Conn[A any] struct {
	nc     net.Conn
	name   string
	closed chan struct{} // closed when the reader has exited

	// writing is held from the time a request is encoded until it has been written, so that requests are sent
	// in the same order as they appear in pending. It guards buf and lastID.
	writing sync.Mutex
	buf     []byte
	lastID  uint32

	mu       sync.Mutex
	pending  []Call[A] // oldest first
	lastUsed time.Time // time of the last request
	err      error     // why the connection was closed, or nil while it is open
}

// Call is a request that is waiting for its response.
type Call[A any] struct {
	ID   uint32 // set by Start
	Name string // name of the request, for error messages
	// Response and MaxBytes are for use by the ReadFunc. They are the value to decode the response into and the
	// limit on its size.
	Response A
	MaxBytes int

	Timeout       time.Duration // applies to the write and, while this is the oldest call, to the response; the connection is closed when it expires
	WriteDeadline time.Time     // optional earlier deadline for the write

	// BeforeLastByte, if set, is called once all but the last byte of the request has been written. This lets
	// the request travel while the sender is still deciding whether it may take effect. The function may
	// block, and no other request is written in the meantime. If it returns an error, the connection is
	// closed and the server never receives the complete request.
	BeforeLastByte func() error

	// Done is called exactly once, with either the response or the error that closed the connection. After an
	// error, the request may or may not have arrived. Done runs on the connection's reader goroutine and must
	// not block.
	Done func(A, error)

	deadline time.Time
	bytes    int // size of the request
}

// ReadFunc reads one response. It must check the size before allocating memory. An error closes the
// connection. oldest returns the oldest pending call, for protocols that respond in order.
type ReadFunc[A any] func(in *bufio.Reader, oldest func() (Call[A], bool)) (id uint32, response A, err error)

// NewConn wraps nc and starts its reader goroutine. Errors are prefixed with name.
func NewConn[A any](nc net.Conn, name string, read ReadFunc[A]) *Conn[A] {
	c := &Conn[A]{nc: nc, name: name, closed: make(chan struct{}), lastUsed: time.Now()}
	go c.run(read)
	return c
}

// Done returns a channel that is closed once the connection is closed and all calls have completed.
func (c *Conn[A]) Done() <-chan struct{} { return c.closed }

// Err returns the reason why the connection was closed, or nil while it is open. The error wraps [ErrClosed],
// [ErrTimeout], or an error from the network, the ReadFunc or a call's BeforeLastByte.
func (c *Conn[A]) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// IsIdle reports whether no call is pending and none was started within the last d.
func (c *Conn[A]) IsIdle(d time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.pending) == 0 && time.Since(c.lastUsed) > d
}

// Oldest returns the start time and request size of the oldest pending call. ok is false if no call is
// pending.
func (c *Conn[A]) Oldest() (started time.Time, bytes int, ok bool) {
	call, ok := c.oldest()
	return call.deadline.Add(-call.Timeout), call.bytes, ok
}

// Close closes the connection. Pending calls fail with [ErrClosed].
func (c *Conn[A]) Close() { c.fail(ErrClosed) }

// fail closes the connection. Only the first error is recorded, and the reader fails the pending calls with
// it.
func (c *Conn[A]) fail(err error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = fmt.Errorf("%s: %w", c.name, err)
	}
	c.mu.Unlock()
	c.nc.Close()
}

// Start sends the request that encode appends to buf, and returns once it has been written.
//
// It returns the error from encode, or that of [Conn.Err] if the connection is already closed. In both cases
// the request was definitely not sent and call.Done is never called. A failed write is reported through
// call.Done instead.
func (c *Conn[A]) Start(call Call[A], encode func(buf []byte, id uint32) ([]byte, error)) (err error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.lastID++
	call.ID = c.lastID
	if c.buf, err = encode(c.buf[:0], call.ID); err != nil {
		return err
	}
	call.bytes = len(c.buf)
	now := time.Now()
	if err := c.push(call, now); err != nil { // before the write, because the response may arrive before Write returns
		return err
	}
	deadline := now.Add(call.Timeout)
	if !call.WriteDeadline.IsZero() && call.WriteDeadline.Before(deadline) {
		deadline = call.WriteDeadline
	}
	if err = c.nc.SetWriteDeadline(deadline); err == nil {
		err = c.write(c.buf, call.BeforeLastByte)
	}
	if cap(c.buf) > maxRetainedWriteBuffer {
		c.buf = nil
	}
	if err != nil { // the reader then fails all pending calls, including this one
		c.fail(fmt.Errorf("sending %s: %w", call.Name, mapTimeout(err)))
	}
	return nil
}

func (c *Conn[A]) write(request []byte, beforeLastByte func() error) error {
	if beforeLastByte != nil {
		last := len(request) - 1
		if _, err := c.nc.Write(request[:last]); err != nil {
			return err
		}
		if err := beforeLastByte(); err != nil {
			return err
		}
		request = request[last:]
	}
	_, err := c.nc.Write(request)
	return err
}

func (c *Conn[A]) push(call Call[A], now time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	c.lastUsed = now
	call.deadline = now.Add(call.Timeout)
	c.pending = append(c.pending, call)
	if len(c.pending) == 1 {
		c.nc.SetReadDeadline(call.deadline) // fails only if the connection is closed, in which case the reader exits anyway
	}
	return nil
}

// Await calls start, which must start a call with done as its Done function, and waits for the response. It
// returns the error from start or from the call. If ctx is done first, it returns ctx.Err() and the response
// is dropped when it arrives.
func Await[A any](ctx context.Context, start func(done func(A, error)) error) (zero A, err error) {
	type result struct {
		response A
		err      error
	}
	results := make(chan result, 1)
	if err := start(func(response A, err error) { results <- result{response, err} }); err != nil {
		return zero, err
	}
	select {
	case r := <-results:
		return r.response, r.err
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}

// run is the connection's reader goroutine. When the connection closes, it fails all pending calls, oldest
// first.
func (c *Conn[A]) run(read ReadFunc[A]) {
	c.fail(c.readAll(read))
	c.mu.Lock()
	pending := c.pending
	err := c.err
	c.pending = nil
	c.mu.Unlock()
	for _, call := range pending {
		call.Done(*new(A), err)
	}
	close(c.closed)
}

func (c *Conn[A]) readAll(read ReadFunc[A]) error {
	in := bufio.NewReader(c.nc)
	oldest := c.oldest
	for {
		id, response, err := read(in, oldest)
		if err != nil {
			return mapTimeout(err)
		}
		done := c.remove(id)
		if done == nil {
			return fmt.Errorf("response ID %d matches no pending request", id)
		}
		done(response, nil)
	}
}

func (c *Conn[A]) oldest() (Call[A], bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pending) == 0 {
		return Call[A]{}, false
	}
	return c.pending[0], true
}

// remove removes a pending call and returns its Done function, or nil if there is no such call.
func (c *Conn[A]) remove(id uint32) func(A, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.pending, func(call Call[A]) bool { return call.ID == id })
	if i < 0 {
		return nil
	}
	done := c.pending[i].Done
	c.pending = slices.Delete(c.pending, i, i+1)
	var deadline time.Time // zero means no deadline, so an idle connection stays open
	if len(c.pending) > 0 {
		deadline = c.pending[0].deadline
	}
	c.nc.SetReadDeadline(deadline)
	return done
}

func mapTimeout(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return ErrTimeout
	}
	return err
}
