package mqtt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/retry"
)

// errDenied is the error of a PUBLISH that the access rules forbid.
var errDenied = errors.New("the access rules do not allow it to publish to this topic")

// owner returns the user and address of the client. Any goroutine may call it after the login.
func (c *conn) owner() session.Owner {
	o := session.Owner{User: c.verifiedUser(), Certified: c.certified, Address: c.holder.Address, ACL: c.listener.config.ACLFile}
	if c.unverified {
		o.Claimed = c.user
	}
	if c.listener.config.SkipACL {
		o.ACL = session.NoACL
	}
	return o
}

// verifiedUser returns the user name, or "" if the client only claims it. Sessions, client ids and quotas belong to this name.
func (c *conn) verifiedUser() string {
	if c.unverified {
		return ""
	}
	return c.user
}

// rightsOf returns the permissions of a client, or nil if it may use every topic.
//
// A name that the client only claims counts in the listener's own ACL, whose author knows that the listener checks no passwords.
// It never counts in the server's ACL, which has the permissions of the real users.
func (s *Server) rightsOf(o session.Owner, client string) Rights {
	switch {
	case o.ACL == session.NoACL, o.ACL == "" && s.config.Access == nil:
		return nil
	case o.ACL == "":
		return s.config.Access.Rights(o.User, client)
	}
	if a := s.listenerAccess(o.ACL); a != nil {
		return a.Rights(cmp.Or(o.User, o.Claimed), client)
	}
	return noRights{}
}

// listenerAccess returns the ACL in a file, or nil if no listener has it. The path may come from a session of another gateway,
// which has the same file in another directory.
func (s *Server) listenerAccess(path string) (found Access) {
	if a, ok := s.config.ListenerAccess[path]; ok {
		return a
	}
	for other, a := range s.config.ListenerAccess {
		if filepath.Base(other) != filepath.Base(path) {
			continue
		}
		if found != nil {
			return nil
		}
		found = a
	}
	return found
}

// noRights allows no topic.
type noRights struct{}

func (noRights) MayPublish(string) bool               { return false }
func (noRights) MaySubscribe(string) bool             { return false }
func (noRights) MayReceive(string) bool               { return false }
func (noRights) MayReceiveAll(string, ...string) bool { return false }
func (noRights) MayPublishAll(string) bool            { return false }
func (noRights) IsEmpty() bool                        { return true }

// hasNoRights reports whether the client may use no topic at all.
func (c *conn) hasNoRights() bool { return c.rights != nil && c.rights.IsEmpty() }

// mayUseSession reports whether the client may continue or replace the session of the owner o that has its client id.
// Without this check, a user could end the connections of other users and get their messages. A user may always use its own
// name as client id. Sessions without a user, and those of removed users, are free for every user with a right. So the
// operator can give a device another user.
func (c *conn) mayUseSession(o session.Owner) bool {
	auth := c.s.config.Auth
	if user := c.verifiedUser(); o.User == user || c.client == user {
		return !o.Certified || c.certified || auth != nil // without auth, clients without a certificate may send any user name
	}
	if c.hasNoRights() {
		return false
	}
	if o.Certified {
		return c.s.isRemoved(o)
	}
	return auth == nil || o.User == "" || !auth.Has(o.User)
}

// mayEndSession reports whether the client may take its id from the owner o, whose session then ends: o has no right, or the
// client's user is the publisher of the id. Otherwise any user could lock devices out while they are off for a moment.
func (c *conn) mayEndSession(o session.Owner) bool {
	if o.User == c.client || c.hasNoRights() {
		return false
	}
	if c.s.hasNoRights(o, c.client) {
		return true
	}
	if c.s.registry == nil || c.Holder().User == "" {
		return false
	}
	publisher, ok := c.s.registry.Publisher(c.client)
	return ok && publisher.User == c.user
}

// hasNoRights reports whether a user may use no topic at all with a client id.
func (s *Server) hasNoRights(o session.Owner, client string) bool {
	r := s.rightsOf(o, client)
	_, isUnknown := r.(noRights) // the ACL of another gateway's listener: its client keeps its session
	return r != nil && !isUnknown && r.IsEmpty()
}

// reportTakenBack reports that the client has taken its id from another user. All ids of that user are one problem.
func (c *conn) reportTakenBack(from session.Owner) {
	reason := fmt.Sprintf("it had the client id %q of user %q, who has taken it back", displayName(c.client), displayName(c.user))
	c.s.limiter.Warn("mqtt: a session has ended", "user", displayName(from.User), "why", reason)
	c.s.problems.add(Problem{Kind: ClientIDShared, User: from.User, Reason: reason})
}

// publisherInterval is the time after which a connection reports again that its user publishes under its client id.
const publisherInterval = 10 * time.Minute

// notePublisher is called for each message that the client may publish.
func (c *conn) notePublisher() {
	now := c.clock.lastRead.Sub(c.s.began)
	if now < c.nextPublisherNote {
		return
	}
	c.nextPublisherNote = now + publisherInterval
	if r := c.s.registry; r != nil && c.Holder().User != "" {
		old, ok := r.Publisher(c.client)
		isGone := ok && old.User != c.user && (c.s.isRemoved(old) || c.s.hasNoRights(old, c.client))
		r.Published(c.client, c.owner(), isGone)
	}
}

// Forget frees a client id at all gateways: it ends its session and its connection, drops its will, and forgets its publisher.
// A connection to another gateway stays if it has neither a session nor a will. The error may be session.ErrUnknownClient.
func (s *Server) Forget(ctx context.Context, client string) error {
	s.mu.Lock()
	c := s.clients[client]
	s.mu.Unlock()
	if c != nil {
		c.isRevoked.Store(true)
		c.end(packet.AdministrativeAction, "the operator has run `cistern devices forget`")
		if err := retry.Await(ctx, c.idReleased()); err != nil {
			return err
		}
	}
	err := s.registry.Forget(ctx, client)
	if c != nil && errors.Is(err, session.ErrUnknownClient) {
		return nil
	}
	return err
}

// sessionRefusal returns the refusal of a CONNECT whose session can't be opened. If the session has another owner, the text
// names the owner and a cure. Otherwise it is prefix and err.
func sessionRefusal(err error, prefix string) *packet.Error {
	if _, ok := errors.AsType[*session.OwnerError](err); ok {
		const cure = "give this device another client id, or free this one with `cistern devices forget`"
		return &packet.Error{Reason: packet.ClientIdentifierNotValid, Detail: fmt.Sprintf("%s, who has a session with it: %s", err, cure)}
	}
	return &packet.Error{Reason: packet.ServerBusy, Detail: prefix + err.Error()}
}
