// Package rpc has the client side that all request protocols share. A [Conn] numbers requests and passes each answer to
// its caller. A [Redialer] replaces a connection that has ended. The protocols (bridge/kafka, gossip/quorum) only encode
// and decode.
//
// Between gateways they keep their own bytes and connections. Kafka answers in the order of the requests, so a slow
// Produce would delay a proposal. And gateways of two versions work in one site, so a common format would be a
// third one for a release. The price is two codecs and two servers.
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

// Reasons for the end of a connection.
var (
	ErrClosed  = errors.New("connection closed") // by this gateway
	ErrTimeout = errors.New("no answer in time")
)

// writeBufferKept is the largest buffer that a connection keeps between requests. It fits a full Produce request.
const writeBufferKept = 1<<20 + 64<<10

// Conn is a connection with any number of requests in flight. A is the type of their answers.
// All methods may be called from any goroutine.
type Conn[A any] struct {
	nc     net.Conn
	name   string
	closed chan struct{} // closed when the reader has ended

	// writing is held from the encoding of a request to the end of its write, so that requests leave in
	// the order of pending. It guards buf and lastID.
	writing sync.Mutex
	buf     []byte
	lastID  uint32

	mu      sync.Mutex
	pending []Call[A] // oldest first
	used    time.Time // of the last request
	err     error     // the reason for the end of the connection, nil while it works
}

// Call is a request without an answer.
type Call[A any] struct {
	ID   uint32 // set by Start
	Name string // of the request, for errors
	// Answer and BytesMax are for the ReadFunc: the value to decode into, and the limit of its size.
	Answer   A
	BytesMax int

	Timeout time.Duration // for the write, and for the answer if this is the oldest call; then the connection ends
	WriteBy time.Time     // an earlier limit for the write; zero: none

	// BeforeLastByte, if set, is called when the rest of the request is written. So the request can travel while its sender
	// still decides whether it may take effect. It may block; no other request is written meanwhile. An error ends the
	// connection, and the server never gets the whole request.
	BeforeLastByte func() error

	// Done is called once, with the answer or the error that ended the connection. After an error the request may have
	// arrived. Calls come from the connection's reader, and must not block.
	Done func(A, error)

	deadline time.Time
	bytes    int // of the request
}

// ReadFunc reads one answer, and checks its size before it allocates memory. An error ends the connection. oldest returns
// the oldest call, for protocols that answer in order.
type ReadFunc[A any] func(in *bufio.Reader, oldest func() (Call[A], bool)) (id uint32, answer A, err error)

// NewConn starts the reader of a connection. Errors begin with name.
func NewConn[A any](nc net.Conn, name string, read ReadFunc[A]) *Conn[A] {
	c := &Conn[A]{nc: nc, name: name, closed: make(chan struct{}), used: time.Now()}
	go c.run(read)
	return c
}

// Done returns a channel that is closed when the connection has ended, and all calls are done.
func (c *Conn[A]) Done() <-chan struct{} { return c.closed }

// Err returns the reason for the end of the connection, nil while it works.
func (c *Conn[A]) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// IsIdle reports whether no call is pending, and none was started within d.
func (c *Conn[A]) IsIdle(d time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.pending) == 0 && time.Since(c.used) > d
}

// Oldest returns when the oldest pending call was started, and the size of its request. ok is false if no call is pending.
func (c *Conn[A]) Oldest() (started time.Time, bytes int, ok bool) {
	call, ok := c.oldest()
	return call.deadline.Add(-call.Timeout), call.bytes, ok
}

// Close ends the connection. Pending calls fail with ErrClosed.
func (c *Conn[A]) Close() { c.fail(ErrClosed) }

// fail ends the connection. The first error is kept; the reader fails the pending calls with it.
func (c *Conn[A]) fail(err error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = fmt.Errorf("%s: %w", c.name, err)
	}
	c.mu.Unlock()
	c.nc.Close()
}

// Start sends the request that encode appends to buf, and returns when it is written. After an error the request
// was certainly not sent, and call.Done is never called.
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
	if err := c.push(call, now); err != nil { // before the write, since the answer may arrive before Write returns
		return err
	}
	deadline := now.Add(call.Timeout)
	if !call.WriteBy.IsZero() && call.WriteBy.Before(deadline) {
		deadline = call.WriteBy
	}
	if err = c.nc.SetWriteDeadline(deadline); err == nil {
		err = c.write(c.buf, call.BeforeLastByte)
	}
	if cap(c.buf) > writeBufferKept {
		c.buf = nil
	}
	if err != nil { // the reader then fails all pending calls, this one included
		c.fail(fmt.Errorf("sending %s: %w", call.Name, nameTimeout(err)))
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
	c.used, call.deadline = now, now.Add(call.Timeout)
	c.pending = append(c.pending, call)
	if len(c.pending) == 1 {
		c.nc.SetReadDeadline(call.deadline) // fails only if the connection has ended, and then the reader ends too
	}
	return nil
}

// Await calls start, which starts a call with done as its Done, and waits for the answer. If ctx ends first, the
// answer is dropped on arrival.
func Await[A any](ctx context.Context, start func(done func(A, error)) error) (none A, err error) {
	type result struct {
		answer A
		err    error
	}
	results := make(chan result, 1)
	if err := start(func(answer A, err error) { results <- result{answer, err} }); err != nil {
		return none, err
	}
	select {
	case r := <-results:
		return r.answer, r.err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// run is the connection's reader. When the connection ends, it fails all pending calls, the oldest first.
func (c *Conn[A]) run(read ReadFunc[A]) {
	c.fail(c.readAll(read))
	c.mu.Lock()
	pending, err := c.pending, c.err
	c.pending = nil
	c.mu.Unlock()
	for _, call := range pending {
		call.Done(*new(A), err)
	}
	close(c.closed)
}

func (c *Conn[A]) readAll(read ReadFunc[A]) error {
	in, oldest := bufio.NewReader(c.nc), c.oldest
	for {
		id, answer, err := read(in, oldest)
		if err != nil {
			return nameTimeout(err)
		}
		done := c.remove(id)
		if done == nil {
			return fmt.Errorf("an answer has the id %d, which no request has", id)
		}
		done(answer, nil)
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

// remove removes a pending call, and returns its Done. It returns nil if there is no such call.
func (c *Conn[A]) remove(id uint32) func(A, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.pending, func(call Call[A]) bool { return call.ID == id })
	if i < 0 {
		return nil
	}
	done := c.pending[i].Done
	c.pending = slices.Delete(c.pending, i, i+1)
	var deadline time.Time // zero for none: an idle connection stays open
	if len(c.pending) > 0 {
		deadline = c.pending[0].deadline
	}
	c.nc.SetReadDeadline(deadline)
	return done
}

func nameTimeout(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return ErrTimeout
	}
	return err
}
