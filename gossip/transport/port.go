// Package transport has the site port: the one TCP port for all connections between gateways.
//
// Connections use TLS 1.3 with certificates of the site key on both sides (see
// gossip/transport/sitekey). ALPN selects the protocol, and so the part of the gateway that
// gets the connection. So there is one port to open in a firewall, and every
// protocol is authenticated.
//
//	           ┌───────────────┐ cistern-raft    ┌──────────┐
//	peer ─TCP─▶│ limit ─TLS 1.3│────────────────▶│ Listener │──▶ Accept
//	           │               │ cistern-kafka   ├──────────┤
//	           │               │────────────────▶│ Listener │──▶ Accept
//	           └───────────────┘ anything else   └──────────┘
//	                                 refused
//
// Begin with [Port.Listener], which accepts the connections of a protocol, and
// [Port.Dial], which connects to another gateway. PeerName returns the name of the
// other gateway. Commands on an operator's machine use a Dialer. [Port.GuestListener] is for
// machines that are invited to the site, and don't have its key yet.
//
// Anybody can connect, so everything before authentication is limited: at most
// HandshakesMax handshakes run at a time, each for HandshakeTime. If there are more,
// the port ends a handshake of the address that has the most: its oldest one. A gateway authenticates
// within milliseconds, so it can connect even during a flood from other addresses.
//
// TCP closes a connection after SilenceMax without an answer from the peer's machine,
// also if the connection is idle. [Port.Probe] finds out why a link does not work.
package transport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/transport/sitekey"
)

// Limits of a site port.
const (
	HandshakesMax  = 32              // running handshakes
	HandshakeTime  = 5 * time.Second // for a handshake, and for Dial
	ConnectionsMax = 256             // open connections of a protocol
	PendingMax     = 64              // connections of a protocol that wait for Accept
)

// ErrUnknownProtocol means that the other gateway has no listener for the protocol. It may be
// starting or stopping, or have an older version.
var ErrUnknownProtocol = errors.New("the other gateway does not serve this protocol")

// Port is a gateway's site port. Listen opens it, and Run accepts connections.
type Port struct {
	Logger *slog.Logger // set before Run; slog.Default if nil

	dialer  Dialer
	ln      *net.TCPListener
	pending pendingConns
	limiter func() *retry.LogLimiter // made at the first use, since Logger is set after Listen
	stats   stats
	links   links

	mu        sync.Mutex
	closed    bool
	listeners map[string]*listener
	conns     map[*conn]struct{} // accepted and not closed yet
}

// Listen opens the site port of the gateway with the given name. Close it, or end Run. Peers with one of the older
// keys are accepted too.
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
	p.limiter = sync.OnceValue(func() *retry.LogLimiter { return retry.NewLogLimiter(p.log()) })
	return p, nil
}

// Addr returns the address that the port listens on.
func (p *Port) Addr() net.Addr { return p.ln.Addr() }

// Run accepts connections until ctx ends. Then it closes the port, its listeners and all accepted connections, and
// returns nil when all handshakes have ended.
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
	p.ln.Close() // with the lock: a second Close would return while the socket is still bound
	listeners, conns := p.listeners, p.conns
	p.listeners, p.conns = map[string]*listener{}, map[*conn]struct{}{}
	p.mu.Unlock()

	for _, l := range listeners {
		l.end()
	}
	for c := range conns {
		c.Close()
	}
}
