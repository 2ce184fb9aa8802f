package kafka

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/retry"
	"cistern/gossip/transport/rpc"
)

// Conn is a connection to a broker. Any number of requests can be in flight, and the broker responds to them
// in order. It is safe for concurrent use.
type Conn struct {
	*rpc.Conn[kmsg.Response]
	RoundTrip time.Duration // how long the version negotiation took, if a Client has opened the connection

	nc        net.Conn
	node      int32
	addr      string
	timeout   time.Duration
	formatter *kmsg.RequestFormatter
	versions  versions
	throttled atomic.Pointer[time.Time] // end of the most recent throttle period, or nil if never throttled

	// These fields are used only if the broker limits the lifetime of the SASL session. Otherwise the first
	// two are nil. Neither of those changes after the dial.
	renewalSASL *SASL
	writeSem    chan struct{} // semaphore held while writing a request or renewing the session; guards renewAt
	renewAt     time.Time     // shortly before the session expires; zero means never

	prefix  [8]byte // size and correlation ID of a response; used only by the reader
	scratch []byte  // see readBuffer; used only by the reader
}

func newConn(nc net.Conn, node int32, addr string, cfg *Config) *Conn {
	c := &Conn{nc: nc, node: node, addr: addr, timeout: cfg.RequestTimeout,
		formatter: kmsg.NewRequestFormatter(kmsg.FormatterClientID(cfg.ClientID))}
	c.Conn = rpc.NewConn(nc, "broker "+c.name(), c.read)
	return c
}

// Version returns the negotiated version of a request, or -1 if the broker does not support it.
func (c *Conn) Version(key kmsg.Key) int16 {
	if version, ok := c.versions[key]; ok {
		return version
	}
	return -1
}

// Throttled returns the remaining throttle time. The broker reads no more requests from this connection until
// it has elapsed.
func (c *Conn) Throttled() time.Duration {
	return max(0, time.Until(c.ThrottledUntil()))
}

// ThrottledUntil returns the end of the most recent throttle period (KIP-219), or the zero time if the
// connection has never been throttled.
func (c *Conn) ThrottledUntil() time.Time {
	if until := c.throttled.Load(); until != nil {
		return *until
	}
	return time.Time{}
}

func (c *Conn) name() string {
	if c.node < 0 {
		return c.addr
	}
	return fmt.Sprintf("%d (%s)", c.node, c.addr)
}

// Start sends req and returns once it has been written. After that, req and any memory that it refers to may
// be reused.
//
// done is called exactly once, with either the response or the error that closed the connection. The calls
// are made from the connection's reader goroutine, in the order of Start, and must not block.
//
// Start returns [ErrTooOld] if the broker does not support the request, or the error that closed the
// connection, such as [ErrClosed], [ErrTimeout] or [ErrProtocol]. If it returns an error, done is never
// called.
func (c *Conn) Start(req kmsg.Request, done func(kmsg.Response, error)) error {
	return c.start(context.Background(), req, SendOptions{}, done)
}

// SendOptions controls how a request is sent. The zero value is right for most requests.
type SendOptions struct {
	// ExtraTime extends the request timeout, both for the write and for the response.
	ExtraTime time.Duration
	// WriteBy is a deadline for writing the request. If it is missed, the connection is closed. Zero means no
	// deadline.
	WriteBy time.Time
	// BeforeLastByte holds back the last byte of the request until it returns (see [rpc.Call]). A broker acts
	// only on complete requests.
	BeforeLastByte func() error
}

// start is like Start but takes options. If the SASL session is about to expire, it renews the session first.
// ctx applies only to that renewal.
func (c *Conn) start(ctx context.Context, req kmsg.Request, o SendOptions, done func(kmsg.Response, error)) error {
	key := kmsg.Key(req.Key())
	if c.renewalSASL == nil || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate {
		return c.write(req, o, done)
	}
	select {
	case c.writeSem <- struct{}{}:
		defer func() { <-c.writeSem }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if !c.renewAt.IsZero() && !time.Now().Before(c.renewAt) {
		if err := c.reauthenticate(ctx); err != nil {
			c.Close()
			// Don't wrap ErrAuth: a new connection may succeed, for example if the principal has changed.
			return fmt.Errorf("broker %s: renewing the SASL session: %v", c.name(), err) //nolint:errorlint // see above
		}
	}
	return c.write(req, o, done)
}

// reauthenticate renews the SASL session with the current credentials (KIP-368). Without this, the broker
// would close the connection on the next request and leave the in-flight batches in doubt. The caller must
// hold the connection's write semaphore, because the broker accepts no other request during the exchange.
func (c *Conn) reauthenticate(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // a token request must not outlive the connection
		select {
		case <-c.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	secret, err := c.renewalSASL.secret(ctx)
	if err != nil {
		return err
	}
	c.renewAt = time.Time{}
	return c.renewalSASL.authenticate(ctx, c, secret)
}

// write encodes and writes a request.
func (c *Conn) write(req kmsg.Request, o SendOptions, done func(kmsg.Response, error)) error {
	version, err := c.versions.versionFor(req)
	if err != nil {
		return fmt.Errorf("broker %s: %w", c.name(), err)
	}
	req.SetVersion(version)
	if m, ok := req.(*kmsg.MetadataRequest); ok {
		avoidCreation(m)
	}
	maxSize := MaxResponseBytes
	if kmsg.Key(req.Key()) == kmsg.Fetch {
		maxSize = MaxFetchResponseBytes
	}
	if produce, ok := req.(*kmsg.ProduceRequest); ok {
		maxSize += maxErrorBytes(produce)
	}
	resp := req.ResponseKind()
	resp.SetVersion(version)
	call := rpc.Call[kmsg.Response]{Name: kmsg.Key(req.Key()).Name(), Response: resp, MaxBytes: maxSize,
		Timeout: c.timeout + o.ExtraTime, WriteDeadline: o.WriteBy, BeforeLastByte: o.BeforeLastByte, Done: done}
	return c.Conn.Start(call, func(buf []byte, id uint32) ([]byte, error) {
		return c.formatter.AppendRequest(buf, req, int32(id)), nil
	})
}

// Do waits out any throttle time, sends req and waits for the response. It returns the same errors as
// [Conn.Start], or ctx.Err() if ctx is canceled first. In that case the response is discarded when it
// arrives, and the connection remains usable unless the cancellation interrupted the write.
func (c *Conn) Do(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	var wait time.Duration // how long the broker may hold the request
	if fetch, ok := req.(*kmsg.FetchRequest); ok {
		wait = time.Duration(fetch.MaxWaitMillis) * time.Millisecond
	}
	if err := retry.Sleep(ctx, c.Throttled()); err != nil {
		return nil, err
	}
	return rpc.Await(ctx, func(done func(kmsg.Response, error)) error {
		stop := context.AfterFunc(ctx, func() { c.nc.SetWriteDeadline(time.Unix(1, 0)) })
		defer stop()
		return c.start(ctx, req, SendOptions{ExtraTime: wait}, done)
	})
}

// do is like Do but returns a typed response.
func do[R kmsg.Response](ctx context.Context, c *Conn, req kmsg.Request) (R, error) {
	var zero R
	resp, err := c.Do(ctx, req)
	if err != nil {
		return zero, err
	}
	r, ok := resp.(R)
	if !ok {
		return zero, fmt.Errorf("broker %s: %w: response of type %T", c.name(), ErrProtocol, resp)
	}
	return r, nil
}
