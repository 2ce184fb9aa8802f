package mqtt

import (
	"crypto/tls"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/gossip/metadata"
)

// directory holds users and their permissions, both of which can change. Initially, every name is a user with
// full permissions.
type directory struct {
	accounts, denied sync.Map // by user
	revision         atomic.Uint64
	lateAuth         auth.Authenticator
}

func (d *directory) use(c *setup) {
	c.Auth = anyUser{}
	c.Access = d
	c.Accounts = d
}

func (d *directory) Account(user string) auth.Account {
	a, _ := d.accounts.LoadOrStore(user, auth.Account{PasswordID: 1})
	return a.(auth.Account)
}

func (d *directory) Revision() uint64             { return d.revision.Load() }
func (d *directory) LateAuth() auth.Authenticator { return d.lateAuth }

func (d *directory) set(user string, a auth.Account) {
	d.accounts.Store(user, a)
	d.revision.Add(1)
}

func (d *directory) deny(user string, denied bool) {
	d.denied.Store(user, denied)
	d.revision.Add(1)
}

func (d *directory) Problem() error { return nil }
func (d *directory) Permissions(user, _ string) auth.Permissions {
	return allOrNothing{d: d, user: user}
}

type allOrNothing struct {
	noSecrets
	d    *directory
	user string
}

func (a allOrNothing) MayReceive(string) bool   { return !a.IsEmpty() }
func (a allOrNothing) MaySubscribe(string) bool { return !a.IsEmpty() }

func (allOrNothing) IsUnrestricted() bool { return false }
func (a allOrNothing) IsEmpty() bool {
	denied, _ := a.d.denied.Load(a.user)
	return denied == true
}

// When a user or its password is removed, its connections are closed without publishing their wills. Other
// devices are unaffected.
func TestRevokedPasswordClosesConnection(t *testing.T) {
	for _, next := range []auth.Account{{}, {Removed: true}, {PasswordID: 2}} {
		for _, v := range []packet.Version{packet.V311, packet.V5} {
			synctest.Test(t, func(t *testing.T) {
				d := &directory{}
				g := autoCommit(start(t, inMemory, d.use))
				other, stolen := g.connect(v, "other", asUser("adam")), g.connect(v, "stolen", asUser("eve"), withWill("valve/open", "", 0, false))
				d.set("eve", next)
				time.Sleep(auth.RecheckInterval)
				stolen.expectEnd(packet.NotAuthorized)
				other.ping()
				g.expectProblem(problem.Problem{Kind: problem.AccessRevoked, User: "eve"})
				if next.PasswordID == 0 { // a will that has waited out its delay
					g.PublishWill(t.Context(), "away", session.Owner{User: "eve"}, &session.Will{Message: packet.Publish{Topic: []byte("valve/open")}}, func(error) {})
				}
				synctest.Wait()
				if n := len(g.store.records(metadata.DefaultStream)); n > 0 {
					t.Errorf("%+v: %d wills were published", next, n)
				}
			})
		}
	}
}

// A certificate stops being a valid credential when it is revoked or its user is removed. Its name does not
// have to be a configured user.
func TestRevokedCertificateClosesConnection(t *testing.T) {
	t.Parallel()
	a, d := certstest.New(t, "authority"), &directory{}
	g := startTLS(t, a, d.use, func(c *setup) {
		c.Auth, c.Listeners[0].CAFile, c.Listeners[0].CRLFile = nil, a.File, a.Revoke()
	})
	pairs, clients := map[string]tls.Certificate{}, map[string]*client{}
	dial := func(name string) *client {
		return g.dial(packet.V5).secure(&tls.Config{RootCAs: a.Pool, Certificates: []tls.Certificate{pairs[name]}})
	}
	for _, name := range []string{"other", "revoked", "removed"} {
		cert, key := a.Issue(name)
		pairs[name] = certstest.Load(t, cert, key)
		d.set(name, auth.Account{})
		clients[name] = dial(name)
		clients[name].sendConnect(name)
	}
	a.Revoke(pairs["revoked"])
	clients["revoked"].expectEnd(packet.NotAuthorized)
	d.set("removed", auth.Account{Removed: true})
	clients["removed"].expectEnd(packet.NotAuthorized)
	again := dial("removed")
	again.expectConnack(packet.NotAuthorized, "again")
	clients["other"].ping()
}

// A client that has lost a permission receives neither its queued messages nor the unacknowledged ones in its
// session. The session is kept, because the ACL may be wrong only briefly.
func TestLostPermissionStopsDeliveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &directory{}
		g := autoCommit(start(t, inMemory, d.use))
		window := withNumber(packet.ReceiveMaximum, 2)
		c, _ := g.resume(packet.V5, "dev", asUser("eve"), window)
		c.subscribe("x", 1)
		for range 3 {
			g.publishAs("adam", func(*packet.Publish) {})
		}
		id := c.expectDelivery().PacketID
		c.expectDelivery()
		d.deny("eve", true)
		time.Sleep(2 * auth.RecheckInterval)
		c.sendAck(packet.TypePuback, id)
		c.ping()
		if !slices.ContainsFunc(g.Problems(), func(p problem.Problem) bool { return p.Kind == problem.SubscriptionsRejected && p.Client == "dev" }) {
			t.Errorf("got %+v, want the subscription that lacks permission", g.Problems())
		}
		c.leave(packet.Disconnect{})
		c, present := g.resume(packet.V5, "dev", asUser("eve"))
		synctest.Wait()
		c.ping()
		if !present {
			t.Error("the session has ended")
		}
	})
}

// A client without permissions gets no session. Once it is granted some, it reconnects to get one.
func TestNoSessionWithoutPermissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &directory{}
		g := start(t, inMemory, d.use)
		d.deny("eve", true)
		for _, wantPresent := range []bool{false, false, true} {
			c, present := g.resume(packet.V311, "dev", asUser("eve"))
			if present != wantPresent {
				t.Errorf("session present: got %v, want %v", present, wantPresent)
			}
			if g.config.Access.Permissions("eve", "").IsEmpty() {
				d.deny("eve", false)
				c.expectClosed()
			} else {
				c.leave(packet.Disconnect{})
			}
		}
	})
}
