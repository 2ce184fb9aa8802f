package mqtt

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/problem"
	"cistern/gossip/base/retry"
)

// tcpKeepAlive is the interval between TCP keep-alive probes, which detect dead clients that use no MQTT keep
// alive. It is short enough for NAT routers that drop idle connections after a few minutes, and long enough
// for metered networks.
const tcpKeepAlive = 2 * time.Minute

var listenConfig = net.ListenConfig{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: tcpKeepAlive, Interval: 30 * time.Second, Count: 4}}

// Loopback reports whether the listener is reachable only from this host.
func (l Listener) Loopback() bool { return admission.IsLoopback(l.Address) }

func (l Listener) hasTLS() bool { return l.CertFile != "" }

// Network returns the network to pass to net.Listen. With plain "tcp", 0.0.0.0 would also accept IPv6
// clients, bypassing an IPv4 firewall, and [::] would also accept IPv4 clients. Only an address without a
// host listens on both.
func (l Listener) Network() string {
	switch host, _, _ := net.SplitHostPort(l.Address); host {
	case "0.0.0.0":
		return "tcp4"
	case "::":
		return "tcp6"
	}
	return "tcp"
}

// Listen opens all listeners. If one fails, it closes the others and returns an error that wraps the network
// error.
func (s *Server) Listen() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.listeners) > 0 {
		return nil
	}
	for _, l := range s.config.Listeners {
		bound, err := s.listen(l)
		if err != nil {
			for _, open := range s.listeners {
				open.Close()
			}
			s.listeners = nil
			return fmt.Errorf("mqtt: listener %q: %w", l.Address, err)
		}
		s.listeners = append(s.listeners, bound)
	}
	for _, l := range s.listeners {
		if host, _, _ := net.SplitHostPort(l.config.Address); host == "localhost" {
			// Go listens only on 127.0.0.1, but some clients try only ::1. An error means that IPv6 is
			// unavailable, or that another listener has this address.
			_, port, _ := net.SplitHostPort(l.Addr().String())
			l.ipv6Loopback, _ = listenConfig.Listen(context.Background(), "tcp6", net.JoinHostPort("::1", port))
		}
	}
	return nil
}

// listener is an open listener.
type listener struct {
	net.Listener
	ipv6Loopback net.Listener // on ::1 if the host is localhost; otherwise nil
	config       Listener
	anonymous    bool             // clients need no user name
	connections  *admission.Table // nil without MaxConnections
	extraWeight  float64          // with TLS, a connection counts as this many more toward the shared limit
	certs        *certs.Reloader  // nil without TLS
	tls          *tls.Config
	aclFile      atomic.Pointer[string] // replaces config.ACLFile; nil before Server.Reload

	// ignoresPasswords is true if the listener accepts any user name unverified, even though it may belong to
	// a real user.
	ignoresPasswords bool
}

func (s *Server) listen(l Listener) (*listener, error) {
	ln, err := listenConfig.Listen(context.Background(), l.Network(), l.Address)
	if err != nil {
		return nil, err
	}
	bound := &listener{Listener: ln, config: l, anonymous: s.allowsAnonymous(l, ln.Addr()), ignoresPasswords: s.ignoresPasswords(l)}
	bytesEach := plainConnectionBytes
	if l.hasTLS() {
		bytesEach = tlsConnectionBytes
		bound.certs = l.Server.Open()
		bound.tls = bound.certs.Config()
	}
	if l.MaxConnections > 0 {
		bound.connections = admission.NewTable(s.maxConnections(bytesEach), l.MaxConnections, "connections", s.connectionLimit(&l), s.problems.ReportShortage)
	} else { // TLS is charged for each connection, so that an unused listener takes nothing from the others
		bound.extraWeight = float64(s.maxConnections(plainConnectionBytes))/float64(s.maxConnections(bytesEach)) - 1
	}
	return bound, nil
}

// Close closes the sockets of the listener.
func (l *listener) Close() error {
	if l.ipv6Loopback != nil {
		l.ipv6Loopback.Close()
	}
	return l.Listener.Close()
}

// allowsAnonymous reports whether clients may connect without a user name. bound is the address of the open
// listener.
func (s *Server) allowsAnonymous(l Listener, bound net.Addr) bool {
	localWithoutUsers := s.config.Auth == nil && addressOf(bound).IsLoopback()
	return l.Anonymous || (localWithoutUsers && l.Passwords != RejectPasswords)
}

// ignoresPasswords computes listener.ignoresPasswords. Without Auth, the only real users are those named by
// certificates.
func (s *Server) ignoresPasswords(l Listener) bool {
	hasCertificateUsers := slices.ContainsFunc(s.config.Listeners, func(l Listener) bool { return l.CAFile != "" && l.CertificateUser != certs.NoUser })
	return l.Passwords == IgnorePasswords || (s.config.Auth == nil && hasCertificateUsers)
}

// Addrs returns the addresses of the open listeners, in the order of Config.Listeners.
func (s *Server) Addrs() []net.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	var addrs []net.Addr
	for _, l := range s.listeners {
		addrs = append(addrs, l.Addr())
	}
	return addrs
}

// ClientsByListener returns the number of connected clients for each of the addresses that Addrs returns.
func (s *Server) ClientsByListener() map[string]int64 {
	counts := map[*listener]int64{}
	for _, c := range s.connectedClients() {
		counts[c.listener]++
	}
	byAddress := map[string]int64{}
	for l, n := range counts {
		byAddress[l.Addr().String()] = n
	}
	return byAddress
}

// accept accepts connections until the listener is closed. It keeps going after any error: if the process is
// out of file descriptors, some will be freed as clients disconnect.
func (s *Server) accept(ctx context.Context, l *listener, socket net.Listener) {
	for {
		nc, err := retry.Accept(ctx, socket.Accept, func(err error) {
			s.count.acceptErrors.Inc()
			s.connectionTable(l).EvictPending()
			s.problems.add(problem.Problem{Kind: problem.DevicesLimited, Reason: err.Error() + " (LimitNOFILE in the service's unit, or ulimit -n)"})
		})
		if err != nil {
			return
		}
		s.handleConn(l.open(nc), l)
	}
}

// handleConn starts serving a new connection, or closes it if a limit has been reached.
func (s *Server) handleConn(nc net.Conn, l *listener) {
	if !s.failures.Allows(addressOf(nc.RemoteAddr()), time.Now()) {
		s.count.connectsRejected(rejectedFailures).Inc()
		s.problems.add(problem.Problem{Kind: problem.DevicesLimited, Address: remoteIP(nc), Reason: fmt.Sprintf("more than %d failed connections per second", s.limits.FailureRate)})
		nc.Close()
		return
	}
	if !s.admit(nc, l) {
		nc.Close()
	}
}

// addressOf returns the IP address of a, or the zero Addr if a has none.
func addressOf(a net.Addr) netip.Addr {
	if tcp, ok := a.(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// remoteIP returns the IP address of the client, or "" if it has none.
func remoteIP(nc net.Conn) string {
	if a := addressOf(nc.RemoteAddr()); a.IsValid() {
		return a.String()
	}
	return ""
}
