package access

import (
	"cmp"

	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/users"
)

// listenerACLs holds what depends on the ACL files that the listeners name. It is immutable.
type listenerACLs struct {
	config   *config.Config // the live one
	byPath   map[string]*acl.File
	web      []*acl.File // see admin.WebAccess.ACLs
	revision uint64      // added to those of the files, so that the sum never decreases
}

// userTopics implements acl.Users.
type userTopics struct{ *users.Store }

// Topics implements acl.Users. It reads the user once, so that both results are from the same moment.
func (u userTopics) Topics(name string) (topics []string, exists bool) {
	hash := u.Get(name)
	return users.TopicsOf(hash), users.IsPassword(hash)
}

// OpenACLs loads the ACL files and returns them keyed by path, or the error of the first that can't be used.
func OpenACLs(m *config.MQTT) (map[string]*acl.File, error) {
	acls := map[string]*acl.File{}
	for _, path := range m.ACLFiles() {
		acls[path] = acl.Open(path)
		if err := acls[path].Problem(); err != nil {
			return nil, err
		}
	}
	return acls, nil
}

// checkLocalACLs returns the error of a local ACL file that can't be used. That prevents startup: there is no previous ACL to
// fall back to, and without one the gateway would acknowledge and then reject every message. For a file in the site config,
// see siteconfig.Dir.LoadError.
func (c *Control) checkLocalACLs() error {
	for _, path := range c.config.MQTT.ACLFiles() {
		err := cmp.Or(c.listeners.Load().byPath[path], c.acl).Problem()
		if err != nil && !siteconfig.HasFile(c.config.Gateway.Data, path) {
			return err
		}
	}
	return nil
}

// SetACLs reads the ACL files that live names, and applies them at once. It calls setListeners to pass on the
// new [Control.ListenerACLs]. It is not for concurrent calls.
func (c *Control) SetACLs(live *config.Config, setListeners func()) {
	m := &live.MQTT
	if m.ACLFile == "" { // it may have moved to a listener, whose clients must not be unrestricted in between
		defer c.acl.SetPath("")
	} else {
		c.acl.SetPath(m.ACLFile)
	}
	old := c.listeners.Load()
	next := &listenerACLs{config: live, byPath: map[string]*acl.File{}, revision: old.sum() + 1}
	for _, l := range m.Listeners {
		if l.ACLFile == "" {
			continue
		}
		file := cmp.Or(next.byPath[l.ACLFile], old.byPath[l.ACLFile], acl.Open(""))
		file.SetPath(l.ACLFile)
		next.byPath[l.ACLFile] = file
	}
	paths, _ := m.WebUIACLs()
	for _, path := range paths {
		next.web = append(next.web, cmp.Or(next.byPath[path], c.acl))
	}
	c.listeners.Store(next)
	setListeners()
}

// ACL returns the ACL of [mqtt], which includes the users' own topics.
func (c *Control) ACL() auth.Access { return c.acl }

// ListenerACLs returns the listeners' own ACLs, by path.
func (c *Control) ListenerACLs() map[string]auth.Access {
	all := map[string]auth.Access{}
	for path, file := range c.listeners.Load().byPath {
		all[path] = file
	}
	return all
}

// Revision implements auth.Accounts.
func (c *Control) Revision() uint64 {
	return c.Users.Revision() + c.acl.Revision() + c.listeners.Load().sum()
}

func (l *listenerACLs) sum() uint64 {
	sum := l.revision
	for _, file := range l.byPath {
		sum += file.Revision()
	}
	return sum
}
