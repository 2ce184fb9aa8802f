package broker

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/auth"
	"cistern/bridge/kafka"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/problem"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
	"cistern/gossip/transport"
)

// Limits on unauthenticated clients.
const (
	maxUnauthenticated = 128              // connections that have not authenticated yet
	authTimeout        = time.Minute      // from accepting a connection to completing authentication
	maxSaslBytes       = 4 << 10          // size of a request before authentication
	failureRate        = 5                // failed attempts per second from one address (or IPv6 /64)
	failureBurst       = 100              // failed attempts in a burst
	failureLinger      = 2 * time.Second  // time for a rejected client to read the reason
	passwordTimeout    = 50 * time.Second // timeout for a password check, which queues behind others
)

// Authenticator authenticates the gateway's users. Kafka and MQTT clients share the same users.
type Authenticator interface {
	auth.Authenticator
	// SCRAM returns a user's SCRAM keys. It returns a salt and an iteration count even for an unknown user.
	SCRAM(user string) auth.SCRAMKeys
}

// Problems collects the reasons why clients were rejected, to show to the operator.
type Problems interface {
	Report(problem.Problem)
	// Recovered clears the problems of a client that has since authenticated.
	Recovered(client, user, address string)
}

// identity is the user that a connection is authenticated as.
type identity struct {
	user        string           // "" if anonymous
	permissions auth.Permissions // nil if every client may use every topic
	fromCert    bool             // whether the name comes from the client's certificate
}

// authState holds a client's authentication state.
type authState struct {
	identity  atomic.Pointer[identity] // nil until authenticated
	slot      *admission.Conn
	mechanism string         // set by SaslHandshake
	scram     *scramExchange // set by the first SCRAM message
	busy      atomic.Bool    // set while a message is being checked, and stays set if it fails

	presented auth.Credentials // credentials presented so far
	mu        sync.Mutex       // guards the next field
	accepted  auth.Credentials // credentials that were accepted
}

// opened registers a new connection. It returns nil if the client's address is blocked.
func (s *Server) opened(conn *kafka.ServerConn) (closed func(error)) {
	c := &client{ServerConn: conn, fromPeer: transport.PeerName(conn.NetConn()) != ""}
	conn.State = c
	if c.fromPeer { // a peer has proven that it holds the site key
		c.auth.identity.Store(&identity{})
		return func(error) {}
	}
	if !s.failures.Allows(c.address(), time.Now()) {
		s.report(c, problem.DevicesLimited, "", fmt.Sprintf("Kafka clients are failing to authenticate more than %d times per second", failureRate))
		return nil
	}
	slot := s.table.Add(c.address(), conn.Close)
	c.auth.slot = slot
	if s.certs != nil {
		peer := s.certs.NewPeer()
		c.auth.presented.Peer = &peer
	}
	s.clients.Store(c, nil)
	late := time.AfterFunc(authTimeout, func() {
		if c.auth.identity.Load() == nil {
			conn.Close()
		}
	})
	return func(err error) {
		late.Stop()
		s.clients.Delete(c)
		slot.Remove()
		unsupported, ok := errors.AsType[*kafka.UnsupportedError](err)
		switch {
		case ok && c.speaksKafka(unsupported):
			s.reportUnsupported(c, unsupported)
		case !c.hasRequest:
			s.reportUnauthenticated(c, err)
		}
	}
}

// speaksKafka reports whether an unsupported request came from a Kafka client, as opposed to traffic in
// another protocol, which has no client ID.
func (c *client) speaksKafka(err *kafka.UnsupportedError) bool {
	if c.hasRequest {
		return true
	}
	return err.Supported != nil && c.ClientID() != ""
}

// reportUnsupported reports an unsupported request that caused its connection to be closed. The client sees
// only EOF.
func (s *Server) reportUnsupported(c *client, err *kafka.UnsupportedError) {
	s.metrics.rejected.Inc()
	if s.cfg.Problems != nil {
		s.cfg.Problems.Report(problem.Problem{Kind: problem.KafkaRequestRejected, Client: c.ClientID(), User: s.principalFor(c).User, Address: c.address().String(), Reason: err.Error()})
	}
}

