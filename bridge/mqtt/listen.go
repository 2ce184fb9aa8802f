package mqtt

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"cistern/bridge/admission"
	"cistern/gossip/retry"
)

// tcpKeepAlive is the interval of TCP keep-alive probes. They detect lost clients that use no MQTT keep alive. The interval
// is short enough for NAT routers that drop idle connections after some minutes, and long enough for metered networks.
const tcpKeepAlive = 2 * time.Minute

// Loopback reports whether only this machine can reach the listener.
func (l Listener) Loopback() bool { return admission.IsLoopback(l.Address) }

// Listen opens all listeners. If one fails, it closes the others and returns the error.
func (s *Server) Listen() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.listeners) > 0 {
		return nil
	}
	config := net.ListenConfig{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: tcpKeepAlive, Interval: 30 * time.Second, Count: 4}}
	for _, l := range s.config.Listeners {
		ln, err := config.Listen(context.Background(), "tcp", l.Address)
		if err != nil {
			for _, open := range s.listeners {
				open.Close()
			}
			s.listeners = nil
			return fmt.Errorf("mqtt: listener %q: %w", l.Address, err)
		}
		bound := &listener{Listener: ln, config: l, anonymous: s.allowsAnonymous(l, ln.Addr())}
		if l.CertFile != "" {
			bound.certs = l.Server.Open()
			bound.tls = bound.certs.Config()
		}
		s.listeners = append(s.listeners, bound)
	}
	return nil
}

// allowsAnonymous reports whether clients need no user name. bound is the address of the open listener.
func (s *Server) allowsAnonymous(l Listener, bound net.Addr) bool {
	return l.Anonymous || s.config.Auth == nil && addressOf(bound).IsLoopback()
}

// Addrs returns the addresses of the open listeners, in the order of the configuration.
func (s *Server) Addrs() []net.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	var addrs []net.Addr
	for _, l := range s.listeners {
		addrs = append(addrs, l.Addr())
	}
	return addrs
}

// accept accepts connections until the listener is closed. It continues after all errors: if there are no descriptors left,
// there will be some when clients disconnect.
func (s *Server) accept(ctx context.Context, l *listener) {
	for {
		nc, err := retry.Accept(ctx, l.Accept, func(err error) {
			s.count.acceptErrors.Inc()
			s.connections.EndPending()
			s.problems.add(Problem{Kind: DevicesLimited, Reason: err.Error() + " (LimitNOFILE in the service's unit, or ulimit -n)"})
		})
		if err != nil {
			return
		}
		s.handleConn(l.open(nc), l.anonymous)
	}
}

// handleConn starts to serve a new connection, or closes it if a limit is reached.
func (s *Server) handleConn(nc net.Conn, anonymous bool) {
	if !s.failures.Allows(addressOf(nc.RemoteAddr()), time.Now()) {
		s.count.connectsRefused(refusedFailures).Inc()
		s.problems.add(Problem{Kind: DevicesLimited, Address: addressText(nc), Reason: fmt.Sprintf("more than %d connections a second fail", s.limits.FailureRate)})
		nc.Close()
		return
	}
	if !s.admit(nc, anonymous) {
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

// addressText returns the IP address of the client, or "" if it has none.
func addressText(nc net.Conn) string {
	if a := addressOf(nc.RemoteAddr()); a.IsValid() {
		return a.String()
	}
	return ""
}
