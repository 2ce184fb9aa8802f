package kafka

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/auth/certs"
	"cistern/gossip/base/retry"
	"cistern/gossip/transport/rpc"
)

// Client sends requests to one cluster. It is safe for concurrent use. The package
// documentation lists the request errors that its methods have in common.
type Client struct {
	cfg Config

	hasUsedTLS atomic.Bool // a TLS handshake has succeeded
	distrusted atomic.Bool // see DistrustMetadata

	readThrottle readThrottle

	mu         sync.Mutex
	brokers    map[int32]string        // node ID to address, from the latest metadata
	control    map[string]*controlConn // by address
	controller int32                   // node ID
	closed     bool
}

// controlConn is the shared connection to one address. It carries everything except large Produce requests.
type controlConn = rpc.Redialer[*Conn]

// New returns a client. It does not connect until the first request.
func New(cfg Config) *Client {
	return &Client{
		cfg:     cfg.withDefaults(),
		brokers: map[int32]string{},
		control: map[string]*controlConn{},
	}
}

// Close closes the control connections. Connections returned by Connect must be closed by their callers.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	conns := c.control
	c.control = map[string]*controlConn{}
	c.mu.Unlock()
	for _, s := range conns {
		s.Close()
	}
}

// Connect opens a dedicated connection to a broker, for requests that must not queue behind others. The
// caller must close it.
//
// It returns [ErrUnknownBroker] if node is not in the latest metadata, [ErrAuth], [ErrTLS], [ErrNoTLS] or
// [ErrTooOld] if the handshake fails, or a network error.
func (c *Client) Connect(ctx context.Context, node int32) (*Conn, error) {
	addr, err := c.address(node)
	if err != nil {
		return nil, err
	}
	return c.dial(ctx, node, addr)
}

// IsCurrent reports whether conn leads to the address that its broker has in the latest metadata.
func (c *Client) IsCurrent(conn *Conn) bool {
	addr, _ := c.address(conn.node)
	return addr == conn.addr
}

// Preconnect opens the control connection to a broker before a request needs it. It returns the errors of
// [Client.Connect].
func (c *Client) Preconnect(ctx context.Context, node int32) error {
	_, err := c.connToNode(ctx, node)
	return err
}

// Disconnect closes the control connection to a broker, if there is one. Its pending requests fail.
func (c *Client) Disconnect(node int32) {
	c.mu.Lock()
	conn := c.openConn(c.brokers[node])
	c.mu.Unlock()
	if conn != nil {
		conn.Close()
	}
}

// openConn returns the control connection to addr, or nil if it is not open. The caller holds c.mu.
func (c *Client) openConn(addr string) *Conn {
	if s := c.control[addr]; s != nil {
		return s.Current()
	}
	return nil
}

// DistrustMetadata lets the next request go to any broker, not just to a connected one. A broker that is cut off
// from its cluster keeps serving outdated metadata.
func (c *Client) DistrustMetadata() { c.distrusted.Store(true) }

// dropUnsent makes Close discard unsent bytes, which the kernel would otherwise keep sending for minutes.
func dropUnsent(nc net.Conn) error {
	for {
		switch c := nc.(type) {
		case *net.TCPConn:
			return c.SetLinger(0)
		case interface{ NetConn() net.Conn }:
			nc = c.NetConn()
		default:
			return nil
		}
	}
}

func (c *Client) address(node int32) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	addr, ok := c.brokers[node]
	if !ok {
		return "", fmt.Errorf("%w: %d", ErrUnknownBroker, node)
	}
	return addr, nil
}

// dial opens a connection that is ready for requests. Each step has its own timeout, because a round trip may take
// seconds, and the link may come back just before the one for TCP expires.
func (c *Client) dial(ctx context.Context, node int32, addr string) (*Conn, error) {
	secret, err := c.cfg.SASL.secret(ctx) // a token request has its own timeout
	if err != nil {
		return nil, err
	}
	connecting, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	nc, err := c.cfg.Dial(connecting, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("broker %s: %w", addr, err)
	}
	if err := dropUnsent(nc); err != nil {
		return nil, errors.Join(err, nc.Close())
	}
	if c.cfg.OnConnect != nil {
		c.cfg.OnConnect()
	}
	if nc, err = c.startTLS(ctx, nc, addr); err != nil {
		return nil, fmt.Errorf("broker %s: %w", addr, err)
	}
	conn := newConn(nc, node, addr, &c.cfg)
	if err := c.handshake(ctx, conn, secret); err != nil {
		conn.Close()
		<-conn.Done()
		return nil, err
	}
	return conn, nil
}

