package mqtt

import (
	"context"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// watchCredentials rechecks the connected clients whenever users, ACLs or certificates change, until ctx is
// canceled.
func (s *Server) watchCredentials(ctx context.Context) {
	tick := retry.NewTicker(auth.RecheckInterval)
	defer tick.Stop()
	for checked := uint64(0); chans.Await(ctx, tick.C) == nil; {
		revision := s.revision()
		if revision == checked {
			continue
		}
		checked = revision
		for _, c := range s.connectedClients() {
			if c.checkCredentials() == nil {
				c.checkPermissions()
			}
		}
		s.problems.dropAllowed()
	}
}

// revision returns a number that increases whenever users, ACLs or certificates may have changed.
func (s *Server) revision() (sum uint64) {
	sum = s.reloads.Load()
	if s.config.Accounts != nil {
		sum += s.config.Accounts.Revision()
	}
	for _, l := range s.listeners {
		if l.certs != nil {
			sum += l.certs.Revision()
		}
	}
	return sum
}

// checkCredentials closes the connection and discards its will if its credentials are no longer valid, and returns
// the reason. It may be called from any goroutine.
func (c *conn) checkCredentials() error {
	c.credentialsMu.Lock()
	defer c.credentialsMu.Unlock()
	err := c.credentials.Check(c.s.config.Accounts)
	if err != nil && !c.revoked.Swap(true) {
		c.report(problem.Problem{Kind: problem.AccessRevoked, Reason: "disconnected because " + err.Error()})
		c.end(packet.NotAuthorized, err.Error())
	}
	return err
}

// needsSessionReason ends the connection of a client that was denied a session because it had no permissions.
const needsSessionReason = "it was granted permissions and now needs a session"

// checkPermissions reports subscriptions that the client no longer has permission for, and starts those that it has gained
// permission for. A client that was denied a session is disconnected once it has permissions, so that it gets a session
// when it reconnects. It is called by watchCredentials.
func (c *conn) checkPermissions() {
	c.mu.Lock()
	d := c.deliveries
	needsSession := c.needsSession
	c.mu.Unlock()
	if needsSession && !c.hasNoPermissions() {
		c.end(packet.ServerBusy, needsSessionReason)
		return
	}
	c.recheckDenied()
	if p := c.permissions(); p == nil || p.IsUnrestricted() {
		return
	}
	if d == nil {
		return
	}
	for _, sub := range d.reader.Subscriptions() {
		if !c.maySubscribe(sub.Filter) {
			c.reportDenied(sub.Filter, "the ACL rules no longer allow it to receive these topics")
			return
		}
	}
}

// mayReceive reports whether the ACL currently allows the client to receive topic. It may be called from any
// goroutine.
func (c *conn) mayReceive(topic string) bool {
	p := c.permissions()
	return p == nil || p.MayReceive(topic)
}

// maySubscribe is like mayReceive, for at least one topic of a filter, which may be that of a shared subscription.
func (c *conn) maySubscribe(filter string) bool {
	p := c.permissions()
	return p == nil || p.MaySubscribe(topicFilter(filter))
}

// isRemoved reports whether the owner of a session or will has been removed. In a multi-node site, a user
// that is unknown here may be new, or may be valid only on another gateway.
func (s *Server) isRemoved(o session.Owner) bool {
	if o.User == "" || s.config.Accounts == nil {
		return false
	}
	a := s.config.Accounts.Account(o.User)
	multiNode := s.config.Site != nil
	hadPassword := s.config.Auth != nil && !o.Certified
	hasLostPassword := hadPassword && a.PasswordID == 0
	return a.Removed || (hasLostPassword && !multiNode)
}
