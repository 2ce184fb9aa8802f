package mqtt

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/quota"
)

// Client IDs are scoped by user. Connections, sessions and wills are looked up by session key, and two users
// with the same ID get different keys, so neither can end, read or block the other's session.
//
// The key of a new session depends only on the ID and the user, not on who connected first. Gateways could
// not agree on who was first without delaying every CONNECT, and could not agree at all during a network
// partition. A session keeps its key for life, even when another user adopts it.
//
// A command may address a device by client ID alone, so each ID also has a single owner; see rivalFor.

// maxKeyAttempts limits how many times a CONNECT chooses a session key. It has to choose again only if
// another user adopted the session at the same moment.
const maxKeyAttempts = 3

// acquireSession makes c the only connection with its session key, and returns the stored session, or nil if the
// session is new. Any error is a *packet.Error, or errEnded if the client is gone.
func (c *conn) acquireSession(ctx context.Context, p *packet.Connect) (s *session.State, err error) {
	var lost []session.KeyUse
	for range maxKeyAttempts {
		s, err = c.tryAcquireSession(ctx, p, lost)
		if err == nil {
			return s, nil
		}
		c.s.releaseID(c)
		ownerErr, ok := errors.AsType[*session.OwnerError](err)
		if !ok {
			break
		}
		lost = append(lost, session.KeyUse{Key: c.sessionKey, Owner: ownerErr.Owner, Connected: true})
	}
	if perr, ok := errors.AsType[*packet.Error](err); ok {
		return nil, perr
	}
	if errors.Is(err, session.ErrAbandoned) {
		return nil, errEnded
	}
	if errors.Is(err, session.ErrUnavailable) { // the client may try another gateway
		return nil, &packet.Error{Reason: packet.ServerUnavailable, Detail: err.Error()}
	}
	return nil, &packet.Error{Reason: packet.ServerBusy, Detail: err.Error()}
}

// tryAcquireSession makes a single attempt for acquireSession. lost lists the keys that earlier attempts found to be in
// use.
func (c *conn) tryAcquireSession(ctx context.Context, p *packet.Connect, lost []session.KeyUse) (*session.State, error) {
	stored, err := c.s.sessions.Keys(ctx, c.client)
	if err != nil {
		return nil, fmt.Errorf("its session can't be loaded: %w", err)
	}
	key := c.chooseKey(slices.Concat(lost, c.connectedKeys(), stored))
	if err := c.s.claimID(ctx, c, key); err != nil {
		return nil, err
	}
	c.loadPermissions() // Reload and watchCredentials may have run while c was waiting for its key
	if err := c.checkCredentials(); err != nil {
		return nil, &packet.Error{Reason: packet.NotAuthorized, Detail: err.Error()}
	}
	s, err := c.openSession(ctx, p)
	if err != nil {
		return nil, fmt.Errorf("its session can't be loaded: %w", err)
	}
	return s, nil
}

// connectedKeys returns the keys of the local connections that c may replace or must avoid. The session store
// does not know about connections that have neither a session nor a will.
func (c *conn) connectedKeys() (uses []session.KeyUse) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	for _, key := range []string{c.client, session.Key(c.client, c.principal.User)} {
		if other := c.s.clients[key]; other != nil {
			uses = append(uses, other.keyUse())
		}
	}
	return uses
}

// keyUse describes the connection's use of its session key. Server.mu must be held.
func (c *conn) keyUse() session.KeyUse {
	return session.KeyUse{Key: c.sessionKey, Owner: c.owner(), Connected: true}
}

