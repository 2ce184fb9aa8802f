package admin

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/sys"
)

// requireOperator rejects admin requests from clients that are not operators.
func (s *Server) requireOperator(mux *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, pattern := mux.Handler(r)
		if needsOperator(pattern) {
			if _, err := s.AdmitOperator(requestPeer(r).tls); err != nil {
				denied := s.newRecord(sitePort, r, auditAction(pattern))
				denied.Result = audit.Denied
				s.Audit.AddOnce(denied)
				api.WriteError(w, r, fault.Forbidden.Wrap(err))
				return
			}
		}
		mux.ServeHTTP(w, r)
	})
}

// peer is a client's address together with the identity that its connection proves. The identity travels in
// the address because netutil.LimitListener wraps connections, but not their addresses.
type peer struct {
	net.Addr
	tls tls.ConnectionState // set on the site port
	uid int                 // set on the unix socket; -1 if unknown
}

// peerListener accepts connections whose RemoteAddr is a peer.
type peerListener struct{ net.Listener }

// Accept implements net.Listener.
func (l peerListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	p := peer{Addr: c.RemoteAddr(), uid: -1}
	switch c := c.(type) {
	case *tls.Conn:
		p.tls = c.ConnectionState()
	case *net.UnixConn:
		p.uid = sys.PeerUID(c)
	}
	return peerConn{c, p}, nil
}

type peerConn struct {
	net.Conn
	peer peer
}

// RemoteAddr implements net.Conn.
func (c peerConn) RemoteAddr() net.Addr { return c.peer }

type peerKey struct{}

// withPeer adds the peer of a connection from a peerListener to the context of its requests.
func withPeer(ctx context.Context, c net.Conn) context.Context {
	if p, ok := c.RemoteAddr().(peer); ok {
		return context.WithValue(ctx, peerKey{}, p)
	}
	return ctx
}

func requestPeer(r *http.Request) peer {
	p, _ := r.Context().Value(peerKey{}).(peer)
	return p
}
