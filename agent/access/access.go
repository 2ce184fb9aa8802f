// Package access decides who may use a gateway. MQTT clients, Kafka clients and the web UI share its users and ACLs.
package access

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync/atomic"

	"cistern/agent/admin"
	"cistern/agent/admin/audit"
	"cistern/agent/admin/basicauth"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/host/process"
	"cistern/agent/site"
	"cistern/agent/streams"
	"cistern/bridge/auth"
	"cistern/bridge/auth/acl"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/auth/users"
	"cistern/bridge/mqtt"
)

// Control holds the users and the ACLs of a gateway. It implements [auth.Accounts].
type Control struct {
	Users    *users.Store
	Verifier *users.Verifier

	config      *config.Config
	acl         *acl.File // that of [mqtt], with the users' own topics; it need not have a file
	listeners   atomic.Pointer[listenerACLs]
	ineffective ineffectiveCache
	audit       *audit.Log
}

// Open loads the users and the ACLs. It returns an error if one of their local files can't be used.
func Open(file *config.Config, s *site.Site, tables *streams.Tables, auditLog *audit.Log, log *slog.Logger) (*Control, error) {
	c := &Control{config: file, audit: auditLog}
	var err error
	c.Users, err = users.OpenStore(users.Config{
		Data:          file.Gateway.Data,
		PasswordFile:  file.MQTT.PasswordFile,
		Site:          file.Gateway.Site,
		SiteKey:       s.KeyFingerprint(),
		Operators:     file.Site.OperatorKeys(),
		SiteID:        s.ID,
		CheckMajority: s.CheckMajority,
		OnImport:      c.auditImport,
		Logger:        log,
	}, tables.Open)
	if err != nil {
		return nil, err
	}
	c.acl = acl.OpenWithUsers(file.MQTT.ACLFile, userTopics{c.Users})
	c.listeners.Store(new(listenerACLs))
	c.SetACLs(file, func() {})
	if err := c.checkLocalACLs(); err != nil {
		return nil, err
	}
	c.Verifier = users.NewVerifier(c.Users)
	c.Verifier.OnBusy(process.ShareCPU)
	c.Verifier.SaltKey = s.SaltKey()
	return c, nil
}

// auditImport implements users.Config.OnImport.
func (c *Control) auditImport(set, removed []string) {
	add := func(names audit.Users) {
		c.audit.Add(audit.Record{Via: audit.ViaFiles, Who: "gateway " + c.config.Gateway.Name, Action: "users.import", Details: names, Result: audit.OK})
	}
	const namesPerRecord = 1000
	for names := range slices.Chunk(set, namesPerRecord) {
		add(audit.Users{Set: names})
	}
	for names := range slices.Chunk(removed, namesPerRecord) {
		add(audit.Users{Removed: names})
	}
}

// Account implements auth.Accounts.
func (c *Control) Account(user string) auth.Account { return c.Verifier.Account(user) }

// LateAuth implements auth.Accounts.
func (c *Control) LateAuth() auth.Authenticator {
	if c.Users.IsEmpty() {
		return nil
	}
	return c.Verifier
}

// HandleRequests registers the handlers for user admin requests on s.
func (c *Control) HandleRequests(s *admin.Server) {
	api.PutUsers.Handle(s, func(ctx context.Context, changes api.UserChanges) error { return c.Users.Put(ctx, changes...) })
	api.GetUsers.Handle(s, func(context.Context) (*userlist.List, error) { return c.Users.List(false), nil })
	api.ExportUsers.Handle(s, func(context.Context, struct{}) (*userlist.List, error) { return c.Users.List(true), nil })
	api.GetAuthInfo.Handle(s, func(_ context.Context, q api.UserQuery) (*api.AuthInfo, error) {
		return c.describeAuth(q.User), nil
	})
}

// Web returns the rules for the web UI, which follow those of MQTT.
func (c *Control) Web(admitsClients func() bool) admin.WebAccess {
	m := &c.config.MQTT
	// A lower limit than MQTT's would not protect these passwords any better, and on a loopback address one
	// script with an old password would lock out everyone.
	logins := basicauth.NewUsers(c.Verifier, cmp.Or(m.FailureRate, mqtt.DefaultFailureRate), cmp.Or(m.FailureBurst, mqtt.DefaultFailureBurst))
	w := admin.WebAccess{Admits: admitsClients, Users: logins, LoginRequired: c.config.NeedsAuthentication()}
	w.ACLs = func() []*acl.File { return c.listeners.Load().web }
	_, w.NeedsAllACLs = m.WebUIACLs()
	return w
}

// OpenListeners returns the addresses that anyone on the network can use.
func (c *Control) OpenListeners() (open []string) {
	for _, l := range c.config.MQTT.Listeners {
		if isOpen(l.Anonymous, l.Loopback(), &l.Server) {
			open = append(open, l.Address)
		}
	}
	if k := &c.config.Kafka; k.Address != "" && isOpen(k.Anonymous, k.Loopback(), &k.Server) {
		open = append(open, k.Address)
	}
	return open
}

// isOpen reports whether anyone on the network can use a listener without authenticating.
func isOpen(anonymous, loopback bool, s *certs.Server) bool {
	if !anonymous || loopback {
		return false
	}
	return !s.VerifiesAllClients()
}