// reportUnauthenticated reports a connection that closed before its first request, unless the client or the
// network closed it.
func (s *Server) reportUnauthenticated(c *client, err error) {
	reason := ""
	switch {
	case errors.Is(err, kafka.ErrProtocol) && s.certs == nil:
		reason = "it does not speak Kafka, or uses TLS, which this listener does not (cert_file in [kafka])"
	case errors.Is(err, kafka.ErrProtocol):
		reason = "it does not speak Kafka"
	case s.certs != nil && err != nil && !errors.Is(err, net.ErrClosed):
		reason = auth.HandshakeProblem(err, s.certs)
	}
	if reason != "" {
		s.report(c, problem.DevicesRejected, "", "on the Kafka listener: "+reason)
	}
}

// admit rejects everything except authentication requests until the client has authenticated. After that it
// applies the user's quota.
func (s *Server) admit(ctx context.Context, conn *kafka.ServerConn, key kmsg.Key, size int64) error {
	c := conn.State.(*client)
	if !c.hasRequest && !c.fromPeer {
		c.hasRequest = true
		if err := s.identify(c); err != nil {
			return err
		}
	}
	if c.auth.identity.Load() != nil {
		s.metrics.request(key, size)
		s.meter(ctx, c, key, size)
		return nil
	}
	authRequest := key == kmsg.ApiVersions || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate
	if authRequest && size <= maxSaslBytes {
		return nil
	}
	s.failures.Add(c.address(), time.Now())
	s.report(c, problem.DevicesRejected, "", "a Kafka client did not authenticate, but this listener requires a user (security.protocol=SASL_PLAINTEXT, or SASL_SSL with TLS)")
	return fmt.Errorf("%w: %s before authentication", kafka.ErrProtocol, key.Name())
}

// identify authenticates a client that needs no password, because it has a certificate or anonymous access is
// allowed.
func (s *Server) identify(c *client) error {
	if encrypted, ok := c.NetConn().(*tls.Conn); ok {
		state := encrypted.ConnectionState()
		user, err := s.cfg.Listener.User(&state)
		if err != nil {
			s.report(c, problem.DevicesRejected, "", err.Error())
			return err
		}
		c.auth.presented.Peer.Chain = state.PeerCertificates
		c.auth.presented.UseCertificate(user)
		if err := c.auth.accept(s.cfg.Accounts); err != nil {
			s.report(c, problem.DevicesRejected, user, "a Kafka client: "+err.Error())
			return err
		}
		if user != "" {
			s.setUser(c, user, true)
			return nil
		}
	}
	if s.cfg.Listener.Anonymous || (s.cfg.Auth == nil && admission.IsLoopback(s.ln.Addr().String())) {
		s.setUser(c, "", false)
	}
	return nil
}

// setUser marks a connection as authenticated by user.
func (s *Server) setUser(c *client, user string, fromCert bool) {
	ident := &identity{user: user, fromCert: fromCert}
	if s.cfg.Access != nil {
		ident.permissions = s.cfg.Access.Permissions(user, "")
	}
	c.auth.identity.Store(ident)
	s.metrics.connects.Inc()
	if !c.auth.slot.Authenticate(s.principalFor(c).User, false) {
		c.Close()
	}
	if s.cfg.Problems != nil {
		s.cfg.Problems.Recovered("", user, c.address().String())
	}
}

// accept commits the credentials that the client has presented so far. It returns an error if they are no
// longer valid.
func (s *authState) accept(accounts auth.Accounts) error {
	s.mu.Lock()
	s.accepted = s.presented
	s.mu.Unlock()
	return s.checkValid(accounts)
}

// checkValid returns an error if the user, the password or the certificate is no longer valid.
func (s *authState) checkValid(accounts auth.Accounts) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.accepted.Check(accounts)
}

