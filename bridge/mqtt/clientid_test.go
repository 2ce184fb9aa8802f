package mqtt

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
)

// userList is an Authenticator that accepts its users with any password.
type userList struct{ sync.Map }

func (u *userList) Has(user string) bool {
	_, ok := u.Load(user)
	return ok
}

func (*userList) Problem() error { return nil }

func (u *userList) Authenticate(_ context.Context, _ netip.Addr, user string, _ []byte) error {
	if !u.Has(user) {
		return auth.ErrBadCredentials
	}
	return nil
}

// withUsers configures the gateway with the given users, who may use any password, and with userACL and a
// registry.
func withUsers(users *userList, names ...string) func(*setup) {
	for _, name := range names {
		users.Store(name, true)
	}
	return func(c *setup) { c.Auth, c.Access, c.Sessions = users, userACL{}, &registry{} }
}

// registry is an in-memory Store that tracks the owners of client IDs.
type registry struct {
	session.Memory
	owners sync.Map
	claims atomic.Int64
}

func (r *registry) Forget(context.Context, string) error { return nil }

func (r *registry) ClaimID(id string, o session.Owner, replaces string) {
	r.claims.Add(1)
	if old, ok := r.IDOwner(id); !ok || old.User == replaces {
		r.owners.Store(id, o)
	}
}

func (r *registry) IDOwner(id string) (session.Owner, bool) {
	v, _ := r.owners.Load(id)
	o, ok := v.(session.Owner)
	return o, ok
}

func (r *registry) SessionOwners(string) []session.Owner { return nil }

func TestChooseKey(t *testing.T) {
	users := &userList{}
	withUsers(users, "adam", "eve", "nobody")
	var (
		adam, eve, nobody, gone = session.Owner{User: "adam"}, session.Owner{User: "eve"}, session.Owner{User: "nobody"}, session.Owner{User: "gone"}
		press                   = session.Owner{User: "press", Certified: true}
		anonymous               = session.Owner{}
		remote                  = session.Owner{Address: "192.0.2.9"}
	)
	key := func(user string) string { return session.Key("plc", user) }
	offline := func(key string, o session.Owner) session.KeyUse { return session.KeyUse{Key: key, Owner: o} }
	online := func(key string, o session.Owner) session.KeyUse {
		return session.KeyUse{Key: key, Owner: o, Connected: true}
	}
	type uses = []session.KeyUse
	for name, tc := range map[string]struct {
		client             session.Owner
		uses               uses
		want               string
		noUsers, multiNode bool
	}{
		"a new user":                        {client: adam, want: key("adam")},
		"a new anonymous client":            {client: anonymous, want: "plc"},
		"own session under a bare ID":       {client: adam, uses: uses{offline("plc", adam)}, want: "plc"},
		"session of another user":           {client: eve, uses: uses{offline("plc", adam)}, want: key("eve")},
		"anonymous alongside a user":        {client: anonymous, uses: uses{offline("plc", adam)}, want: key("")},
		"anonymous keeps its key":           {client: anonymous, uses: uses{offline(key(""), anonymous)}, want: key("")},
		"own session before adoption":       {client: adam, uses: uses{offline("plc", anonymous), offline(key("adam"), adam)}, want: key("adam")},
		"adopts an anonymous session":       {client: adam, uses: uses{offline("plc", anonymous)}, want: "plc"},
		"not one from another address":      {client: adam, uses: uses{offline("plc", remote)}, want: key("adam")},
		"replaces its anonymous connection": {client: adam, uses: uses{online("plc", anonymous)}, want: "plc"},
		"but not that of another address":   {client: adam, uses: uses{online("plc", remote)}, want: key("adam")},
		"adopts from a removed user":        {client: adam, uses: uses{offline(key("gone"), gone)}, want: key("gone")},
		"keeps an adopted session":          {client: adam, uses: uses{offline("plc", anonymous), offline(key("gone"), adam)}, want: key("gone")},
		"user of another gateway's file":    {client: adam, uses: uses{offline(key("gone"), gone)}, want: key("adam"), multiNode: true},
		"its key was adopted":               {client: adam, uses: uses{offline(key("adam"), eve)}, want: session.Key(key("adam"), "")},
		"the first use of a key wins":       {client: adam, uses: uses{online("plc", eve), offline("plc", anonymous)}, want: key("adam")},
		"no adoption without permissions":   {client: nobody, uses: uses{offline("plc", anonymous)}, want: key("nobody")},
		"a certificate needs no account":    {client: eve, uses: uses{offline("plc", press)}, want: key("eve")},
		"certificate, no users":             {client: press, uses: uses{offline("plc", press)}, want: "plc", noUsers: true},
		"anonymous alongside a certificate": {client: anonymous, uses: uses{offline("plc", press)}, want: key(""), noUsers: true},
		"names prove nothing without users": {client: anonymous, uses: uses{online("plc", eve)}, want: "plc", noUsers: true},
	} {
		pipe, _ := net.Pipe()
		c := &conn{s: &Server{}, net: pipe, client: "plc", principal: tc.client.Principal()}
		c.grant.Store(&grant{permissions: userPermissions{tc.client.User}})
		if !tc.noUsers {
			c.s.config.Auth = users
		}
		if tc.multiNode {
			c.s.config.Site = fakeSite{}
		}
		if got := c.chooseKey(tc.uses); got != tc.want {
			t.Errorf("%s: got key %q, want %q", name, got, tc.want)
		}
	}
}

