package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"golang.org/x/net/netutil"

	"cistern/agent/admin/audit"
	"cistern/agent/admin/basicauth"
	"cistern/agent/admin/topics"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/users"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/quota"
)

// These limits keep the server from taking much memory or time away from the journal.
const (
	maxHeaderBytes         = 32 << 10 // the cursors of a topic's history have an offset for each partition
	idleTimeout            = 60 * time.Second
	maxConnections         = 64 // per listener
	maxRemotes             = 16 // connections through the site port; further ones wait in its listener
	maxTails               = 4  // for each group of clients; see Server.tailLimitFor
	defaultShutdownTimeout = time.Second
)

// Gatherer provides the data that a Server serves. It must be safe for concurrent use.
type Gatherer interface {
	// Status returns the gateway's current state.
	Status() *api.Document
	// Devices returns the MQTT clients that match q.
	Devices(ctx context.Context, q api.DeviceQuery) *api.DeviceList
	// Tail calls emit for each committed record that matches q, in order per partition, until ctx is done,
	// emit fails, or q.Limit is reached.
	Tail(ctx context.Context, q api.TailQuery, emit func(*api.TailRecord) error) error
}

// Server serves a gateway's state and accepts admin requests for it. See the package comment.
type Server struct {
	Socket   string           // path of the unix socket; "" for none
	HTTP     string           // TCP address; "" for none
	Hosts    []string         // additional host names for HTTP; see admission.Hosts
	Auth     *basicauth.Guard // authenticates users of the TCP address; nil only on loopback
	Web      WebAccess        // what the users of the TCP address may see and do
	Gatherer Gatherer
	Remote   net.Listener // connections from clients that have proved they have the site key; may be nil

	// AdmitOperator returns the operator behind a connection from Remote; see operator.Authenticator.
	AdmitOperator func(tls.ConnectionState) (operator.PublicKey, error)

	// Identify names the client behind a connection from Remote, for the audit log. It may be nil.
	Identify func(tls.ConnectionState) string
	Audit    *audit.Log // may be nil

	Layers func() config.Layers // see api.Client.Layers; may be nil

	// Gateway returns a client for another gateway of the site, or nil if name is this gateway. If Gateway is
	// nil, the server never forwards requests.
	Gateway func(name string) (*api.Client, error)

	Replay ReplayFunc     // may be nil
	Sets   []*metrics.Set // additional counters for /metrics

	// WebUI serves the web UI and its data; see package webui. WebUIWithoutDevices does the same for viewers
	// that may not see the names of devices. Any of these may be nil.
	WebUI, WebUIWithoutDevices http.Handler
	Topics                     *topics.Browser

	ReportEvery time.Duration // the interval announced in the Reports that the server builds

	Bundle map[string]func(io.Writer) error // parts of a support bundle, by name

	Log *slog.Logger

	Early *EarlySocket // Listen takes the socket over from it; may be nil

	handlers        map[*api.Route]api.Handler // see Register
	shutdownTimeout time.Duration              // how long to wait for in-flight requests on shutdown; 0 means defaultShutdownTimeout
	adminTails      tailLimit                  // through the socket and the site port
	actorTails      tailLimit                  // of the viewers that may act
	viewerTails     tailLimit                  // of the other viewers
	topicQueries    *quota.Pool
	forwards        *quota.Pool
	tcp             net.Addr // nil if HTTP is "", or after tcpErr
	tcpErr          error
	listeners       []net.Listener
	servers         []*http.Server
}

// NewServer returns a server with only its addresses and authentication configured. If other hosts can reach the
// TCP address, or if c has a certificate for it, it serves HTTPS, and only to the users of v. The data
// directory must exist.
func NewServer(c *config.Config, v *users.Verifier) (s *Server, err error) {
	s = &Server{HTTP: c.Status.HTTP, Hosts: c.Status.Hosts}
	if s.Socket, err = c.SocketPath(); err != nil {
		return nil, err
	}
	switch {
	case c.Status.CertFile != "":
		s.Auth, err = basicauth.NewGuard(v, c.Status.CertFile, c.Status.KeyFile)
	case s.HTTP != "" && !admission.IsLoopback(s.HTTP):
		s.Auth, s.tcpErr = selfSignedGuard(&c.Gateway, v) // a full disk must not keep the gateway from starting
	}
	return s, err
}

// Listen opens the socket and the TCP address. Run closes them. If the TCP address is in use or has no
// certificate, the server runs without it, and HTTPError returns the reason.
func (s *Server) Listen() error {
	s.topicQueries = quota.NewPool("topic queries", maxTopicQueries, api.WriteTimeout, nil)
	s.forwards = quota.NewPool("forwarded requests", maxForwards, api.WriteTimeout, nil)
	if s.Socket != "" {
		unix, err := s.listenSocket()
		if err != nil {
			return fmt.Errorf("status socket: %w", err)
		}
		s.add(peerListener{unix}, dataOwner, maxConnections)
	}
	if s.Remote != nil {
		s.add(peerListener{s.Remote}, sitePort, maxRemotes)
	}
	if s.HTTP == "" || s.tcpErr != nil {
		return nil
	}
	tcp, err := s.listenTCP()
	if errors.Is(err, syscall.EADDRINUSE) {
		s.tcpErr = err
		return nil
	}
	if err != nil {
		for _, l := range s.listeners {
			l.Close()
		}
		return fmt.Errorf("status http: %w", err)
	}
	clients := loopback
	if s.Auth != nil {
		clients = authenticated
	}
	s.tcp = tcp.Addr()
	s.add(tcp, clients, maxConnections)
	return nil
}

