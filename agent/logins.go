package agent

import (
	"path/filepath"

	"cistern/agent/config"
	"cistern/agent/settings"
	"cistern/agent/status"
	"cistern/agent/users"
	"cistern/bridge/certs"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/access"
)

// openUsers reads the users and access rules of MQTT and Kafka clients.
func (a *Agent) openUsers() (err error) {
	m := &a.config.MQTT
	if a.acls, err = openACLs(m); err != nil {
		return err
	}
	if m.PasswordFile == "" && !a.hasPeers() {
		return nil
	}
	if a.users, err = users.NewVerifier(m.PasswordFile); err != nil {
		return err
	}
	if a.hasPeers() {
		a.users.Site, a.users.SaltKey = a.site.Users, a.site.SaltKey
	}
	a.users.Remember(filepath.Join(a.config.Gateway.Data, "passwords"))
	return nil
}

// openACLs reads the ACL files, and returns them by their paths. A gateway does not start with an invalid one: it has no
// earlier rules to fall back to, and without any it would acknowledge and reject every message.
func openACLs(m *config.MQTT) (map[string]*access.File, error) {
	acls := map[string]*access.File{}
	for _, path := range m.ACLFiles() {
		acls[path] = access.Open(path)
		if err := acls[path].Problem(); err != nil {
			return nil, err
		}
	}
	return acls, nil
}

// accessRevision implements mqtt.Config.Revision.
func (a *Agent) accessRevision() (sum uint64) {
	if a.users != nil {
		sum += a.users.Revision()
	}
	if a.hasPeers() {
		sum += a.site.Users.Revision()
	}
	for _, acl := range a.acls {
		sum += acl.Revision()
	}
	return sum
}

// isOpen reports whether everybody on the network can use a listener.
func isOpen(anonymous, loopback bool, s *certs.Server) bool {
	return anonymous && !loopback && (s.CAFile == "" || s.ClientCertificate == certs.Optional)
}

// ReadLogins reads the password file and the access rules of a configuration. The result has the rules for user.
func ReadLogins(c *config.Config, user string) *status.Logins {
	m := &c.MQTT
	l := &status.Logins{IsSite: c.IsSite(), PasswordFile: loginFile(c, m.PasswordFile), ACLFile: loginFile(c, m.ACLFile)}
	if m.PasswordFile != "" {
		f, err := users.Open(m.PasswordFile)
		if err == nil {
			l.FileUsers, err = f.Names(), f.Problem()
		}
		l.PasswordFile.SetProblem(err)
	}
	if m.ACLFile != "" {
		f := access.Open(m.ACLFile)
		l.Rules, l.HasOwnRules = f.RulesOf(user)
		l.ACLFile.SetProblem(f.Problem())
	}
	add := func(address string, anonymous bool, s *certs.Server) {
		if s.CAFile != "" {
			l.Certificate = append(l.Certificate, address)
		}
		if anonymous && !s.NeedsCertificate() {
			l.Anonymous = append(l.Anonymous, address)
		}
	}
	hasUsers := m.PasswordFile != "" || c.NeedsSiteUsers()
	for _, x := range m.Listeners {
		isLocalWithoutUsers := x.Loopback() && !hasUsers && x.Passwords != mqtt.RejectPasswords
		add(x.Address, x.Anonymous || isLocalWithoutUsers, &x.Server)
		if x.Passwords != mqtt.RejectPasswords && !x.Loopback() && !x.NeedsCertificate() {
			l.OnNetwork = true
		}
	}
	if k := &c.Kafka; k.Address != "" {
		add(k.Address+" (Kafka)", k.Anonymous || k.Loopback() && !c.KafkaHasUsers(), &k.Server)
		l.OnNetwork = l.OnNetwork || !k.Loopback() && !k.NeedsCertificate()
	}
	return l
}

func loginFile(c *config.Config, path string) status.LoginFile {
	return status.LoginFile{Path: path, InSettings: settings.HasFile(c.Gateway.Data, path)}
}