// startTLS performs the TLS handshake. It returns nc unchanged if TLS is not configured.
func (c *Client) startTLS(ctx context.Context, nc net.Conn, addr string) (net.Conn, error) {
	if c.cfg.TLS == nil {
		return nc, nil
	}
	cfg := c.cfg.TLS().Clone()
	if cfg.ServerName == "" {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			return nil, errors.Join(err, nc.Close())
		}
		cfg.ServerName = host
	}
	certs.AcceptCommonName(cfg)
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	tc := tls.Client(nc, cfg)
	if err := tc.HandshakeContext(ctx); err != nil {
		nc.Close()
		timedOut := errors.Is(ctx.Err(), context.DeadlineExceeded)
		noResponse := timedOut || retry.HungUp(err)
		switch {
		case ctx.Err() != nil && !timedOut:
			return nil, ctx.Err()
		case noResponse && c.hasUsedTLS.Load(): // an outage, behind a proxy or a load balancer that still accepts connections
			return nil, fmt.Errorf("TLS handshake: %w", err)
		case noResponse, errors.As(err, new(tls.RecordHeaderError)):
			return nil, fmt.Errorf("%w: TLS handshake: %w", ErrNoTLS, err)
		}
		return nil, fmt.Errorf("%w: TLS: %w", ErrAuth, err)
	}
	c.hasUsedTLS.Store(true)
	return tc, nil
}

// handshake negotiates versions and authenticates.
func (c *Client) handshake(ctx context.Context, conn *Conn, secret string) error {
	negotiating, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	began := time.Now()
	v, err := negotiate(negotiating, conn)
	if err != nil {
		return fmt.Errorf("broker %s: %w", conn.name(), err)
	}
	conn.versions = v
	conn.RoundTrip = time.Since(began)
	if c.cfg.SASL == nil {
		return nil
	}
	if err := c.cfg.SASL.authenticate(ctx, conn, secret); err != nil {
		return fmt.Errorf("broker %s: %w", conn.name(), err)
	}
	if !conn.renewAt.IsZero() {
		conn.renewalSASL = c.cfg.SASL
		conn.writeSem = make(chan struct{}, 1)
	}
	return nil
}

// connToNode returns the control connection to a broker of the latest metadata, dialing it if necessary.
func (c *Client) connToNode(ctx context.Context, node int32) (*Conn, error) {
	addr, err := c.address(node)
	if err != nil {
		return nil, err
	}
	return c.connTo(ctx, node, addr)
}

// connTo returns the control connection to addr, dialing it if necessary.
func (c *Client) connTo(ctx context.Context, node int32, addr string) (*Conn, error) {
	s, err := c.controlConn(addr)
	if err != nil {
		return nil, err
	}
	return s.Get(ctx, func(ctx context.Context) (*Conn, error) { return c.dial(ctx, node, addr) })
}

func (c *Client) controlConn(addr string) (*controlConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	s, ok := c.control[addr]
	if !ok {
		s = new(controlConn)
		c.control[addr] = s
	}
	return s, nil
}

// request sends req to one broker over its control connection, and returns the response.
func request[R kmsg.Response](ctx context.Context, c *Client, node int32, req kmsg.Request) (R, error) {
	var zero R
	conn, err := c.connToNode(ctx, node)
	if err != nil {
		return zero, err
	}
	return do[R](ctx, conn, req)
}

// requestAny tries req on each broker returned by c.addresses until one responds. It returns ErrNoBroker if
// none does, or ErrTooOld if a broker does not support the request.
func requestAny[R kmsg.Response](ctx context.Context, c *Client, req kmsg.Request) (R, error) {
	var zero R
	var failures []error
	for _, a := range c.addresses() {
		conn, err := c.connTo(ctx, a.node, a.addr)
		if err == nil {
			var resp R
			if resp, err = do[R](ctx, conn, req); err == nil || errors.Is(err, ErrTooOld) {
				return resp, err
			}
		}
		if ctx.Err() != nil {
			return zero, ctx.Err()
		}
		failures = append(failures, err)
	}
	return zero, fmt.Errorf("%w: %w", ErrNoBroker, errors.Join(failures...))
}

type nodeAddress struct {
	node int32 // -1 for a bootstrap address
	addr string
}

// maxBrokersTried is the number of known brokers to try before falling back to the bootstrap addresses.
const maxBrokersTried = 3

// addresses returns the addresses to try, in order: a few brokers from the metadata, then the bootstrap
// addresses, each group shuffled. Those with an open connection come first, which saves a handshake.
// Addresses whose last dial failed go to the end, because a cluster can
// advertise addresses that are unreachable from here and each attempt may take the full DialTimeout.
func (c *Client) addresses() []nodeAddress {
	c.mu.Lock()
	defer c.mu.Unlock()
	var brokers, all []nodeAddress
	for node, addr := range c.brokers {
		brokers = append(brokers, nodeAddress{node, addr})
	}
	rand.Shuffle(len(brokers), func(i, j int) { brokers[i], brokers[j] = brokers[j], brokers[i] })
	preferOpen := !c.distrusted.Swap(false)
	rank := func(a nodeAddress) int {
		switch s := c.control[a.addr]; {
		case preferOpen && c.openConn(a.addr) != nil:
			return -1
		case s != nil && s.HasFailed():
			return 1
		}
		return 0
	}
	byRank := func(a, b nodeAddress) int { return rank(a) - rank(b) }
	slices.SortStableFunc(brokers, byRank)
	all = append(all, brokers[:min(len(brokers), maxBrokersTried)]...)
	for _, i := range rand.Perm(len(c.cfg.Brokers)) {
		bootstrap := nodeAddress{-1, c.cfg.Brokers[i]}
		if !slices.ContainsFunc(all, func(a nodeAddress) bool { return a.addr == bootstrap.addr }) {
			all = append(all, bootstrap)
		}
	}
	slices.SortStableFunc(all, byRank)
	return all
}