// watchCredentials closes connections whose credentials are no longer valid. It runs until ctx is canceled.
func (s *Server) watchCredentials(ctx context.Context) {
	tick := retry.NewTicker(auth.RecheckInterval)
	defer tick.Stop()
	for chans.Await(ctx, tick.C) == nil {
		for key := range s.clients.Range {
			c := key.(*client)
			ident := c.auth.identity.Load()
			if ident == nil {
				continue
			}
			if err := c.auth.checkValid(s.cfg.Accounts); err != nil {
				s.clients.Delete(c)
				s.report(c, problem.AccessRevoked, ident.user, "a Kafka client was disconnected because "+err.Error())
				s.cfg.Logger.Warn("kafka: client disconnected", "user", ident.user, "remote", c.address(), "reason", err)
				c.Close()
			}
		}
	}
}

// mechanisms returns the supported SASL mechanisms. If no users are defined, any name is accepted, which is
// not possible with SCRAM.
func (s *Server) mechanisms() []string {
	if s.cfg.Auth == nil {
		return []string{kafka.Plain}
	}
	return []string{kafka.Plain, kafka.ScramSHA512}
}

func (s *Server) saslHandshake(_ context.Context, c *client, req *kmsg.SASLHandshakeRequest, respond func(kmsg.Response)) {
	resp := req.ResponseKind().(*kmsg.SASLHandshakeResponse)
	ident := c.auth.identity.Load()
	identified := ident != nil && (ident.fromCert || ident.user != "")
	switch {
	case c.fromPeer || c.auth.mechanism != "" || identified:
		resp.ErrorCode = kerr.IllegalSaslState.Code
	case !slices.Contains(s.mechanisms(), req.Mechanism):
		resp.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		resp.SupportedMechanisms = s.mechanisms()
		s.report(c, problem.DevicesRejected, "", fmt.Sprintf("a Kafka client requested the SASL mechanism %.20q; it can use %s", req.Mechanism, strings.Join(s.mechanisms(), " or ")))
	default:
		resp.SupportedMechanisms = s.mechanisms()
		c.auth.mechanism = req.Mechanism
		if req.Version == 0 {
			c.Raw = func(ctx context.Context, message []byte) ([]byte, error) {
				response, done, err := s.authenticate(ctx, c, message)
				if done {
					c.Raw = nil
				}
				return response, err
			}
		}
	}
	respond(resp)
}

func (s *Server) saslAuthenticate(ctx context.Context, c *client, req *kmsg.SASLAuthenticateRequest, respond func(kmsg.Response)) {
	resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
	if c.auth.mechanism == "" || !c.auth.busy.CompareAndSwap(false, true) {
		resp.ErrorCode = kerr.IllegalSaslState.Code
		resp.ErrorMessage = new("send SaslHandshake first, then one message at a time")
		respond(resp)
		return
	}
	c.Go(func() {
		response, done, err := s.authenticate(ctx, c, req.SASLAuthBytes)
		if err != nil {
			resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
			resp.ErrorMessage = new(err.Error())
			respond(resp)
			if retry.Sleep(ctx, failureLinger) == nil {
				c.Close()
			}
			return
		}
		resp.SASLAuthBytes = response
		c.auth.busy.Store(done) // a client can authenticate only once
		respond(resp)
	})
}

// errAuthFailed is deliberately vague, so that unauthenticated clients can't find out which users exist.
var errAuthFailed = errors.New("unknown user or wrong password")

// authenticate handles one SASL message, and may block while a password is checked. done is true after the
// final message.
func (s *Server) authenticate(ctx context.Context, c *client, message []byte) (response []byte, done bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, passwordTimeout)
	defer cancel()
	user := ""
	reason := ""
	if c.auth.mechanism == kafka.Plain {
		user, err = s.checkPlain(ctx, c, message)
		done = err == nil
	} else {
		response, done, err = s.exchange(c, message)
		if c.auth.scram != nil {
			user = c.auth.scram.user
		}
		reason = ". If the password is right, use PLAIN: SCRAM needs its own keys, which `cistern user add` stores when the password is set again, without --generate"
	}
	if err == nil && done && c.auth.accept(s.cfg.Accounts) != nil { // the user was modified during authentication
		err = errAuthFailed
	}
	if err == nil && done {
		s.setUser(c, user, false)
	}
	if err == nil || ctx.Err() != nil {
		return response, done, err
	}
	s.failures.Add(c.address(), time.Now())
	s.reportProblem(c, problem.Problem{Kind: problem.DevicesRejected, User: user, Reason: "a Kafka client: " + err.Error() + reason,
		WrongPassword: errors.Is(err, auth.ErrBadCredentials) || errors.Is(err, errAuthFailed)})
	if errors.Is(err, auth.ErrBadCredentials) {
		err = errAuthFailed // don't reveal the name of the password file
	}
	return nil, false, err
}

