package mqtt

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	"cistern/bridge/auth"
	"cistern/bridge/auth/acl"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// editedACL is an ACL file and the accounts that announce its changes.
type editedACL struct {
	*acl.File
	directory
	t *testing.T
}

func newEditedACL(t *testing.T, text string) *editedACL {
	a := &editedACL{File: acl.Open(""), t: t}
	a.edit(text)
	return a
}

func (a *editedACL) use(c *setup) {
	a.directory.use(c)
	c.Access = a.File
}

func (a *editedACL) edit(text string) {
	path := filepath.Join(a.t.TempDir(), "acl")
	await.NoError(a.t, os.WriteFile(path, []byte(text), 0o600))
	a.SetPath(path)
	a.revision.Add(1)
}

func (s *Server) deniedFilters() (filters []string) {
	for _, p := range s.Problems() {
		if p.Kind == problem.SubscriptionsRejected {
			filters = append(filters, p.Topic)
		}
	}
	slices.Sort(filters)
	return filters
}

// A denied subscription starts on the same connection when the ACL allows it, unless the client has unsubscribed. The
// problem lasts while any filter is denied, and also ends for a client that has left.
func TestDeniedSubscriptionStartsWhenAllowed(t *testing.T) {
	for _, v := range []packet.Version{packet.V311, packet.V5} {
		synctest.Test(t, func(t *testing.T) {
			const base = "pattern write #\n"
			a := newEditedACL(t, base)
			g := autoCommit(start(t, inMemory, a.use))
			plug, _ := g.resume(v, "plug", asUser("plug"))
			gone := g.connect(v, "gone", asUser("gone"))
			for _, filter := range []string{"other/#", "cmnd/old", "cmnd/plug/#"} {
				if !plug.subscribe(filter, 1).Failed() {
					t.Fatalf("%s is granted", filter)
				}
			}
			plug.unsubscribe("cmnd/old")
			gone.subscribe("cmnd/gone", 1)
			gone.leave(packet.Disconnect{})
			send := func(topic string) { g.publishAs("app", func(p *packet.Publish) { p.Topic = []byte(topic) }) }
			expect := func(topic string) {
				t.Helper()
				got := plug.expectDelivery()
				if string(got.Topic) != topic {
					t.Fatalf("got a message to %s, want one to %s", got.Topic, topic)
				}
				plug.sendAck(packet.TypePuback, got.PacketID)
			}

			a.edit(base + "pattern read cmnd/#")
			synctest.Sleep(2 * auth.RecheckInterval)
			send("cmnd/old")
			send("cmnd/plug/POWER")
			expect("cmnd/plug/POWER")
			if got := g.deniedFilters(); !slices.Equal(got, []string{"other/#"}) {
				t.Errorf("the problems name %q, want only other/#", got)
			}

			a.edit(base + "pattern read #")
			synctest.Sleep(2 * auth.RecheckInterval)
			if got := g.deniedFilters(); got != nil {
				t.Errorf("the problems still name %q", got)
			}
			plug.leave(packet.Disconnect{})
			send("other/x")
			plug, _ = g.resume(v, "plug", asUser("plug"))
			expect("other/x")
		})
	}
}

// A client that has to reconnect for a session has not failed.
func TestReconnectForSessionPublishesNoWill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newEditedACL(t, "")
		g := autoCommit(start(t, inMemory, a.use))
		will := withWill("tele/plug/LWT", "Offline", 0, false)
		c, _ := g.resume(packet.V311, "plug", asUser("plug"), will)
		a.edit("pattern #")
		c.expectClosed()
		synctest.Sleep(session.ReconnectGrace / 2)
		g.resume(packet.V311, "plug", asUser("plug"), will)
		synctest.Sleep(session.ReconnectGrace)
		if n := len(g.store.records(metadata.DefaultStream)); n > 0 {
			t.Errorf("%d wills were published", n)
		}
	})
}

// Nor has one that has to resend a message which could not be kept, and which the ACL allows now.
func TestReconnectForResendPublishesNoWill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keeper, access := &fakeKeeper{}, &correctedACL{}
		keeper.full.Store("plug", true)
		g := autoCommit(startPlant(t, access.use, func(c *setup) { c.Keeper = keeper }))
		will := withWill("plant/gone", "Offline", 0, false)
		c, _ := g.resume(packet.V311, "plug", asUser("adam"), will)
		c.publish("plant/secret", 1, 1)
		synctest.Wait()
		access.correct()
		c.expectClosed()
		synctest.Wait()
		g.resume(packet.V311, "plug", asUser("adam"), will)
		synctest.Sleep(session.ReconnectGrace)
		g.expectValues(metadata.DefaultStream)
	})
}