// A device keeps its session when it is first assigned a user, or when its user is replaced. Nobody else gets
// the session.
func TestWhoResumesSession(t *testing.T) {
	for _, tc := range []struct {
		owner, next, client string
		continues           bool
	}{
		{"adam", "adam", "press-7", true},
		{"adam", "eve", "press-7", false},
		{"adam", "", "press-7", false},
		{"adam", "eve", "eve", false},
		{"gone", "eve", "press-7", true},
		{"", "eve", "press-7", true},
	} {
		for _, offline := range []bool{true, false} {
			users := &userList{}
			g := start(t, withUsers(users, "adam", "eve", "gone"), func(c *setup) { c.Listeners[0].Anonymous = true })
			owner, _ := g.resume(packet.V5, tc.client, withCredentials(tc.owner, ""))
			if offline {
				owner.leave(packet.Disconnect{})
			}
			users.Delete("gone")
			next, present := g.resume(packet.V5, tc.client, withCredentials(tc.next, ""))
			if present != tc.continues {
				t.Errorf("%+v, disconnected %v: got session present %v", tc, offline, present)
			}
			if reported := len(g.Problems()) > 0; reported == tc.continues {
				t.Errorf("%+v, disconnected %v: got problems %+v", tc, offline, g.Problems())
			}
			if !tc.continues && !offline {
				owner.ping()
			}
			next.leave(packet.Disconnect{})
			next, present = g.resume(packet.V5, tc.client, withCredentials(tc.next, ""))
			if !present {
				t.Errorf("%+v, disconnected %v: the second user lost its session", tc, offline)
			}
			owner.nc.Close()
			next.nc.Close()
			g.stop()
		}
	}
}

// No matter what another user does with a device's ID, or who connected first, the device keeps its
// connection, session and will, and the other user gets access to none of them.
func TestTwoUsersWithOneClientID(t *testing.T) {
	for _, id := range []string{"valve", "eve", "adam"} {
		for _, first := range []bool{true, false} {
			t.Run(fmt.Sprintf("id %s, squatter first %v", id, first), func(t *testing.T) {
				sessions := &registry{}
				runInBubble(t, func(g *gateway) {
					sessions.Publish = g.PublishWill
					squat := func() {
						g.connect(packet.V311, id, asUser("eve")).cut()
						c, present := g.resume(packet.V311, id, asUser("eve"))
						c.subscribeAll(1, "eve/set")
						c.expectMessages()
						if present {
							t.Error("eve has a session after a clean start")
						}
						c.cut()
					}
					if first {
						squat()
					}
					panel := g.connect(packet.V311, "panel", asUser("adam"))
					panel.subscribeAll(1, "adam/state")
					device, present := g.resume(packet.V311, id, asUser("adam"), withWill("adam/state", "offline", 1, false))
					if present {
						t.Error("the device has eve's session")
					}
					device.subscribeAll(1, "adam/set")
					squat()
					device.ping()
					panel.expectMessages()
					device.cut()
					panel.expectMessages("adam/state offline")
					panel.publishAcked("adam/set", 1, withPayload([]byte("open")))
					squat()
					device, _ = g.resume(packet.V311, id, asUser("adam"))
					device.expectMessages("adam/set open")
					namesBoth := func(p problem.Problem) bool {
						return p.Kind == problem.ClientIDShared && p.Client == id && strings.Contains(p.Reason, `"adam"`) && strings.Contains(p.Reason, `"eve"`)
					}
					if !slices.ContainsFunc(g.Problems(), namesBoth) {
						t.Errorf("got problems %+v, want one that names both users", g.Problems())
					}
				}, withUsers(&userList{}, "adam", "eve"), func(c *setup) { c.Sessions = sessions })
			})
		}
	}
}