// checkPlain verifies a PLAIN message, which consists of the authorization identity, user and password,
// separated by zero bytes (RFC 4616).
func (s *Server) checkPlain(ctx context.Context, c *client, message []byte) (user string, err error) {
	fields := bytes.Split(message, []byte{0})
	wellFormed := len(fields) == 3 && len(fields[1]) > 0
	actsAsOther := wellFormed && len(fields[0]) > 0 && !bytes.Equal(fields[0], fields[1])
	if !wellFormed || actsAsOther {
		return "", errors.New("malformed SASL PLAIN message")
	}
	user = string(fields[1])
	var authenticator auth.Authenticator
	if s.cfg.Auth != nil {
		authenticator = s.cfg.Auth
	} else if s.cfg.Accounts != nil {
		authenticator = s.cfg.Accounts.LateAuth()
	}
	if authenticator == nil {
		c.auth.presented.UseClaim(user)
		return user, nil
	}
	c.auth.presented.UsePassword(s.cfg.Accounts, user)
	return user, authenticator.Authenticate(ctx, c.address(), user, fields[2])
}

// exchange handles one SCRAM message.
func (s *Server) exchange(c *client, message []byte) (response []byte, done bool, err error) {
	l := &c.auth
	if l.scram == nil {
		l.scram = &scramExchange{}
		response, err = l.scram.first(message, func(user string) auth.SCRAMKeys {
			l.presented.UsePassword(s.cfg.Accounts, user)
			return s.cfg.Auth.SCRAM(user)
		})
		return response, false, err
	}
	response, ok, err := l.scram.final(message)
	if err == nil && !ok {
		err = errAuthFailed
	}
	return response, ok, err
}

// Warnings returns any problems with the listener's certificate.
func (s *Server) Warnings() []problem.Problem {
	if s.certs == nil {
		return nil
	}
	return auth.CertificateProblems(s.cfg.Listener.Address, s.certs, time.Now())
}

// report counts a rejected client and reports it to the operator.
func (s *Server) report(c *client, kind, user, reason string) {
	s.reportProblem(c, problem.Problem{Kind: kind, User: user, Reason: reason})
}

func (s *Server) reportProblem(c *client, p problem.Problem) {
	s.metrics.rejected.Inc()
	if s.cfg.Problems != nil {
		p.Address = c.address().String()
		s.cfg.Problems.Report(p)
	}
}

// reportShortage is the quota.Limit.Report callback for all of the server's limits.
func (s *Server) reportShortage(shortage quota.Shortage) {
	if s.cfg.Problems != nil {
		s.cfg.Problems.Report(problem.FromShortage(shortage))
	}
}

// principalFor returns the principal that a client's usage is charged to.
func (s *Server) principalFor(c *client) quota.Principal {
	return quota.PrincipalFor(s.verifiedUser(c), c.address())
}

// verifiedUser returns the client's verified user name, or "". If no users are defined, a name is trusted only
// if it comes from a certificate.
func (s *Server) verifiedUser(c *client) string {
	if ident := c.auth.identity.Load(); ident != nil && (ident.fromCert || s.cfg.Auth != nil) {
		return ident.user
	}
	return ""
}

// address returns the client's IP address.
func (c *client) address() netip.Addr {
	a, _ := netip.ParseAddrPort(c.NetConn().RemoteAddr().String())
	return a.Addr().Unmap()
}
