package agent

import (
	"cmp"
	"context"

	"cistern/agent/admin"
	"cistern/agent/admin/basicauth"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/config/siteconfig"
	"cistern/agent/host/process"
	"cistern/bridge/auth"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/bridge/mqtt"
)

// openUsers loads the users and ACLs for MQTT and Kafka clients.
func (a *Agent) openUsers() (err error) {
	m := &a.config.MQTT
	if a.acls, err = openACLs(m); err != nil {
		return err
	}
	a.userStore, err = users.OpenStore(users.Config{
		Data: a.config.Gateway.Data, PasswordFile: m.PasswordFile, Site: a.config.Gateway.Site, Operators: a.config.Site.OperatorKeys(),
		SiteID: a.site.ID, CheckMajority: a.site.CheckMajority, OnImport: a.auditImport, Logger: a.log,
	}, a.openTable)
	if err != nil {
		return err
	}
	a.users = users.NewVerifier(a.userStore)
	a.users.OnBusy(process.ShareCPU)
	a.users.SaltKey = a.site.SaltKey
	return nil
}

// verifierIfUsers implements mqtt.Config.LateAuth.
func (a *Agent) verifierIfUsers() auth.Authenticator {
	if a.userStore.IsEmpty() {
		return nil
	}
	return a.users
}

// handleUsers registers the handlers for user admin requests on s.
func (a *Agent) handleUsers(s *admin.Server) {
	api.PutUsers.Handle(s, func(ctx context.Context, changes api.UserChanges) error { return a.userStore.Put(ctx, changes...) })
	api.GetUsers.Handle(s, func(context.Context) (*userlist.List, error) { return a.userStore.List(false), nil })
	api.ExportUsers.Handle(s, func(context.Context, struct{}) (*userlist.List, error) { return a.userStore.List(true), nil })
	api.GetAuthInfo.Handle(s, func(_ context.Context, q api.UserQuery) (*api.AuthInfo, error) {
		return a.describeAuth(q.User), nil
	})
}

// openACLs loads the ACL files and returns them keyed by path. An invalid file prevents startup: there is no
// previous ACL to fall back to, and without one the gateway would acknowledge and then reject every message.
func openACLs(m *config.MQTT) (map[string]*acl.File, error) {
	acls := map[string]*acl.File{}
	for _, path := range m.ACLFiles() {
		acls[path] = acl.Open(path)
		if err := acls[path].Problem(); err != nil {
			return nil, err
		}
	}
	return acls, nil
}

// accessRevision implements mqtt.Config.Revision.
func (a *Agent) accessRevision() (sum uint64) {
	sum = a.userStore.Revision()
	for _, acl := range a.acls {
		sum += acl.Revision()
	}
	return sum
}

// webAccess returns the rules for the web UI, which follow those of MQTT.
func (a *Agent) webAccess() admin.WebAccess {
	m := &a.config.MQTT
	// A lower limit than MQTT's would not protect these passwords any better, and on a loopback address one
	// script with an old password would lock out everyone.
	logins := basicauth.NewUsers(a.users, cmp.Or(m.FailureRate, mqtt.DefaultFailureRate), cmp.Or(m.FailureBurst, mqtt.DefaultFailureBurst))
	w := admin.WebAccess{Admits: a.admitsClients, Users: logins, LoginRequired: a.config.NeedsAuthentication()}
	var paths []string
	paths, w.NeedsAllACLs = m.WebUIACLs()
	for _, path := range paths {
		w.ACLs = append(w.ACLs, a.acls[path])
	}
	return w
}

// isOpen reports whether anyone on the network can use a listener without authenticating.
func isOpen(anonymous, loopback bool, s *certs.Server) bool {
	if !anonymous || loopback {
		return false
	}
	return !s.VerifiesAllClients()
}

// describeAuth handles api.GetAuthInfo.
func (a *Agent) describeAuth(user string) *api.AuthInfo {
	c := &a.config
	m := &c.MQTT
	l := &api.AuthInfo{ACLFile: m.ACLFile, IsSiteACL: siteconfig.HasFile(c.Gateway.Data, m.ACLFile)}
	if acl := a.acls[m.ACLFile]; acl != nil {
		if err := acl.Problem(); err != nil {
			l.ACLProblem = err.Error()
		}
		l.Rules, l.HasOwnRules = acl.RulesFor(user)
	}
	add := func(address string, anonymous bool, s *certs.Server) {
		if s.CAFile != "" {
			l.Certificate = append(l.Certificate, address)
		}
		if anonymous && !s.NeedsCertificate() {
			l.Anonymous = append(l.Anonymous, address)
		}
	}
	hasUsers := c.MQTTHasUsers()
	for _, x := range m.Listeners {
		localWithoutUsers := x.Loopback() && !hasUsers && x.Passwords != mqtt.RejectPasswords
		add(x.Address, x.Anonymous || localWithoutUsers, &x.Server)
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
