package mqtt

import (
	"cmp"
	"errors"
	"path/filepath"
	"strings"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/session"
)

// errDenied is the error for a PUBLISH that the ACL forbids.
var errDenied = errors.New("the ACL rules do not allow it to publish to this topic")

// owner returns the client's user and address. After authentication it may be called from any goroutine.
func (c *conn) owner() session.Owner {
	o := session.Owner{User: c.verifiedUser(), Certified: c.certified, HasPassword: c.hasPassword, Address: c.principal.Address, ACL: c.listener.aclName()}
	if c.unverified {
		o.Claimed = c.user
	}
	return o
}

// verifiedUser returns the user name, or "" if it is unverified. Sessions, client IDs and quotas are tied to
// this name.
func (c *conn) verifiedUser() string {
	if c.unverified {
		return ""
	}
	return c.user
}

// permissionsOf returns a client's permissions, or nil if it may use any topic.
//
// An unverified name is honored in the listener's own ACL, whose author knows that the listener does not
// check passwords. It is never honored in the server's ACL, which holds the permissions of real users.
func (s *Server) permissionsOf(o session.Owner, client string) auth.Permissions {
	switch {
	case o.ACL == session.NoACL, o.ACL == "" && s.config.Access == nil:
		return nil
	case o.ACL == "":
		return s.config.Access.Permissions(o.User, client)
	}
	if a := s.listenerAccess(o.ACL); a != nil {
		return a.Permissions(cmp.Or(o.User, o.Claimed), client)
	}
	return noPermissions{}
}

// listenerAccess returns the ACL loaded from path, or nil if no listener uses that file. The path may come
// from a session written by another gateway, which keeps the same file in a different directory.
func (s *Server) listenerAccess(path string) (found auth.Access) {
	acls := s.listenerACLs()
	if a, ok := acls[path]; ok {
		return a
	}
	for other, a := range acls {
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

// noPermissions denies every topic.
type noPermissions struct{}

func (noPermissions) MayPublish(string) bool               { return false }
func (noPermissions) MaySubscribe(string) bool             { return false }
func (noPermissions) MayReceive(string) bool               { return false }
func (noPermissions) MayReceiveAll(string, ...string) bool { return false }
func (noPermissions) MayPublishAll(string) bool            { return false }
func (noPermissions) IsEmpty() bool                        { return true }
func (noPermissions) IsUnrestricted() bool                 { return false }

// hasNoPermissions reports whether the client is denied every topic.
func (c *conn) hasNoPermissions() bool {
	p := c.permissions()
	return p != nil && p.IsEmpty()
}

// mayMirror reports whether the ACL grants the client [auth.MirrorTopic].
func (c *conn) mayMirror() bool {
	if strings.HasPrefix(c.client, "$") || strings.HasPrefix(c.user, "$") { // with `pattern write %c/#` or %u, it would grant that to itself
		return false
	}
	return auth.MayMirror(c.permissions())
}
