package admin

import (
	"errors"
	"net"
	"net/http"
	"os"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

var errStarting = fault.Unavailable.Errorf("the gateway is starting, which can take minutes on a slow disk; try again")

// EarlySocket is a gateway's socket until its Server can listen. It rejects all requests as "unavailable", which lets
// commands tell a gateway that is opening a slow disk from none. Its methods do nothing on a nil EarlySocket.
type EarlySocket struct {
	listener *net.UnixListener // nil after take
	ended    chan struct{}
}

// ListenEarly opens the socket at path. The caller must have locked the data directory, so that no other gateway is replacing the
// socket too. It returns nil after an error, which [Server.Listen] then reports.
func ListenEarly(path string) *EarlySocket {
	l, err := listenUnix(path)
	if err != nil {
		return nil
	}
	e := &EarlySocket{listener: l.(*net.UnixListener), ended: make(chan struct{})}
	reject := func(w http.ResponseWriter, r *http.Request) { api.WriteError(w, r, errStarting) }
	server := &http.Server{Handler: http.HandlerFunc(reject), ReadTimeout: api.ReadTimeout}
	server.SetKeepAlivesEnabled(false)
	go func() {
		defer close(e.ended)
		_ = server.Serve(lentListener{l}) // the error only says that it was taken
	}()
	return e
}

// take stops rejecting requests, and returns the open socket, or nil. New connections wait for its next owner.
func (e *EarlySocket) take() net.Listener {
	if e == nil || e.listener == nil {
		return nil
	}
	l := e.listener
	e.listener = nil
	_ = l.SetDeadline(time.Now()) // these fail only if it is closed
	<-e.ended
	_ = l.SetDeadline(time.Time{})
	return l
}

// Close closes the socket, unless a Server has taken it.
func (e *EarlySocket) Close() {
	if l := e.take(); l != nil {
		l.Close()
	}
}

// lentListener seems to be closed once its deadline has passed, but stays open.
type lentListener struct{ net.Listener }

func (l lentListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, net.ErrClosed
	}
	return c, err
}

func (lentListener) Close() error { return nil }

// listenSocket returns the server's socket.
func (s *Server) listenSocket() (net.Listener, error) {
	if l := s.Early.take(); l != nil {
		return l, nil
	}
	return listenUnix(s.Socket)
}
