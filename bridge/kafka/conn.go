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

// Conn is a connection to a broker, with any number of requests in flight. The broker answers them in order.
// All methods may be called from any goroutine.
type Conn struct {
	*rpc.Conn[kmsg.Response]

	nc        net.Conn
	node      int32
	addr      string
	timeout   time.Duration
	formatter *kmsg.RequestFormatter
	versions  versions
	throttled atomic.Pointer[time.Time] // end of the last throttle time; nil: there was none

	// For a SASL session that the broker ends after some time. expiring and turn are nil for others, and don't change after the dial.
	expiring *SASL
	turn     chan struct{} // holds a value while a request is written, or the session is renewed; guards renewAt
	renewAt  time.Time     // shortly before the end of the session; zero: never

	prefix  [8]byte // the reader's: size and correlation id of a response
	scratch []byte  // the reader's: see readBuffer
}

func newConn(nc net.Conn, node int32, addr string, cfg *Config) *Conn {
	c := &Conn{nc: nc, node: node, addr: addr, timeout: cfg.RequestTimeout,
		formatter: kmsg.NewRequestFormatter(kmsg.FormatterClientID(cfg.ClientID))}
	c.Conn = rpc.NewConn(nc, "broker "+c.name(), c.read)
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
	return max(0, time.Until(c.ThrottledUntil()))
}

// ThrottledUntil returns the end of the broker's last throttle time (KIP-219), or the zero time if there was none.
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

// Start sends req, and returns when it is written. Then req and all memory it refers to may be reused.
//
// done is called once, with the response or the error that ended the
// connection. Calls come from the connection's reader, in the order of Start,
// and must not block. If Start returns an error, done is never called.
func (c *Conn) Start(req kmsg.Request, done func(kmsg.Response, error)) error {
	return c.start(context.Background(), req, SendOptions{}, done)
}

// SendOptions say how a request is sent. The zero value suits most requests.
type SendOptions struct {
	// ExtraTime is added to the request timeout, for the write and again for the response.
	ExtraTime time.Duration
	// WriteBy: if the request is not written by then, the connection ends. Zero sets no such limit.
	WriteBy time.Time
	// BeforeLastByte holds back the end of the request: see [rpc.Call]. A broker handles only whole requests.
	BeforeLastByte func() error
}

// start is Start with options. It first renews a SASL session that is about to end; ctx limits only that.
func (c *Conn) start(ctx context.Context, req kmsg.Request, o SendOptions, done func(kmsg.Response, error)) error {
	key := kmsg.Key(req.Key())
	if c.expiring == nil || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate {
		return c.write(req, o, done)
	}
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if !c.renewAt.IsZero() && !time.Now().Before(c.renewAt) {
		if err := c.reauthenticate(ctx); err != nil {
			c.Close()
			// Not ErrAuth: a new connection may work, as after a change of the principal.
			return fmt.Errorf("broker %s: renewing the SASL session: %v", c.name(), err) //nolint:errorlint // see above
		}
	}
	return c.write(req, o, done)
}

// reauthenticate renews the SASL session with the present credentials (KIP-368). Otherwise the broker would close the
// connection at the next request, and leave the batches in flight in doubt. The caller holds c.turn, since the broker
// accepts no other request meanwhile.
func (c *Conn) reauthenticate(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // a request for a token must not outlast the connection
		select {
		case <-c.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	secret, err := c.expiring.secret(ctx)
	if err != nil {
		return err
	}
	c.renewAt = time.Time{}
	return c.expiring.authenticate(ctx, c, secret)
}

// write encodes and writes a request.
func (c *Conn) write(req kmsg.Request, o SendOptions, done func(kmsg.Response, error)) error {
	version, err := c.versions.of(req)
	if err != nil {
		return fmt.Errorf("broker %s: %w", c.name(), err)
	}
	req.SetVersion(version)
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
	return rpc.Await(ctx, func(done func(kmsg.Response, error)) error {
		stop := context.AfterFunc(ctx, func() { c.nc.SetWriteDeadline(time.Unix(1, 0)) })
		defer stop()
		return c.start(ctx, req, SendOptions{ExtraTime: wait}, done)
	})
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
