// Package basicauth checks HTTP Basic credentials ([Users]), and protects a whole server with them and TLS
// ([Guard]).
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
	"net/netip"
	"time"

	"cistern/agent/api"
	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/users"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/problem"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/quota"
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

// Files names the files that a server needs. They are reloaded when they change.
type Files struct {
	CertFile     string // PEM, followed by its CA certificates
	KeyFile      string // PEM
	PasswordFile string // as for MQTT users
}

// Errors of Users.Check, besides those of auth.Authenticator.
var (
	ErrNoCredentials = fault.Unauthenticated.Errorf("log in with a user name and a password")
	ErrThrottled     = fault.Throttled.Errorf("too many wrong passwords; try again in a few seconds")
)

// Users checks the credentials of requests. It is safe for concurrent use.
type Users struct {
	verifier *users.Verifier
	failures *admission.Failures
}

// NewUsers returns a Users for the users of v. It throttles an address that exceeds failureRate wrong
// passwords per second, after a burst of failureBurst.
func NewUsers(v *users.Verifier, failureRate, failureBurst int) *Users {
	return &Users{verifier: v, failures: admission.NewFailures(failureRate, failureBurst)}
}

// Check authenticates a request. It returns a context that is canceled when the user is removed or gets a new
// password: responses such as a tail last for hours, and must not outlive the credentials that authorized
// them. The request's own context must end eventually.
//
// It returns ErrNoCredentials, ErrThrottled or auth.ErrBadCredentials. Any other error means that the
// password could not be checked.
func (u *Users) Check(r *http.Request) (user string, whileValid context.Context, err error) {
	user, password, ok := r.BasicAuth()
	if !ok {
		return "", nil, ErrNoCredentials
	}
	remote, _ := netip.ParseAddrPort(r.RemoteAddr)
	from := quota.Network(remote.Addr())
	if !u.failures.Allows(from, time.Now()) {
		return "", nil, ErrThrottled
	}
	account := u.verifier.Account(user) // read before the password check, which may be slow
	checking, cancel := context.WithTimeout(r.Context(), passwordTimeout)
	defer cancel()
	if err := u.verifier.Authenticate(checking, from, user, []byte(password)); err != nil {
		if errors.Is(err, auth.ErrBadCredentials) {
			u.failures.Add(from, time.Now())
			return "", nil, fault.Unauthenticated.Wrap(err)
		}
		return "", nil, fault.Unavailable.Wrap(err)
	}
	ctx, revoke := context.WithCancel(r.Context())
	go func() {
		defer revoke()
		for retry.Sleep(ctx, auth.RecheckInterval) == nil && u.verifier.Account(user) == account {
		}
	}()
	return user, ctx, nil
}

// Guard admits users to an HTTP server.
type Guard struct {
	users *Users
	certs *certs.Reloader
	table *admission.Table
}

// Open returns a Guard for the users in a password file. It fails if one of the files can't be used.
func Open(f Files) (*Guard, error) {
	file, err := users.Watch(f.PasswordFile)
	if err != nil {
		return nil, err
	}
	return NewGuard(users.NewVerifier(file), f.CertFile, f.KeyFile)
}

// NewGuard returns a Guard for the users of v. It fails if the PEM files hold no certificate with its key.
func NewGuard(v *users.Verifier, certFile, keyFile string) (*Guard, error) {
	reloader := certs.Server{CertFile: certFile, KeyFile: keyFile}.Open()
	if _, err := reloader.Certificate(); err != nil {
		return nil, err
	}
	return &Guard{users: NewUsers(v, failureRate, failureBurst), certs: reloader, table: admission.NewTable(maxUnauthenticated, maxClients, "", "", nil)}, nil
}

// Problems returns any problems with the certificate. address names the listener.
func (g *Guard) Problems(address string, now time.Time) []problem.Problem {
	return auth.CertificateProblems(address, g.certs, now)
}

// Protect wraps the handler of s so that only authenticated users reach it. s must not have started, must
// have a ReadHeaderTimeout, and must serve the listener that Protect returns.
func (g *Guard) Protect(s *http.Server, l net.Listener) net.Listener {
	s.Handler = g.requireUser(s.Handler)
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return context.WithValue(ctx, connKey{}, c.(*tls.Conn).NetConn())
	}
	return tls.NewListener(&admission.Listener{Listener: l, Table: g.table, Failures: g.users.failures}, g.certs.Config())
}

// connKey is the key of a request's *admission.NetConn in its context.
type connKey struct{}

func (g *Guard) requireUser(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, ctx, err := g.users.Check(r)
		if err != nil {
			w.Header().Set("WWW-Authenticate", `Basic realm="Cistern", charset="UTF-8"`)
			api.WriteError(w, r, err)
			return
		}
		if c := r.Context().Value(connKey{}).(*admission.NetConn); !c.Slot.Authenticate(user, false) {
			c.Close()
		}
		h.ServeHTTP(w, r.WithContext(ctx))
	})
}
