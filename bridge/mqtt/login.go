package mqtt

import (
	"context"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/gossip/base/retry"
)

// watchLogins checks the connected clients after each change of users, access rules or certificates, until ctx ends.
func (s *Server) watchLogins(ctx context.Context) {
	tick := retry.NewTicker(auth.LoginInterval)
	defer tick.Stop()
	for checked := uint64(0); retry.Await(ctx, tick.C) == nil; {
		revision := s.revision()
		if revision == checked {
			continue
		}
		checked = revision
		for _, c := range s.connectedClients() {
			if c.checkLogin() == nil {
				c.checkPermissions()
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
	if err != nil && !c.revoked.Swap(true) {
		c.report(problem.Problem{Kind: problem.AccessRevoked, Reason: "disconnected, since " + err.Error()})
		c.end(packet.NotAuthorized, err.Error())
	}
	return err
}

// checkPermissions reports subscriptions for which the client has lost the right. A client that got no session since it had no
// right is disconnected when it has one, so that it gets the session at its next connection. watchLogins calls it.
func (c *conn) checkPermissions() {
	if c.permissions == nil {
		return
	}
	c.mu.Lock()
	d, needsSession := c.deliveries, c.needsSession
	c.mu.Unlock()
	if needsSession && !c.permissions.IsEmpty() {
		c.end(packet.ServerBusy, "it has got access rights, and needs a session now")
	}
	if d == nil {
		return
	}
	for _, sub := range d.reader.Subscriptions() {
		if !c.permissions.MaySubscribe(topicFilter(sub.Filter)) {
			c.report(problem.Problem{Kind: problem.SubscriptionsRejected, Topic: sub.Filter, Reason: problem.ACLReason + "no longer allow it to receive these topics"})
			return
		}
	}
}

// mayReceive reports whether the access rules allow the client to receive a topic now. Any goroutine may call it.
func (c *conn) mayReceive(topic string) bool {
	return c.permissions == nil || c.permissions.MayReceive(topic)
}

// isRemoved reports whether the owner of a session or a will was removed. On a site, a user that is unknown here may be new, or be
// valid only at another gateway.
func (s *Server) isRemoved(o session.Owner) bool {
	if o.User == "" || s.config.Accounts == nil {
		return false
	}
	a, isSite := s.config.Accounts(o.User), s.config.WasAway != nil
	hadPassword := s.config.Auth != nil && !o.Certified
	hasLostPassword := hadPassword && a.Password == 0
	return a.Removed || hasLostPassword && !isSite
}
