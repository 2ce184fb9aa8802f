package kafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/retry"
)

// Conn is a connection to a broker, with any number of requests in flight. The broker answers them in order.
// All methods may be called from any goroutine.
type Conn struct {
	nc        net.Conn
	node      int32
	addr      string
	timeout   time.Duration
	formatter *kmsg.RequestFormatter
	versions  versions
	renewAt   time.Time     // shortly before the broker ends the SASL session; zero: never
	closed    chan struct{} // closed when the reader has ended

	// writing is held from the encoding of a request to the end of its write, so that requests leave in
	// the order of pending. It guards buf and correlation.
	writing     sync.Mutex
	buf         []byte
	correlation int32

	mu      sync.Mutex
	pending []pending // oldest first
	err     error     // the reason for the end of the connection, nil while it works

	throttled atomic.Int64 // end of the throttle time, in Unix ns
}

// pending is a request without a response.
type pending struct {
	resp        kmsg.Response
	correlation int32
	deadline    time.Time
	sizeMax     int
	done        func(kmsg.Response, error)
}

// writeBufferKept is the largest buffer that a connection keeps between
// requests. It fits a full Produce request.
const writeBufferKept = 1<<20 + 64<<10

func newConn(nc net.Conn, node int32, addr string, cfg *Config) *Conn {
	c := &Conn{
		nc:        nc,
		node:      node,
		addr:      addr,
		timeout:   cfg.RequestTimeout,
		formatter: kmsg.NewRequestFormatter(kmsg.FormatterClientID(cfg.ClientID)),
		closed:    make(chan struct{}),
	}
	go c.read()
	return c
}

// Version returns the version of a request on this connection,
// or -1 if the broker does not support the request.
func (c *Conn) Version(key kmsg.Key) int16 {
	if version, ok := c.versions[key]; ok {
		return version
	}
	return -1
}

// Throttled returns the rest of the broker's throttle time. Until it has passed, the broker reads no further
// request from this connection.
func (c *Conn) Throttled() time.Duration {
	return max(0, time.Duration(c.throttled.Load()-time.Now().UnixNano()))
}

// Done returns a channel that is closed when the connection
// has ended, and done was called for every pending request.
func (c *Conn) Done() <-chan struct{} { return c.closed }

// Err returns the reason for the end of the connection, nil while it works.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Close ends the connection. Pending requests fail with ErrClosed.
func (c *Conn) Close() { c.fail(ErrClosed) }

// fail ends the connection. The first error is kept; the reader fails the pending requests with it.
func (c *Conn) fail(err error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = fmt.Errorf("broker %s: %w", c.name(), err)
	}
	c.mu.Unlock()
	c.nc.Close()
}

func (c *Conn) name() string {
	if c.node < 0 {
		return c.addr
	}
	return fmt.Sprintf("%d (%s)", c.node, c.addr)
}

// Start sends req, and returns when it is written. Then req and all memory it refers to may be reused.
//
// done is called once, with the response or the error that ended the
// connection. Calls come from the connection's reader, in the order of Start,
// and must not block. If Start returns an error, done is never called.
func (c *Conn) Start(req kmsg.Request, done func(kmsg.Response, error)) error {
	return c.start(req, 0, time.Time{}, done)
}

// start is Start with extra time beyond the request timeout, for the write and again for the response. If the
// request is not written before writeBy, the connection ends. A zero writeBy sets no such limit.
func (c *Conn) start(req kmsg.Request, extra time.Duration, writeBy time.Time, done func(kmsg.Response, error)) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	version, err := c.versions.of(req)
	if err != nil {
		return fmt.Errorf("broker %s: %w", c.name(), err)
	}
	req.SetVersion(version)
	c.correlation++
	c.buf = c.formatter.AppendRequest(c.buf[:0], req, c.correlation)
	if err := c.push(req, extra, done); err != nil {
		return err
	}
	deadline := time.Now().Add(c.timeout + extra)
	if !writeBy.IsZero() && writeBy.Before(deadline) {
		deadline = writeBy
	}
	err = c.write(c.buf, deadline)
	if cap(c.buf) > writeBufferKept {
		c.buf = nil
	}
	if err != nil {
		// The reader then calls done for all pending requests, this one included.
		c.fail(fmt.Errorf("sending %s: %w", kmsg.Key(req.Key()).Name(), err))
	}
	return nil
}

func (c *Conn) write(b []byte, deadline time.Time) error {
	if err := c.nc.SetWriteDeadline(deadline); err != nil {
		return err
	}
	_, err := c.nc.Write(b)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return ErrTimeout
	}
	return err
}

// push adds req to the pending requests. This comes before the
// write, since the response may arrive before Write returns.
func (c *Conn) push(req kmsg.Request, extra time.Duration, done func(kmsg.Response, error)) error {
	sizeMax := ResponseBytesMax
	if kmsg.Key(req.Key()) == kmsg.Fetch {
		sizeMax = FetchResponseBytesMax
	}
	if produce, ok := req.(*kmsg.ProduceRequest); ok {
		sizeMax += errorBytesMax(produce)
	}
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	p := pending{
		resp:        resp,
		correlation: c.correlation,
		deadline:    time.Now().Add(c.timeout + extra),
		sizeMax:     sizeMax,
		done:        done,
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return c.err
	}
	c.pending = append(c.pending, p)
	if len(c.pending) == 1 {
		c.nc.SetReadDeadline(p.deadline) // fails only if the connection has ended, and then the reader ends too
	}
	return nil
}

// Do sends req when the broker's throttle time is over, and waits for the response. If ctx ends first, the
// response is dropped on arrival. The connection can still be used then, unless ctx ended during the write.
func (c *Conn) Do(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	var wait time.Duration // for which the broker holds the request
	if fetch, ok := req.(*kmsg.FetchRequest); ok {
		wait = time.Duration(fetch.MaxWaitMillis) * time.Millisecond
	}
	if err := retry.Sleep(ctx, c.Throttled()); err != nil {
		return nil, err
	}
	type answer struct {
		resp kmsg.Response
		err  error
	}
	answered := make(chan answer, 1)
	stop := context.AfterFunc(ctx, func() { c.nc.SetWriteDeadline(time.Unix(1, 0)) })
	err := c.start(req, wait, time.Time{}, func(resp kmsg.Response, err error) { answered <- answer{resp, err} })
	stop()
	if err != nil {
		return nil, err
	}
	select {
	case a := <-answered:
		return a.resp, a.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// do is Do with a typed response.
func do[R kmsg.Response](ctx context.Context, c *Conn, req kmsg.Request) (R, error) {
	var zero R
	resp, err := c.Do(ctx, req)
	if err != nil {
		return zero, err
	}
	r, ok := resp.(R)
	if !ok {
		return zero, fmt.Errorf("broker %s: %w: answer of type %T", c.name(), ErrProtocol, resp)
	}
	return r, nil
}
