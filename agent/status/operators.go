package status

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"

	"cistern/agent/operator"
)

// requireOperator refuses orders of clients that are no operators, and logs the others.
func (s *Server) requireOperator(mux *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, pattern := mux.Handler(r)
		var by operator.PublicKey
		if needsOperator(pattern) {
			state, _ := r.Context().Value(tlsStateKey{}).(tls.ConnectionState)
			var err error
			if by, err = s.AdmitOperator(state); err != nil {
				s.logger().Warn("status: refused an order through the site port", "order", r.URL.Path, "from", r.RemoteAddr, "error", err)
				writeJSON(w, http.StatusForbidden, errorBody{err.Error()})
				return
			}
		}
		if r.Method == http.MethodPost {
			s.logger().Info("status: got an order through the site port", "order", r.URL.Path, "from", r.RemoteAddr, "operator", by.Label())
		}
		mux.ServeHTTP(w, r)
	})
}

// tlsListener accepts *tls.Conn, and adds their TLS state to the client's address. netutil.LimitListener wraps the
// connections, but not the addresses.
type tlsListener struct{ net.Listener }

// Accept implements net.Listener.
func (l tlsListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if t, ok := c.(*tls.Conn); ok {
		return tlsConn{t}, err
	}
	return c, err
}

type tlsConn struct{ *tls.Conn }

// RemoteAddr implements net.Conn.
func (c tlsConn) RemoteAddr() net.Addr { return tlsAddr{c.Conn.RemoteAddr(), c.ConnectionState()} }

type tlsAddr struct {
	net.Addr
	state tls.ConnectionState
}

type tlsStateKey struct{}

// withTLSState adds the TLS state of a connection from a tlsListener to the context of its requests.
func withTLSState(ctx context.Context, c net.Conn) context.Context {
	if a, ok := c.RemoteAddr().(tlsAddr); ok {
		return context.WithValue(ctx, tlsStateKey{}, a.state)
	}
	return ctx
}
