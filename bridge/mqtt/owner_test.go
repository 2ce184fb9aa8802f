package mqtt

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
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
		return ErrBadCredentials
	}
	return nil
}

// The owner of a session has a certificate, and is not in the list of users. Other users still can't use its client id.
func TestClientIDBelongsToCertificate(t *testing.T) {
	press := session.Owner{User: "press", Certified: true}
	users := &userList{}
	users.Store("eve", true)
	for _, tc := range []struct {
		auth    Authenticator
		next    session.Owner
		client  string
		allowed bool
	}{
		{nil, press, "press-7", true},
		{nil, session.Owner{User: "eve", Certified: true}, "press-7", false},
		{nil, session.Owner{User: "eve", Certified: true}, "eve", true},
		{nil, session.Owner{User: "press"}, "press-7", false}, // without an Authenticator, a user name without a certificate proves nothing
		{nil, session.Owner{}, "press-7", false},
		{users, session.Owner{User: "eve"}, "press-7", false},
		{users, session.Owner{User: "eve"}, "eve", true},
	} {
		c := &conn{s: &Server{config: Config{Auth: tc.auth}}, client: tc.client, user: tc.next.User, certified: tc.next.Certified}
		if got := c.mayUseSession(press); got != tc.allowed {
			t.Errorf("%+v: got %v, want %v", tc, got, tc.allowed)
		}
	}
}

// A session belongs to a user. No other user may continue it, whether the client is connected or not.
func TestClientIDBelongsToUser(t *testing.T) {
	for _, tc := range []struct {
		owner, next, client string
		allowed             bool
	}{
		{"adam", "adam", "press-7", true},
		{"adam", "eve", "press-7", false},
		{"adam", "", "press-7", false},
		{"adam", "eve", "eve", true},
		{"gone", "eve", "press-7", true},
		{"", "eve", "press-7", true},
	} {
		for _, isAway := range []bool{true, false} {
			users := &userList{}
			for _, user := range []string{"adam", "eve", "gone"} {
				users.Store(user, true)
			}
			g := start(t, func(c *setup) {
				c.Listeners[0].Anonymous = true
				c.Auth = users
			})
			owner := g.dial(packet.V5)
			owner.expectConnack(packet.Success, tc.client, withLogin(tc.owner, ""), keepSession)
			if isAway {
				owner.write((&packet.Disconnect{}).AppendTo(nil, packet.V5))
				owner.expectClosed()
			}
			users.Delete("gone")
			next := g.dial(packet.V5)
			ack := next.sendConnect(tc.client, withLogin(tc.next, ""), keepSession)
			if allowed := ack.Reason == packet.Success; allowed != tc.allowed || allowed && !ack.SessionPresent {
				t.Errorf("%+v, disconnected %v: got %s, session present %v", tc, isAway, ack.Reason, ack.SessionPresent)
			}
			if !tc.allowed {
				if !isAway {
					owner.ping()
				}
				if all := g.Problems(); len(all) != 1 || !strings.Contains(all[0].Reason, `belongs to the user "adam"`) {
					t.Errorf("%+v: got problems %+v, want one with the owner", tc, all)
				}
			}
			owner.nc.Close()
			next.nc.Close()
			g.stop()
		}
	}
}

// registry is a Store with publishers.
type registry struct {
	session.Memory
	publishers sync.Map
}

func (r *registry) Published(id string, o session.Owner, _ bool) { r.publishers.Store(id, o) }
func (r *registry) Forget(context.Context, string) error         { return nil }

func (r *registry) Publisher(id string) (session.Owner, bool) {
	v, _ := r.publishers.Load(id)
	o, ok := v.(session.Owner)
	return o, ok
}

// Another user takes the ids of 50 devices with clean sessions while they are off, and stays or leaves. All devices get in
// again, with nothing of that user's session.
func TestClientIDsCanNotBeSquatted(t *testing.T) {
	for _, squatter := range []string{"eve", "nobody"} {
		synctest.Test(t, func(t *testing.T) {
			g := autoCommit(start(t, inMemory, func(c *setup) { c.Auth, c.Access, c.Sessions = anyUser{}, rules{}, &registry{} }))
			for i := range 50 {
				id := fmt.Sprint("plc-", i)
				if squatter == "eve" { // a user without rights can't have the id of a new device either
					device := g.connect(packet.V311, id, asUser("adam"))
					device.publishAcked("adam/x", 1)
					device.leave(packet.Disconnect{})
				}
				c, _ := g.resume(packet.V311, id, asUser(squatter))
				c.publishAcked("adam/x", 1) // it is refused
				if i%2 == 0 {
					c.leave(packet.Disconnect{})
				}
				device, isPresent := g.resume(packet.V311, id, asUser("adam"))
				if isPresent {
					t.Fatalf("%s has the session of %s", id, squatter)
				}
				g.dial(packet.V5).expectConnack(packet.ClientIdentifierNotValid, id, asUser(squatter))
				device.ping()
			}
			if !slices.ContainsFunc(g.Problems(), func(p Problem) bool { return p.Kind == ClientIDShared && p.User == squatter }) {
				t.Errorf("the status does not name %s: %+v", squatter, g.Problems())
			}
		})
	}
}
