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
	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
)

// Client ids are scoped by user. Connections, sessions and wills are found by a session key, and two users with one id have
// two keys. So neither can end, read or block the session of the other.
//
// The key of a new session follows from the id and the user alone. It does not depend on who came first, since gateways could
// not agree on that without a delay for each CONNECT, and not at all while one is cut off. A session keeps its key for life,
// also when another user adopts it.
//
// Commands may name a device by its client id alone. For that, an id also has one owner: see rivalFor.

// maxKeyAttempts limits how often a CONNECT chooses a session key. It chooses again only if another user has adopted the
// session at the same moment.
const maxKeyAttempts = 3

// takeSession makes c the only connection with its session key, and returns its session, or nil if that is new. The error is
// a *packet.Error.
func (c *conn) takeSession(ctx context.Context, p *packet.Connect) (s *session.State, err error) {
	var lost []session.KeyUse
	for range maxKeyAttempts {
		s, err = c.trySession(ctx, p, lost)
		if err == nil {
			return s, nil
		}
		c.s.releaseID(c)
		taken, ok := errors.AsType[*session.OwnerError](err)
		if !ok {
			break
		}
		lost = append(lost, session.KeyUse{Key: c.sessionKey, Owner: taken.Owner, Connected: true})
	}
	if wrong, ok := errors.AsType[*packet.Error](err); ok {
		return nil, wrong
	}
	return nil, &packet.Error{Reason: packet.ServerBusy, Detail: err.Error()}
}

// trySession is one attempt of takeSession. lost has the keys that earlier attempts have found in use.
func (c *conn) trySession(ctx context.Context, p *packet.Connect, lost []session.KeyUse) (*session.State, error) {
	stored, err := c.s.sessions.Keys(ctx, c.client)
	if err != nil {
		return nil, fmt.Errorf("its session can't be found: %w", err)
	}
	key := c.chooseKey(slices.Concat(lost, c.connectedKeys(), stored))
	if err := c.s.claimID(ctx, c, key); err != nil {
		return nil, err
	}
	if err := c.checkLogin(); err != nil { // watchLogins may have run while c waited for its key
		return nil, &packet.Error{Reason: packet.NotAuthorized, Detail: err.Error()}
	}
	s, err := c.openSession(ctx, p)
	if err != nil {
		return nil, fmt.Errorf("its session can't be found: %w", err)
	}
	return s, nil
}

// connectedKeys returns the connections to this gateway that c may replace, or must avoid. The store does not know those
// that have neither a session nor a will.
func (c *conn) connectedKeys() (uses []session.KeyUse) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	for _, key := range []string{c.client, session.Key(c.client, c.holder.User)} {
		if other := c.s.clients[key]; other != nil {
			uses = append(uses, other.keyUse())
		}
	}
	return uses
}

// keyUse describes the connection under its session key. Server.mu is held.
func (c *conn) keyUse() session.KeyUse {
	return session.KeyUse{Key: c.sessionKey, Owner: c.owner(), Connected: true}
}

// chooseKey returns the session key for the client: that of its own session, else that of a session that it may adopt, else
// a free one. uses are the keys of its client id. If a key occurs twice, the first one counts.
func (c *conn) chooseKey(uses []session.KeyUse) string {
	byKey := map[string]session.KeyUse{}
	for _, u := range slices.Backward(uses) {
		byKey[u.Key] = u
	}
	scoped := session.Key(c.client, c.holder.User)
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
	if c.holder.User == "" && free(c.client) {
		return c.client
	}
	for !free(scoped) { // another user has adopted the session while this one was removed
		scoped = session.Key(scoped, "")
	}
	return scoped
}

// mayUseSession reports whether the client may continue or replace what another connection has under a session key.
func (c *conn) mayUseSession(u session.KeyUse) bool { return c.isSameUser(u.Owner) || c.mayAdopt(u) }

// isSameUser reports whether o is the user of the client. All clients without a verified user count as one user.
func (c *conn) isSameUser(o session.Owner) bool {
	if c.holder.User != "" {
		return o.User == c.holder.User
	}
	return c.s.isAnonymous(o)
}

// mayAdopt reports whether the client may continue the session of another user. So a device keeps its session when the operator
// gives it its first user, or replaces its user.
func (c *conn) mayAdopt(u session.KeyUse) bool {
	switch {
	case c.hasNoPermissions():
		return false
	case !c.s.isAnonymous(u.Owner):
		return c.s.isGone(u.Owner)
	case u.Address == "" && !u.Connected: // its client had a name that nothing proved
		return true
	}
	return u.Address == quota.PrincipalFor("", addressOf(c.net.RemoteAddr())).Address
}

// isAnonymous reports whether o has no user, or only a name that nothing proves.
func (s *Server) isAnonymous(o session.Owner) bool {
	return !o.Certified && (o.User == "" || s.config.Auth == nil)
}

