// Package basicauth serves web pages to users with a password, by HTTPS with HTTP Basic login.
//
// Before the login a client can only cost a little. It has a few seconds for its request. Connections are limited as in
// bridge/netutil/admission: an address with too many loses its own, and others can still connect. After many wrong passwords an
// address has to wait.
package basicauth

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/problem"
	"cistern/gossip/base/retry"
)

// Limits of a server.
const (
	maxUnauthenticated = 64               // connections without a login
	maxClients         = 64               // connections after it
	failureRate        = 2                // wrong passwords per second from one address (IPv6: /64)
	failureBurst       = 20               // wrong passwords at once
	passwordTime       = 20 * time.Second // for the check of a password, which waits for others
)

// Files are the files that a server needs. They are read again when they change. The tags are the keys in the configuration.
type Files struct {
	CertFile     string `toml:"cert_file"`     // PEM, followed by the certificates of its authorities
	KeyFile      string `toml:"key_file"`      // PEM
	PasswordFile string `toml:"password_file"` // as for MQTT users
}

// Guard admits users to an HTTP server.
type Guard struct {
	users    *users.Verifier
	certs    *certs.Reloader
	table    *admission.Table
	failures *admission.Failures
}

// Open reads the files.
func Open(f Files) (*Guard, error) {
	file, err := users.Watch(f.PasswordFile)
	if err != nil {
		return nil, err
	}
	keeper := certs.Server{CertFile: f.CertFile, KeyFile: f.KeyFile}.Open()
	if _, err := keeper.Certificate(); err != nil {
		return nil, err
	}
	return &Guard{users: users.NewVerifier(file), certs: keeper, table: admission.NewTable(maxUnauthenticated, maxClients, "", "", nil),
		failures: admission.NewFailures(failureRate, failureBurst)}, nil
}

// Problems returns the problems of the files. address names the listener.
func (g *Guard) Problems(address string, now time.Time) []problem.Problem {
	list := auth.CertificateProblems(address, g.certs, now)
	if err := g.users.Problem(); err != nil {
		list = append(list, problem.Problem{Kind: problem.FileInvalid, Reason: err.Error()})
	}
	return list
}

// Protect lets only users reach the handler of a server that has not started. The server has to serve the listener that
// Protect returns, and needs a ReadHeaderTimeout.
func (g *Guard) Protect(s *http.Server, l net.Listener) net.Listener {
	s.Handler = g.requireUser(s.Handler)
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return context.WithValue(ctx, connKey{}, c.(*tls.Conn).NetConn())
	}
	return tls.NewListener(&admission.Listener{Listener: l, Table: g.table, Failures: g.failures}, g.certs.Config())
}

// connKey is the key of a request's *admission.NetConn in its context.
type connKey struct{}

func (g *Guard) requireUser(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := r.Context().Value(connKey{}).(*admission.NetConn)
		user, _, _ := r.BasicAuth()
		account := g.users.Account(user) // before the check of the password, which may take long
		err := g.checkUser(r, c)
		if err == nil {
			ctx, cancel := g.whileValid(r.Context(), user, account)
			defer cancel()
			h.ServeHTTP(w, r.WithContext(ctx))
			return
		}
		status := http.StatusUnauthorized
		if errors.Is(err, auth.ErrBadCredentials) {
			g.failures.Add(c.From, time.Now())
		} else if !errors.Is(err, errNoLogin) {
			status = http.StatusServiceUnavailable // the password could not be checked
		}
		w.Header().Set("WWW-Authenticate", `Basic realm="Cistern", charset="UTF-8"`)
		http.Error(w, err.Error(), status)
	})
}

var errNoLogin = errors.New("log in with a user name and a password")

func (g *Guard) checkUser(r *http.Request, c *admission.NetConn) error {
	user, password, ok := r.BasicAuth()
	if !ok {
		return errNoLogin
	}
	ctx, cancel := context.WithTimeout(r.Context(), passwordTime)
	defer cancel()
	if err := g.users.Authenticate(ctx, c.From, user, []byte(password)); err != nil {
		return err
	}
	if !c.Slot.Authenticate(user, false) {
		c.Close()
	}
	return nil
}

// whileValid returns a context that ends when the password of a user is no longer the given one. Responses such as /tail last
// for hours, and must not outlive their login.
func (g *Guard) whileValid(ctx context.Context, user string, account auth.Account) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for retry.Sleep(ctx, auth.RecheckInterval) == nil && g.users.Account(user) == account {
		}
	}()
	return ctx, cancel
}
