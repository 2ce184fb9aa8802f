// Package basicauth protects an HTTP server with TLS and HTTP Basic authentication.
//
// An unauthenticated client can consume only limited resources. It has a few seconds to send its request.
// Connections are limited by package admission: an address with too many connections loses its own, so others
// can still connect. An address that sends many wrong passwords is throttled.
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
	maxUnauthenticated = 64               // connections that have not authenticated
	maxClients         = 64               // authenticated connections
	failureRate        = 2                // wrong passwords per second from one address (IPv6: /64)
	failureBurst       = 20               // wrong passwords in a burst
	passwordTimeout    = 20 * time.Second // for a password check, which may queue behind others
)

// Files names the files that a server needs. They are reloaded when they change. The tags are the option
// names in the config.
type Files struct {
	CertFile     string `toml:"cert_file"`     // PEM, followed by its CA certificates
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
	reloader := certs.Server{CertFile: f.CertFile, KeyFile: f.KeyFile}.Open()
	if _, err := reloader.Certificate(); err != nil {
		return nil, err
	}
	return &Guard{users: users.NewVerifier(file), certs: reloader, table: admission.NewTable(maxUnauthenticated, maxClients, "", "", nil),
		failures: admission.NewFailures(failureRate, failureBurst)}, nil
}

// Problems returns any problems with the files. address names the listener.
func (g *Guard) Problems(address string, now time.Time) []problem.Problem {
	list := auth.CertificateProblems(address, g.certs, now)
	if err := g.users.Problem(); err != nil {
		list = append(list, problem.Problem{Kind: problem.FileInvalid, Reason: err.Error()})
	}
	return list
}

// Protect wraps the handler of s so that only authenticated users reach it. s must not have started, must
// have a ReadHeaderTimeout, and must serve the listener that Protect returns.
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
		account := g.users.Account(user) // read before the password check, which may be slow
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
		} else if !errors.Is(err, errNoCredentials) {
			status = http.StatusServiceUnavailable // the password could not be checked
		}
		w.Header().Set("WWW-Authenticate", `Basic realm="Cistern", charset="UTF-8"`)
		http.Error(w, err.Error(), status)
	})
}

var errNoCredentials = errors.New("log in with a user name and a password")

func (g *Guard) checkUser(r *http.Request, c *admission.NetConn) error {
	user, password, ok := r.BasicAuth()
	if !ok {
		return errNoCredentials
	}
	ctx, cancel := context.WithTimeout(r.Context(), passwordTimeout)
	defer cancel()
	if err := g.users.Authenticate(ctx, c.From, user, []byte(password)); err != nil {
		return err
	}
	if !c.Slot.Authenticate(user, false) {
		c.Close()
	}
	return nil
}

// whileValid returns a context that is canceled when the user's account no longer matches account. Responses
// such as /tail last for hours, and must not outlive the credentials that authorized them.
func (g *Guard) whileValid(ctx context.Context, user string, account auth.Account) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for retry.Sleep(ctx, auth.RecheckInterval) == nil && g.users.Account(user) == account {
		}
	}()
	return ctx, cancel
}
