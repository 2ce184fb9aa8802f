// Package transport implements the site port, the single TCP port that carries all connections between
// gateways.
//
// Connections use mutual TLS 1.3 with certificates derived from the site key (see gossip/transport/sitekey).
// ALPN (RFC 7301) selects the protocol, and with it the component that receives the connection. As a result
// there is only one port to open in a firewall, and every protocol is authenticated.
//
//	           ┌───────────────┐ cistern-raft    ┌──────────┐
//	peer ─TCP─▶│ limit ─TLS 1.3│────────────────▶│ Listener │──▶ Accept
//	           │               │ cistern-kafka   ├──────────┤
//	           │               │────────────────▶│ Listener │──▶ Accept
//	           └───────────────┘ anything else   └──────────┘
//	                                 rejected
//
// Start with [Port.Listener], which accepts the connections for a protocol, and [Port.Dial], which connects
// to another gateway. [PeerName] returns the name of the other gateway. Commands that run on an operator's
// workstation use a [Dialer]. [Port.GuestListener] is for hosts that have been invited to the site and do not
// have its key yet.
//
// Anyone can connect, so all work before authentication is bounded: at most MaxHandshakes handshakes run at a
// time, each for at most HandshakeTimeout. Beyond that, the port aborts the oldest handshake from the address
// that has the most. A gateway authenticates within milliseconds, so it can connect even during a flood from
// other addresses.
//
// TCP closes a connection, even an idle one, once the peer's host has not responded for DeadPeerTimeout.
// [Port.Probe] diagnoses a link that does not work.
package transport

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"cistern/gossip/base/fault"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/retry"
	"cistern/gossip/transport/sitekey"
)

// Limits of a site port.
const (
	MaxHandshakes    = 32              // concurrent handshakes
	HandshakeTimeout = 5 * time.Second // timeout for a handshake and for Dial
	MaxConnections   = 256             // open connections per protocol
	MaxPending       = 64              // connections waiting for Accept, per protocol
)

// ErrUnknownProtocol means that the other gateway has no listener for the protocol. It may be starting,
// stopping or running an incompatible version: a protocol's name includes its version, as in "cistern-raft/1".
var ErrUnknownProtocol = fault.Unavailable.Errorf("the other gateway does not serve this protocol")

// Port is a gateway's site port. Listen opens it, and Run accepts connections.
type Port struct {
	Logger *slog.Logger // set before Run; slog.Default if nil

	dialer  Dialer
	ln      *net.TCPListener
	pending pendingConns
	limiter func() *loglimit.Logger // created on first use, because Logger is set after Listen
	stats   stats
	links   links

	mu        sync.Mutex
	closed    bool
	listeners map[string]*listener
	conns     map[*conn]struct{} // accepted and not yet closed
}

// Listen opens the site port of the gateway with the given name. It also accepts peers that use one of the
// older keys. To release the port, call Close or cancel Run. Listen fails if [sitekey.CheckName] rejects the
// name; other errors come from the network, such as syscall.EADDRINUSE.
func Listen(addr string, key sitekey.Key, name string, older ...sitekey.Key) (*Port, error) {
	dialer, err := NewDialer(key, name, older...)
	if err != nil {
		return nil, err
	}
	ln, err := (&net.ListenConfig{KeepAliveConfig: keepAlive}).Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("site port: %w", err)
	}
	p := &Port{dialer: *dialer, ln: ln.(*net.TCPListener), links: links{dialing: map[string]time.Time{}, small: map[string]bool{}},
		listeners: map[string]*listener{}, conns: map[*conn]struct{}{}}
	p.limiter = sync.OnceValue(func() *loglimit.Logger { return loglimit.New(p.log()) })
	return p, nil
}

// Addr returns the address that the port listens on.
func (p *Port) Addr() net.Addr { return p.ln.Addr() }

// Run accepts connections until ctx is canceled. It then closes the port, its listeners and all accepted
// connections, waits for all handshakes to finish, and returns nil.
func (p *Port) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(ctx, p.Close)
	defer stop()
	var handshakes sync.WaitGroup
	defer handshakes.Wait()
	defer p.Close()

	warn := func(err error) { p.logLimited(slog.LevelWarn, "the site port can't accept connections", "error", err) }
	for {
		raw, err := retry.Accept(ctx, p.ln.AcceptTCP, warn)
		if err != nil {
			return nil
		}
		if c := p.admit(raw); c != nil {
			handshakes.Go(func() { p.handshake(ctx, c) })
		}
	}
}

// Close closes the port, its listeners and all accepted connections. Dialed connections stay open.
func (p *Port) Close() {
	p.mu.Lock()
	p.closed = true
	p.ln.Close() // under the lock, or a second Close could return while the socket is still bound
	listeners := p.listeners
	conns := p.conns
	p.listeners = map[string]*listener{}
	p.conns = map[*conn]struct{}{}
	p.mu.Unlock()

	for _, l := range listeners {
		l.shutdown()
	}
	for c := range conns {
		c.Close()
	}
}