// listenTCP opens the TCP address. Without authentication, it must be a loopback address.
func (s *Server) listenTCP() (net.Listener, error) {
	l, err := net.Listen("tcp", s.HTTP)
	if err != nil {
		return nil, err
	}
	if s.Auth == nil && !l.Addr().(*net.TCPAddr).IP.IsLoopback() {
		l.Close()
		return nil, fmt.Errorf("%s resolves to %s, which other hosts can reach: write the IP address", s.HTTP, l.Addr())
	}
	return l, nil
}

// Addr returns the address of the TCP listener, or nil if the server has only the unix socket.
func (s *Server) Addr() net.Addr { return s.tcp }

// HTTPError returns the reason why the server runs without its TCP address, or nil.
func (s *Server) HTTPError() error { return s.tcpErr }

// URL returns the address of the web UI for a browser on this host, or "" if the server has none.
func (s *Server) URL() string {
	if s.tcp == nil {
		return ""
	}
	u := url.URL{Scheme: "http", Host: s.tcp.String()}
	if s.Auth != nil {
		u.Scheme = "https"
	}
	if a := s.tcp.(*net.TCPAddr); a.IP.IsUnspecified() {
		u.Host = net.JoinHostPort("localhost", strconv.Itoa(a.Port))
	}
	return u.String()
}

// add creates an HTTP server for l. Run starts it.
func (s *Server) add(l net.Listener, clients audience, connections int) {
	srv := &http.Server{
		Handler:           s.reportPanics(s.handler(clients)),
		ReadHeaderTimeout: api.ReadTimeout, // not ReadTimeout, which would cut off a tail
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ConnContext:       withPeer,
		ErrorLog:          slog.NewLogLogger(s.logger().Handler(), slog.LevelDebug),
	}
	switch clients {
	case authenticated:
		l = s.Auth.Protect(srv, l)
	case loopback:
		l = &admission.Listener{Listener: l, Table: admission.NewTable(connections, 0, "", "", nil)}
	default: // these clients are authenticated, so excess connections can wait
		l = netutil.LimitListener(l, connections)
	}
	if clients.hasWebUI() {
		srv.Handler = s.auditDenials(clients, srv.Handler)
	}
	s.listeners = append(s.listeners, l)
	s.servers = append(s.servers, srv)
}

// Run serves until ctx is done, and then cancels all requests, including tails.
func (s *Server) Run(ctx context.Context) error {
	ended := make(chan error, len(s.servers))
	for i, srv := range s.servers {
		srv.BaseContext = func(net.Listener) context.Context { return ctx }
		go func() { ended <- srv.Serve(s.listeners[i]) }()
	}
	var err error
	running := len(s.servers)
	select {
	case <-ctx.Done():
	case err = <-ended:
		running--
	}
	for _, srv := range s.servers {
		s.stop(srv)
	}
	for ; running > 0; running-- {
		<-ended //nolint:errcheck // the error only says that it was stopped
	}
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("status server: %w", err)
}

// stop waits up to shutdownTimeout for in-flight requests, then closes all connections.
func (s *Server) stop(srv *http.Server) {
	ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(s.shutdownTimeout, defaultShutdownTimeout))
	defer cancel()
	if srv.Shutdown(ctx) != nil {
		srv.Close()
	}
}

func (s *Server) logger() *slog.Logger { return cmp.Or(s.Log, slog.New(slog.DiscardHandler)) }

// TrySocket returns the error that Listen would for a socket at path. It uses the unused path probe on the same file
// system, because a gateway may be running or starting.
func TrySocket(path, probe string) error {
	if info, err := os.Lstat(path); err == nil && info.Mode()&os.ModeSocket != 0 {
		return nil
	} else if err == nil {
		return errNotSocket(path)
	}
	l, err := listenUnix(probe)
	if op, ok := errors.AsType[*net.OpError](err); ok {
		op.Addr = &net.UnixAddr{Net: "unix", Name: path}
	}
	if err != nil {
		return err
	}
	return l.Close()
}

func errNotSocket(path string) error {
	return fmt.Errorf("%s exists and is not a socket; remove it, or set another path: socket in [status]", path)
}

// listenUnix opens a socket that only the current user can connect to. It replaces a stale socket file left
// by an agent that was killed.
func listenUnix(path string) (net.Listener, error) {
	if info, err := os.Lstat(path); err == nil {
		if info.Mode()&os.ModeSocket == 0 {
			return nil, errNotSocket(path)
		}
		if c, err := net.DialTimeout("unix", path, time.Second); err == nil {
			c.Close()
			return nil, fmt.Errorf("%s is in use by another process", path)
		}
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	} else if !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		if info, err := os.Lstat(path); err == nil && info.Mode().IsRegular() {
			_ = os.Remove(path) // exFAT on FUSE leaves a file, which would hide the cause at the next start
		}
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}