// chooseKey returns the session key for the client. It prefers the client's own session, then a session that
// the client may adopt, and finally an unused key. uses lists the existing keys for the client ID; if a key
// appears twice, the first entry wins.
func (c *conn) chooseKey(uses []session.KeyUse) string {
	byKey := map[string]session.KeyUse{}
	for _, u := range slices.Backward(uses) {
		byKey[u.Key] = u
	}
	scoped := session.Key(c.client, c.principal.User)
	if u, ok := byKey[scoped]; ok && c.isSameUser(u.Owner) {
		return scoped
	}
	for _, u := range uses {
		if c.isSameUser(byKey[u.Key].Owner) {
			return u.Key
		}
	}
	for _, u := range uses {
		if c.mayAdopt(byKey[u.Key]) {
			return u.Key
		}
	}
	free := func(key string) bool {
		_, used := byKey[key]
		return !used
	}
	if c.principal.User == "" && free(c.client) {
		return c.client
	}
	for !free(scoped) { // another user adopted the session while this user did not exist
		scoped = session.Key(scoped, "")
	}
	return scoped
}

// mayUseSession reports whether the client may resume or replace the session or connection that u describes.
func (c *conn) mayUseSession(u session.KeyUse) bool { return c.isSameUser(u.Owner) || c.mayAdopt(u) }

// isSameUser reports whether o is the client's user. All clients without a verified user count as the same
// user.
func (c *conn) isSameUser(o session.Owner) bool {
	if c.principal.User != "" {
		return o.User == c.principal.User
	}
	return c.s.isAnonymous(o)
}

// mayAdopt reports whether the client may resume another user's session. This lets a device keep its session
// when the operator first assigns it a user, or replaces its user.
func (c *conn) mayAdopt(u session.KeyUse) bool {
	switch {
	case c.hasNoPermissions():
		return false
	case !c.s.isAnonymous(u.Owner):
		return c.s.isDefunct(u.Owner)
	case u.Address == "" && !u.Connected: // its client had an unverified name
		return true
	}
	return u.Address == quota.PrincipalFor("", addressOf(c.net.RemoteAddr())).Address
}

// isAnonymous reports whether o has no user name, or only an unverified one.
func (s *Server) isAnonymous(o session.Owner) bool {
	return !o.Certified && (o.User == "" || s.config.Auth == nil)
}

// isDefunct reports whether o's user can no longer authenticate.
func (s *Server) isDefunct(o session.Owner) bool {
	if s.isRemoved(o) {
		return true
	}
	// In a multi-node site, a user that is unknown here may be in another gateway's password file, unless the
	// name dates from before the site had any users.
	mayExistOnPeer := s.config.Site != nil && o.Principal().User != ""
	if o.Certified || mayExistOnPeer {
		return false
	}
	return s.config.Auth != nil && !s.config.Auth.Has(o.User)
}

// Client ID ownership

// rivalFor returns the user, if any, whose competing claim to the client ID makes it uncertain that the
// client is the device addressed by commands on topic. The client still receives those commands, because it
// may be the real device, but its acknowledgment proves nothing.
//
// A rival is a user that has an equal or better claim to the ID, still exists, and may receive the topic. A
// user without permission for the topic therefore has no effect on its commands.
//
// rivalFor does not block. It may be called from any goroutine, even with conn.mu or the fan-out lock held.
func (s *Server) rivalFor(o session.Owner, client, topic string) (user string, ok bool) {
	rival, ok := s.findRival(o, client, func(r auth.Permissions) bool { return r.MayReceive(topic) })
	return rival.User, ok
}

// findRival returns another user that has sufficient permissions and at least as strong a claim to the client
// ID as o. The strongest claim is that of the user whose name equals the ID, followed by the ID's registered
// owner, and then by any user that has a session with the ID.
func (s *Server) findRival(o session.Owner, client string, sufficient func(auth.Permissions) bool) (rival session.Owner, ok bool) {
	user := o.Principal().User
	if s.isAnonymous(o) {
		user = ""
	}
	if user == client {
		return rival, false
	}
	owner, hasOwner := s.idOwner(client)
	if owner.User != client && s.config.Auth != nil && s.config.Auth.Has(client) {
		if named := (session.Owner{User: client}); s.isEligible(named, client, sufficient) {
			return named, true
		}
	}
	if !hasOwner || owner.User == user {
		return rival, false
	}
	for _, other := range append([]session.Owner{owner}, s.registry.SessionOwners(client)...) {
		if other.User != user && s.isEligible(other, client, sufficient) {
			return other, true
		}
	}
	return rival, false
}