// isGone reports whether the user of o can no longer log in.
func (s *Server) isGone(o session.Owner) bool {
	if s.isRemoved(o) {
		return true
	}
	// On a site, a user that is unknown here may be in the password file of another gateway. That does not apply to a name from
	// before the site had users.
	mayBeElsewhere := s.config.WasAway != nil && o.Principal().User != ""
	if o.Certified || mayBeElsewhere {
		return false
	}
	return s.config.Auth != nil && !s.config.Auth.Has(o.User)
}

// Owners of client ids

// rivalFor returns a user that keeps a client from counting as the device with its client id, for commands on a topic. The client
// gets these commands all the same, since it may be the real device; only its acknowledgment proves nothing. rivalFor does not
// block; any goroutine may call it, also with conn.mu or the fan-out's lock held.
//
// A rival has at least as good a claim to the id, still exists, and may receive the topic. So a user without permission for the
// topic has no effect on its commands.
func (s *Server) rivalFor(o session.Owner, client, topic string) (user string, ok bool) {
	rival, ok := s.findRival(o, client, func(r auth.Permissions) bool { return r.MayReceive(topic) })
	return rival.User, ok
}

// findRival returns another user that has at least as good a claim to a client id as o, and whose permissions are sufficient. The
// best claim is that of the user whose name is the id, the next is that of the id's owner in the registry, and the last is a session.
func (s *Server) findRival(o session.Owner, client string, suffices func(auth.Permissions) bool) (rival session.Owner, ok bool) {
	user := o.Principal().User
	if s.isAnonymous(o) {
		user = ""
	}
	if user == client {
		return rival, false
	}
	owner, hasOwner := s.idOwner(client)
	if owner.User != client && s.config.Auth != nil && s.config.Auth.Has(client) {
		if named := (session.Owner{User: client}); s.counts(named, client, suffices) {
			return named, true
		}
	}
	if !hasOwner || owner.User == user {
		return rival, false
	}
	for _, other := range append([]session.Owner{owner}, s.registry.SessionOwners(client)...) {
		if other.User != user && s.counts(other, client, suffices) {
			return other, true
		}
	}
	return rival, false
}

// idOwner returns the owner of a client id in the registry.
func (s *Server) idOwner(client string) (o session.Owner, ok bool) {
	if s.registry == nil {
		return o, false
	}
	return s.registry.IDOwner(client)
}

// counts reports whether o is a verified user that still exists, and whose permissions with a client id are sufficient.
func (s *Server) counts(o session.Owner, client string, suffices func(auth.Permissions) bool) bool {
	if s.isAnonymous(o) || s.isGone(o) {
		return false
	}
	r := s.permissionsOf(o, client)
	_, unknown := r.(noPermissions) // the ACL of another gateway's listener, which may allow anything
	return r == nil || unknown || suffices(r)
}

func hasAnyRight(r auth.Permissions) bool { return !r.IsEmpty() }

// registerID makes the client's user the owner of its client id, or keeps it so. If another user has the id, it reports that.
// Any goroutine may call it after the login.
func (c *conn) registerID() {
	if c.hasAssignedID || c.hasNoPermissions() {
		return
	}
	s, user := c.s, c.holder.User
	owner, hasOwner := s.idOwner(c.client)
	taken := hasOwner && owner.User != user && s.counts(owner, c.client, hasAnyRight)
	if mayOwn := !taken || user == c.client; mayOwn && user != "" && s.registry != nil {
		s.registry.ClaimID(c.client, c.owner(), owner.User)
	}
	if rival, ok := s.findRival(c.owner(), c.client, hasAnyRight); ok {
		c.reportSecondUser(rival.User, user)
	} else if taken && user == c.client {
		c.reportSecondUser(user, owner.User)
	}
}

// reportSecondUser reports that two users have the client id of c. second is "" for a client without a verified user.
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

// registerInterval is the time between calls of registerID for open connections, so that neither the owner of an id nor the
// problem of a shared one expires while they last.
const registerInterval = problemExpiry / 2

// renewIDs calls registerID for all connections in each registerInterval, until ctx ends.
func (s *Server) renewIDs(ctx context.Context) {
	tick := time.NewTicker(registerInterval)
	defer tick.Stop()
	for retry.Await(ctx, tick.C) == nil {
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

// Forget frees a client id at all gateways: it ends the sessions and connections of all users with that id, drops their wills,
// and forgets its owner. A connection to another gateway stays if it has neither a session nor a will. The error may be
// session.ErrUnknownClient.
func (s *Server) Forget(ctx context.Context, client string) error {
	conns := slices.DeleteFunc(s.connectedClients(), func(c *conn) bool { return c.client != client })
	for _, c := range conns {
		c.revoked.Store(true)
		c.end(packet.AdministrativeAction, "the operator has run `cistern devices forget`")
	}
	for _, c := range conns {
		if err := retry.Await(ctx, c.idReleased()); err != nil {
			return err
		}
	}
	err := s.registry.Forget(ctx, client)
	s.problems.remove(problem.ClientIDShared, client)
	if len(conns) > 0 && errors.Is(err, session.ErrUnknownClient) {
		return nil
	}
	return err
}
