package mqtt

import (
	"maps"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/session"
)

// Reload applies the ACLFile and CRLFile of listeners, also to open connections. The listeners must otherwise be those of
// Config.Listeners, and access replaces Config.ListenerAccess. Call it after Listen, from one goroutine at a time.
func (s *Server) Reload(listeners []Listener, access map[string]auth.Access) {
	both := map[string]auth.Access{} // so that the ACL of each client is known at all times
	maps.Copy(both, s.listenerACLs())
	maps.Copy(both, access)
	s.acls.Store(&both)
	s.mu.Lock()
	open := s.listeners
	s.mu.Unlock()
	for i, l := range open {
		l.aclFile.Store(new(listeners[i].ACLFile))
		if l.certs != nil {
			l.certs.SetCRLFile(listeners[i].CRLFile)
		}
	}
	for _, c := range s.connectedClients() {
		c.loadPermissions()
	}
	s.acls.Store(&access)
	s.reloads.Add(1)
}

// listenerACLs returns Config.ListenerAccess, or what has replaced it. The caller must not modify it.
func (s *Server) listenerACLs() map[string]auth.Access {
	if reloaded := s.acls.Load(); reloaded != nil {
		return *reloaded
	}
	return s.config.ListenerAccess
}

// aclName returns the session.Owner.ACL of the listener's clients.
func (l *listener) aclName() string {
	if l.config.SkipACL {
		return session.NoACL
	}
	if reloaded := l.aclFile.Load(); reloaded != nil {
		return *reloaded
	}
	return l.config.ACLFile
}

// grant is a client's permissions in one ACL.
type grant struct {
	permissions auth.Permissions // nil if the client may use any topic
	acl         string           // see listener.aclName
}

// permissions returns the client's permissions, or nil if it may use any topic. After authentication it may be called from
// any goroutine.
func (c *conn) permissions() auth.Permissions { return c.grant.Load().permissions }

// loadPermissions gives the client its permissions in the ACL that its listener has now. It may be called from any goroutine.
func (c *conn) loadPermissions() {
	for {
		old := c.grant.Load()
		o := c.owner()
		if old != nil && old.acl == o.ACL {
			return
		}
		c.grant.CompareAndSwap(old, &grant{c.s.permissionsOf(o, c.client), o.ACL}) // Reload may have changed the ACL meanwhile
	}
}
