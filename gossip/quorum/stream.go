package quorum

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/controller"
	"cistern/gossip/transport"
)

// streamLayer implements raft.StreamLayer on the site port.
//
// Raft addresses have the form "name@host:port", and the name is verified on every new connection. Otherwise,
// if an address were reassigned to another gateway, that gateway's responses would count twice toward a
// majority. The names also keep the addresses distinct while two gateways swap them, which matters because
// raft rejects duplicate addresses.
//
// Each connection starts with the caller's site ID. A primary that returns after its standby was promoted
// elects itself, possibly in a later term, and raft would let it overwrite the new primary's log.
type streamLayer struct {
	net.Listener
	port    Port
	address string
	site    func() string   // the ID of this gateway's site
	ctx     context.Context // canceled by Close to abort dials in progress
	cancel  func()
	closed  func(name string) // called when an inbound connection is closed

	mu    sync.Mutex
	conns map[net.Conn]struct{} // inbound and outbound; nil after Close
}

// siteHeader is a site ID, padded with zeros.
type siteHeader [controller.MaxSiteIDBytes]byte

func newStreamLayer(c *Config, site func() string) *streamLayer {
	s := &streamLayer{Listener: c.Port.Listener(ProtocolRaft), port: c.Port, address: joinPeer(c.Name, c.Address),
		site: site, conns: map[net.Conn]struct{}{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Dial implements raft.StreamLayer.
func (s *streamLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.ctx, timeout)
	defer cancel()
	name, addr := splitPeer(string(to))
	c, err := dialPeer(ctx, s.port, name, addr, ProtocolRaft)
	if err != nil {
		return nil, err
	}
	var site siteHeader
	copy(site[:], s.site())
	if _, err := c.Write(site[:]); err != nil {
		return nil, errors.Join(err, closeNow(c))
	}
	return s.track(c, "")
}

// dialPeer connects to a gateway within dialTimeout and verifies its name.
func dialPeer(ctx context.Context, p Port, name, addr, protocol string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	c, err := transport.DialGateway(ctx, p.Dial, name, addr, protocol)
	if err != nil {
		return nil, fmt.Errorf("gateway %s at %s: %w", name, addr, err)
	}
	return c, nil
}

func joinPeer(name, addr string) string { return name + "@" + addr }

func splitPeer(peer string) (name, addr string) {
	if i := strings.LastIndexByte(peer, '@'); i >= 0 {
		return peer[:i], peer[i+1:]
	}
	return "", peer
}

// Accept implements net.Listener.
func (s *streamLayer) Accept() (net.Conn, error) {
	c, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return s.track(c, transport.PeerName(c))
}

// Addr implements net.Listener. It returns the address that other gateways use.
func (s *streamLayer) Addr() net.Addr { return siteAddr(s.address) }

// Close implements net.Listener. It also closes all connections, because raft's transport would leave them
// open and leak a goroutine for each.
func (s *streamLayer) Close() error {
	s.cancel()
	err := s.Listener.Close()
	s.mu.Lock()
	conns := s.conns
	s.conns = nil
	s.mu.Unlock()
	for c := range conns {
		c.Close()
	}
	return err
}

// track registers a connection so that Close can close it. caller is the gateway that dialed it, or "" for an
// outbound connection.
func (s *streamLayer) track(c net.Conn, caller string) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns == nil {
		c.Close()
		return nil, net.ErrClosed
	}
	t := &trackedConn{Conn: c, layer: s, caller: caller}
	s.conns[t] = struct{}{}
	return t, nil
}

type trackedConn struct {
	net.Conn
	layer    *streamLayer
	caller   string
	admitted bool // the siteHeader of an inbound connection has been checked
}

// Read implements net.Conn. It checks the caller's site here, so that a slow caller does not block Accept.
func (c *trackedConn) Read(b []byte) (int, error) {
	if c.caller != "" && !c.admitted {
		var site siteHeader
		if _, err := io.ReadFull(c.Conn, site[:]); err != nil {
			return 0, err
		}
		if Supersedes(c.layer.site(), strings.TrimRight(string(site[:]), "\x00")) {
			return 0, io.EOF // raft would log any other error at each attempt
		}
		c.admitted = true
	}
	return c.Conn.Read(b)
}

func (c *trackedConn) Close() error {
	c.layer.mu.Lock()
	delete(c.layer.conns, c)
	c.layer.mu.Unlock()
	if c.caller != "" {
		c.layer.closed(c.caller)
	}
	return closeNow(c.Conn)
}

// closeNow closes a connection without sending a TLS close_notify alert, which would block for up to 5 s for
// each peer that is not reading.
func closeNow(c net.Conn) error {
	if below, ok := c.(interface{ NetConn() net.Conn }); ok {
		return below.NetConn().Close()
	}
	return c.Close()
}

// siteAddr is a string that implements net.Addr.
type siteAddr string

func (siteAddr) Network() string  { return "tcp" }
func (a siteAddr) String() string { return string(a) }

// addressBook implements raft.ServerAddressProvider. It holds the gateways' current addresses from gossip,
// which are more recent than those in the raft configuration.
type addressBook struct {
	self    string
	servers func() []Server // the raft configuration, as a fallback for gateways that gossip has not reported

	mu    sync.Mutex
	addrs map[string]string
}

// ServerAddr implements raft.ServerAddressProvider.
func (b *addressBook) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	addr, ok := b.lookup(string(id))
	if !ok {
		return "", fmt.Errorf("the address of gateway %s is unknown", id)
	}
	return raft.ServerAddress(joinPeer(string(id), addr)), nil
}

func (b *addressBook) lookup(name string) (string, bool) {
	b.mu.Lock()
	addr, ok := b.addrs[name]
	b.mu.Unlock()
	if ok {
		return addr, true
	}
	for _, s := range b.servers() {
		if s.Name == name {
			return s.Address, true
		}
	}
	return "", false
}

func (b *addressBook) set(name, addr string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if name != b.self && addr != "" {
		b.addrs[name] = addr
	}
}