// idOwner returns the registered owner of a client ID.
func (s *Server) idOwner(client string) (o session.Owner, ok bool) {
	if s.registry == nil {
		return o, false
	}
	return s.registry.IDOwner(client)
}

// isEligible reports whether o is a verified user that still exists and has sufficient permissions under the
// given client ID.
func (s *Server) isEligible(o session.Owner, client string, sufficient func(auth.Permissions) bool) bool {
	if s.isAnonymous(o) || s.isDefunct(o) {
		return false
	}
	r := s.permissionsOf(o, client)
	_, unknown := r.(noPermissions) // the ACL belongs to another gateway's listener, and could allow anything
	return r == nil || unknown || sufficient(r)
}

func hasAnyPermission(r auth.Permissions) bool { return !r.IsEmpty() }

// registerID registers the client's user as the owner of its client ID, or renews the registration. If
// another user holds the ID, it reports a problem. After authentication it may be called from any goroutine.
func (c *conn) registerID() {
	if c.assignedID || c.hasNoPermissions() {
		return
	}
	s := c.s
	user := c.principal.User
	owner, hasOwner := s.idOwner(c.client)
	taken := hasOwner && owner.User != user && s.isEligible(owner, c.client, hasAnyPermission)
	mayOwn := !taken || user == c.client
	if mayOwn && user != "" && s.registry != nil {
		s.registry.ClaimID(c.client, c.owner(), owner.User)
	}
	if rival, ok := s.findRival(c.owner(), c.client, hasAnyPermission); ok {
		c.reportSecondUser(rival.User, user)
	} else if taken && user == c.client {
		c.reportSecondUser(user, owner.User)
	}
}

// reportSecondUser reports that two users are using c's client ID. second is "" for a client without a
// verified user.
func (c *conn) reportSecondUser(owner, second string) {
	other := "a client without a user"
	if second != "" {
		other = fmt.Sprintf("user %q", displayName(second))
	}
	reason := fmt.Sprintf("the id belongs to user %q, and %s uses it too", displayName(owner), other)
	if owner == c.client {
		reason += "; an id always belongs to the user with that name"
	}
	c.report(problem.Problem{Kind: problem.ClientIDShared, Reason: reason})
}

// registerInterval is how often registerID is called for open connections, so that neither an ID's ownership
// nor a report of a shared ID expires while the connection lasts.
const registerInterval = problemExpiry / 2

// renewIDs calls registerID for every connection once per registerInterval, until ctx is canceled.
func (s *Server) renewIDs(ctx context.Context) {
	tick := time.NewTicker(registerInterval)
	defer tick.Stop()
	for chans.Await(ctx, tick.C) == nil {
		for _, c := range s.connectedClients() {
			if !c.ended.Load() {
				c.registerID()
			}
		}
	}
}

// connectedClients returns the connections that have a session key.
func (s *Server) connectedClients() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.clients))
}

// Forget frees a client ID on all gateways. It ends every user's session and connection with that ID,
// discards their wills, clears the ID's owner, and removes it from the roster. A connection to another gateway
// stays open if it has neither a session nor a will.
//
// It returns [session.ErrUnknownClient] if the ID is not in use, or ctx's error if ctx is canceled first.
func (s *Server) Forget(ctx context.Context, client string) error {
	conns := slices.DeleteFunc(s.connectedClients(), func(c *conn) bool { return c.client != client })
	for _, c := range conns {
		c.revoked.Store(true)
		c.end(packet.AdministrativeAction, "the operator ran `cistern devices forget`")
	}
	for _, c := range conns {
		if err := chans.Await(ctx, c.idReleased()); err != nil {
			return err
		}
	}
	err := s.registry.Forget(ctx, client)
	s.problems.remove(problem.ClientIDShared, client)
	wasListed := s.roster.Forget(client)
	if (len(conns) > 0 || wasListed) && errors.Is(err, session.ErrUnknownClient) {
		return nil
	}
	return err
}
