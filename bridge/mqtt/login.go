package mqtt

import (
	"context"
	"errors"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/retry"
)

// Account is the state of a user name. The zero value is that of a name that never was a user.
type Account struct {
	Password  uint64 // changes when the password is set; 0 if the name is no user
	IsRemoved bool   // the operator has removed the user, so its certificate is refused, too
}

// Accounts returns the current Account of a name. It may be nil.
type Accounts func(user string) Account

// Login has the proofs with which an MQTT or Kafka client has logged in. It is not safe for concurrent use.
type Login struct {
	Peer *certs.Peer // nil without encryption

	user        string // "" unless a password or a certificate proves it
	hasPassword bool
	password    uint64 // Account.Password
}

// LoginInterval is the time between checks of the logins of open connections.
const LoginInterval = time.Second

var (
	errRemoved     = errors.New("its user was removed")
	errNewPassword = errors.New("the password of its user was changed")
)

// UseCertificate notes that the client's certificate names the user.
func (l *Login) UseCertificate(user string) { l.user = user }

// UsePassword notes the user's current password. Call it before the password is checked, which may take a minute.
func (l *Login) UsePassword(accounts Accounts, user string) {
	if accounts != nil {
		l.user, l.hasPassword, l.password = user, true, accounts(user).Password
	}
}

// Check returns an error if the user, the password or the certificate of the login is no longer valid.
func (l *Login) Check(accounts Accounts) error {
	if l.Peer != nil {
		if wrong, ok := errors.AsType[*certs.ClientError](l.Peer.Check()); ok {
			return errors.New(clientCertificateProblem(wrong))
		}
	}
	if l.user == "" || accounts == nil {
		return nil
	}
	switch a := accounts(l.user); {
	case a.IsRemoved, l.hasPassword && a.Password == 0:
		return errRemoved
	case l.hasPassword && a.Password != l.password:
		return errNewPassword
	}
	return nil
}

// watchLogins checks the connected clients after each change of users, access rules or certificates, until ctx ends.
func (s *Server) watchLogins(ctx context.Context) {
	tick := retry.NewTicker(LoginInterval)
	defer tick.Stop()
	for checked := uint64(0); retry.Await(ctx, tick.C) == nil; {
		revision := s.revision()
		if revision == checked {
			continue
		}
		checked = revision
		for _, c := range s.connectedClients() {
			if c.checkLogin() == nil {
				c.checkRights()
			}
		}
	}
}

// revision returns a number that increases when users, access rules or certificates may have changed.
func (s *Server) revision() (sum uint64) {
	if s.config.Revision != nil {
		sum = s.config.Revision()
	}
	for _, l := range s.listeners {
		if l.certs != nil {
			sum += l.certs.Revision()
		}
	}
	return sum
}

// checkLogin ends the connection without its will if the login is no longer valid, and returns why. Any goroutine may call it.
func (c *conn) checkLogin() error {
	c.loginMu.Lock()
	defer c.loginMu.Unlock()
	err := c.login.Check(c.s.config.Accounts)
	if err != nil && !c.isRevoked.Swap(true) {
		c.report(Problem{Kind: AccessEnded, Reason: "disconnected, since " + err.Error()})
		c.end(packet.NotAuthorized, err.Error())
	}
	return err
}

// checkRights reports subscriptions for which the client has lost the right. A client that got no session since it had no
// right is disconnected when it has one, so that it gets the session at its next connection. watchLogins calls it.
func (c *conn) checkRights() {
	if c.rights == nil {
		return
	}
	c.mu.Lock()
	d, needsSession := c.deliveries, c.needsSession
	c.mu.Unlock()
	if needsSession && !c.rights.IsEmpty() {
		c.end(packet.ServerBusy, "it has got access rights, and needs a session now")
	}
	if d == nil {
		return
	}
	for _, sub := range d.reader.Subscriptions() {
		if !c.rights.MaySubscribe(topicFilter(sub.Filter)) {
			c.report(Problem{Kind: SubscriptionsRefused, Topic: sub.Filter, Reason: aclReason + "no longer allow it to receive these topics"})
			return
		}
	}
}

// mayReceive reports whether the access rules allow the client to receive a topic now. Any goroutine may call it.
func (c *conn) mayReceive(topic string) bool { return c.rights == nil || c.rights.MayReceive(topic) }

// isRemoved reports whether the owner of a session or a will was removed. On a site, a user that is unknown here may be new, or be
// valid only at another gateway.
func (s *Server) isRemoved(o session.Owner) bool {
	if o.User == "" || s.config.Accounts == nil {
		return false
	}
	a, isSite := s.config.Accounts(o.User), s.config.WasAway != nil
	hadPassword := s.config.Auth != nil && !o.Certified
	hasLostPassword := hadPassword && a.Password == 0
	return a.IsRemoved || hasLostPassword && !isSite
}