// adoptedSessions is a Store in which another user adopts the session between Keys and Open.
type adoptedSessions struct{ session.Memory }

func (*adoptedSessions) Keys(_ context.Context, id string) ([]session.KeyUse, error) {
	return []session.KeyUse{{Key: id}}, nil
}

func TestLostAdoptionRaceCreatesNewSession(t *testing.T) {
	sessions := &adoptedSessions{}
	runInBubble(t, func(g *gateway) {
		first, _ := g.resume(packet.V5, "plc", asUser("adam"))
		first.leave(packet.Disconnect{})
		second, present := g.resume(packet.V5, "plc", asUser("eve"))
		if present {
			t.Error("eve has adam's session")
		}
		g.resume(packet.V5, "plc", asUser("eve"))
		second.expectEnd(packet.SessionTakenOver)
	}, withUsers(&userList{}, "adam", "eve"), func(c *setup) { c.Sessions = sessions })
}

func TestClientIDRivals(t *testing.T) {
	users := &userList{}
	runInBubble(t, func(g *gateway) {
		use := func(id string, names ...string) {
			for _, name := range names {
				g.connect(packet.V311, id, asUser(name)).cut()
			}
		}
		want := func(reason, id, topic string, owners ...string) {
			t.Helper()
			var got []string
			for _, user := range []string{"", "adam", "eve"} {
				if _, hasRival := g.rivalFor(session.Owner{User: user}, id, topic); !hasRival {
					got = append(got, user)
				}
			}
			if !slices.Equal(got, owners) {
				t.Errorf("%s: the id %q counts for %q on %s, want %q", reason, id, got, topic, owners)
			}
		}
		want("never used", "valve", "all/set", "", "adam", "eve")
		use("valve", "nobody", "adam", "eve")
		want("the first user with permissions", "valve", "all/set", "adam")
		want("the owner may not receive the topic", "valve", "eve/set", "", "adam", "eve")
		use("eve", "adam")
		want("the user with that name has never connected", "eve", "all/set", "eve")
		want("that user may not receive the topic", "eve", "adam/set", "adam", "eve")
		use("pump", "gone", "eve")
		users.Delete("gone")
		want("the owner was removed", "pump", "all/set", "", "adam", "eve")
		use("pump", "adam", "eve")
		want("the next user after that", "pump", "all/set", "adam")
	}, withUsers(users, "adam", "eve", "gone", "nobody"))
}

// Connections may stay open for months without sending a message. An assigned ID is never registered.
func TestOpenConnectionsKeepTheirIDs(t *testing.T) {
	sessions := &registry{}
	runInBubble(t, func(g *gateway) {
		g.connect(packet.V5, "", asUser("adam"), withKeepAlive(0))
		g.connect(packet.V311, "valve", asUser("adam"), withKeepAlive(0))
		g.connect(packet.V311, "valve", asUser("eve"), withKeepAlive(0))
		time.Sleep(4*registerInterval + time.Second)
		if got := sessions.claims.Load(); got != 5 {
			t.Errorf("got %d claims, want one at the CONNECT and 4 renewals", got)
		}
		g.expectProblem(problem.Problem{Kind: problem.ClientIDShared, Client: "valve", User: "eve"})
		if err := g.Forget(context.Background(), "valve"); err != nil || len(g.Problems()) > 0 {
			t.Errorf("after Forget: got error %v and problems %+v, want none", err, g.Problems())
		}
	}, withUsers(&userList{}, "adam", "eve"), func(c *setup) { c.Sessions = sessions })
}
