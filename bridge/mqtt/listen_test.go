package mqtt

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/gossip/base/await"
)

// on returns a copy of g that connects to listener i.
func (g gateway) on(i int) *gateway {
	g.addr = g.Addrs()[i].String()
	return &g
}

// withListeners replaces the listeners with the given ones, each on a free port. adam is the only user.
func withListeners(all ...Listener) func(*setup) {
	return func(c *setup) {
		users := &userList{}
		users.Store("adam", true)
		c.Auth, c.Listeners = users, all
		for i := range all {
			all[i].Address = "127.0.0.1:0"
		}
	}
}

func TestListenerAuthentication(t *testing.T) {
	const in, out, wrong, badID = packet.Success, packet.NotAuthorized, packet.BadUserNameOrPassword, packet.ClientIdentifierNotValid
	for _, test := range []struct {
		listener              Listener
		hasUsers              bool
		id                    string
		nameless, user, other packet.Reason
	}{
		{Listener{}, true, "c", out, in, wrong},
		{Listener{}, false, "c", in, in, in},
		{Listener{Anonymous: true}, true, "c", in, in, wrong},
		{Listener{Anonymous: true, Passwords: IgnorePasswords}, true, "c", in, in, in},
		{Listener{Passwords: RejectPasswords}, true, "c", out, out, out},
		{Listener{Passwords: RejectPasswords}, false, "c", out, out, out},
		{Listener{Anonymous: true, Passwords: RejectPasswords}, true, "c", in, out, out},
		{Listener{Anonymous: true, UserAsClientID: true}, true, "c", out, in, wrong},
		{Listener{RequireClientID: true}, false, "c", in, in, in},
		{Listener{RequireClientID: true}, false, "", badID, badID, badID},
		{Listener{ClientIDPrefix: "secure-"}, false, "secure-c", in, in, in},
		{Listener{ClientIDPrefix: "secure-"}, false, "c-secure-", out, out, out},
		{Listener{ClientIDPrefix: "secure-"}, false, "", out, out, out},
	} {
		g := start(t, withListeners(test.listener), func(c *setup) {
			if !test.hasUsers {
				c.Auth = nil
			}
		})
		for name, want := range map[string]packet.Reason{"": test.nameless, "adam": test.user, "eve": test.other} {
			id := test.id
			if id != "" {
				id += name
			}
			c := g.dial(packet.V5)
			if got := c.sendConnect(id, withCredentials(name, "")).Reason; got != want {
				t.Errorf("%+v, user %q: got %s, want %s", test, name, got, want)
			}
			c.nc.Close()
		}
		g.stop()
	}
}

// listenerACL is a listener's ACL that lets each name use the topics below own/NAME.
type listenerACL struct{ userACL }

func (listenerACL) Permissions(user, _ string) auth.Permissions {
	return userPermissions{"own/" + user}
}

// Messages and wills are subject to the ACL of the client's listener. An unverified name gets no permissions
// from the server's ACL.
func TestListenerACL(t *testing.T) {
	topics := []string{"adam/x", "own/adam/x", "/x"} // the last one is for clients without a name
	for _, test := range []struct {
		listener Listener
		allowed  string
	}{
		{Listener{}, "adam/x"},
		{Listener{ACLFile: "own"}, "own/adam/x"},
		{Listener{SkipACL: true}, "adam/x own/adam/x /x"},
		{Listener{Anonymous: true, Passwords: IgnorePasswords}, "/x"},
		{Listener{Anonymous: true, Passwords: IgnorePasswords, ACLFile: "own"}, "own/adam/x"},
	} {
		g := autoCommit(start(t, withListeners(test.listener), func(c *setup) {
			c.Access, c.ListenerAccess = userACL{}, map[string]auth.Access{"own": listenerACL{}}
		}))
		c := g.connect(packet.V5, "c", withCredentials("adam", ""))
		var published []string
		for i, topic := range topics {
			if c.publish(topic, 1, uint16(i+1)); !c.expectAck(packet.TypePuback).Reason.Failed() {
				published = append(published, topic)
			}
		}
		owner := g.connectedClients()[0].owner()
		for _, topic := range topics {
			done := make(chan error, 1)
			g.PublishWill(t.Context(), "c", owner, &session.Will{Message: packet.Publish{Topic: []byte(topic)}}, func(err error) { done <- err })
			await.NoError(t, await.Value(t, done, "the will's result"))
		}
		var wills []string
		for _, r := range g.expectRecords(2 * len(published))[len(published):] {
			wills = append(wills, string(r.Key))
		}
		if got, gotWills := strings.Join(published, " "), strings.Join(wills, " "); got != test.allowed || gotWills != test.allowed {
			t.Errorf("%+v: got messages %q and wills %q, want %q", test.listener, got, gotWills, test.allowed)
		}
		c.nc.Close()
		g.stop()
	}
}

// When a client's gateway fails, another gateway publishes its will. That gateway may have the listener's ACL
// at a different path, or not at all.
func TestListenerACLFromAnotherGateway(t *testing.T) {
	s := New(Config{Routes: new(Router), ListenerAccess: map[string]auth.Access{"/here/own": listenerACL{}, "/a/twice": listenerACL{}, "/b/twice": listenerACL{}}})
	for path, want := range map[string]bool{"/there/own": true, "/a/twice": true, "/there/twice": false, "/there/other": false} {
		if got := s.permissionsOf(session.Owner{User: "adam", ACL: path}, "c").MayPublish("own/adam/x"); got != want {
			t.Errorf("%s: got %v, want %v", path, got, want)
		}
	}
}

