package mqtt

import (
	"cmp"
	"errors"
	"path/filepath"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
)

// errDenied is the error of a PUBLISH that the access rules forbid.
var errDenied = errors.New(problem.ACLReason + "do not allow it to publish to this topic")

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

// permissionsOf returns the permissions of a client, or nil if it may use every topic.
//
// A name that the client only claims counts in the listener's own ACL, whose author knows that the listener checks no passwords.
// It never counts in the server's ACL, which has the permissions of the real users.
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

// listenerAccess returns the ACL in a file, or nil if no listener has it. The path may come from a session of another gateway,
// which has the same file in another directory.
func (s *Server) listenerAccess(path string) (found auth.Access) {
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

// noPermissions allows no topic.
type noPermissions struct{}

func (noPermissions) MayPublish(string) bool               { return false }
func (noPermissions) MaySubscribe(string) bool             { return false }
func (noPermissions) MayReceive(string) bool               { return false }
func (noPermissions) MayReceiveAll(string, ...string) bool { return false }
func (noPermissions) MayPublishAll(string) bool            { return false }
func (noPermissions) IsEmpty() bool                        { return true }

// hasNoPermissions reports whether the client may use no topic at all.
func (c *conn) hasNoPermissions() bool { return c.permissions != nil && c.permissions.IsEmpty() }