func TestUnverifiedNameCannotResumeUserSession(t *testing.T) {
	for _, id := range []string{"press-7", "adam"} {
		for _, offline := range []bool{false, true} {
			g := start(t, withListeners(Listener{}, Listener{Anonymous: true, Passwords: IgnorePasswords}))
			owner := g.dial(packet.V5)
			owner.expectConnack(packet.Success, id, withCredentials("adam", ""), keepSession)
			if offline {
				owner.leave(packet.Disconnect{})
			}
			impostor, present := g.on(1).resume(packet.V5, id, withCredentials("adam", ""))
			if present {
				t.Errorf("%s, offline %v: the impostor has the user's session", id, offline)
			}
			if !offline {
				owner.ping()
			}
			impostor.nc.Close()
			again, present := g.resume(packet.V5, id, withCredentials("adam", ""))
			if !present {
				t.Errorf("%s, offline %v: the user lost its session", id, offline)
			}
			owner.nc.Close()
			again.nc.Close()
			g.stop()
		}
	}
}

// Without a password file, certificates are the only proof of a name.
func TestUnverifiedNameLacksCertificatePermissions(t *testing.T) {
	a := certstest.New(t, "authority")
	cert, key := a.Issue("gateway")
	withCertificates := Listener{Server: certs.Server{CertFile: cert, KeyFile: key, CAFile: a.File}}
	g := autoCommit(start(t, withListeners(Listener{}, withCertificates), func(c *setup) { c.Auth, c.Access = nil, userACL{} }))
	c := g.connect(packet.V5, "c", withCredentials("adam", ""))
	if c.publish("adam/x", 1, 1); c.expectAck(packet.TypePuback).Reason != packet.NotAuthorized {
		t.Error("a client that only claims the name adam may publish to adam/x")
	}
}

func TestListenerConnectionLimit(t *testing.T) {
	g := start(t, withListeners(Listener{MaxConnections: 2}, Listener{}), func(c *setup) { c.Limits.Connections = 3 })
	for listener, limit := range []int{2, 3} {
		for i := range limit {
			g.on(listener).connect(packet.V5, fmt.Sprint(listener, "-", i), withCredentials("adam", ""))
		}
		g.on(listener).dial(packet.V5).expectConnack(packet.QuotaExceeded, "one more", withCredentials("adam", ""))
	}
}

// TestDefaultLimitChargesTLSByConnection has memory for 27 plain connections, or for 3 with TLS.
func TestDefaultLimitChargesTLSByConnection(t *testing.T) {
	a := certstest.New(t, "authority")
	secure := Listener{Anonymous: true}
	secure.CertFile, secure.KeyFile = a.Issue("gateway")
	const reason = "it has the most connections (the default max_connections = 27 for this host's memory, or 3 with TLS)"
	for _, c := range []struct{ withTLS, plain int }{{0, 27}, {1, 18}, {3, 0}} {
		t.Run(fmt.Sprint(c.withTLS, " with TLS"), func(t *testing.T) {
			g := start(t, withListeners(Listener{Anonymous: true}, secure), func(c *setup) { c.ConnectionMemory = 3 * tlsConnectionBytes })
			dialTLS := func() *client { return g.on(1).dial(packet.V5).secure(&tls.Config{RootCAs: a.Pool}) }
			for i := range c.withTLS {
				dialTLS().expectConnack(packet.Success, fmt.Sprint("tls-", i))
			}
			for i := range c.plain {
				g.on(0).connect(packet.V5, fmt.Sprint("plain-", i))
			}
			g.on(0).dial(packet.V5).expectConnack(packet.QuotaExceeded, "one more")
			g.expectProblem(problem.Problem{Kind: problem.QuotaExceeded, Count: 1, Address: "127.0.0.1", Reason: reason})
			dialTLS().expectConnack(packet.QuotaExceeded, "one more")
			if c.plain > 0 { // a takeover must not turn a small connection into a large one
				dialTLS().expectConnack(packet.QuotaExceeded, "plain-0")
				g.on(0).connect(packet.V5, "plain-0")
			}
			if c.withTLS > 0 {
				dialTLS().expectConnack(packet.Success, "tls-0")
			}
		})
	}
}

func TestPayloadLimit(t *testing.T) {
	g := autoCommit(start(t, func(c *setup) { c.Limits.PayloadBytes = 10 }))
	c := g.connect(packet.V5, "c")
	for size, want := range map[int]packet.Reason{10: packet.Success, 11: packet.QuotaExceeded} {
		payload := make([]byte, size)
		c.publish("a/topic/that/does/not/count", 1, uint16(size), func(p *packet.Publish) { p.Payload = payload })
		if got := c.expectAck(packet.TypePuback).Reason; got != want {
			t.Errorf("%d bytes: got %s, want %s", size, got, want)
		}
		g.dial(packet.V5).expectConnack(want, fmt.Sprint(size), func(p *packet.Connect) {
			p.HasWill, p.Will.Topic, p.Will.Payload = true, []byte("will"), payload
		})
	}
	g.expectRecords(1)
}

func TestIPVersions(t *testing.T) {
	for address, want := range map[string]string{":1": "tcp", "0.0.0.0:1": "tcp4", "[::]:1": "tcp6", "localhost:1": "tcp"} {
		if got := (Listener{Address: address}).Network(); got != want {
			t.Errorf("%s: got %s, want %s", address, got, want)
		}
	}
	g := start(t, func(c *setup) { c.Listeners[0].Address = "localhost:0" })
	g.connect(packet.V5, "by IPv4")
	if second := g.listeners[0].ipv6Loopback; second != nil { // the host has IPv6
		g.addr = second.Addr().String()
		g.connect(packet.V5, "by IPv6")
	}
}
