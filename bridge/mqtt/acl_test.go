package mqtt

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/bridge/auth"
	"cistern/bridge/auth/acl"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// userACL is an ACL that lets each user use the topics below its own name, and receive messages below "all".
type userACL struct{}

type userPermissions struct{ user string }

func (userACL) Permissions(user, _ string) auth.Permissions { return userPermissions{user} }

func (userACL) Problem() error { return nil }

func (p userPermissions) MayPublish(topic string) bool { return strings.HasPrefix(topic, p.user+"/") }

func (p userPermissions) MayReceive(topic string) bool {
	return p.MayPublish(topic) || strings.HasPrefix(topic, "all/")
}

func (userPermissions) MayReceiveAll(string, ...string) bool { return false }
func (userPermissions) IsUnrestricted() bool                 { return false }
func (p userPermissions) IsEmpty() bool                      { return p.user == "nobody" }
func (userPermissions) MayPublishAll(string) bool            { return false }

func (p userPermissions) MaySubscribe(filter string) bool {
	return filter == "#" || p.MayReceive(filter)
}

// The ACL applies to a client's messages, will and subscriptions, and to the messages delivered to it.
func TestACL(t *testing.T) {
	for _, v := range []packet.Version{packet.V311, packet.V5} {
		for qos := range byte(3) {
			g := autoCommit(start(t, func(c *setup) { c.Access = userACL{} }))
			adam, eve := g.connect(v, "a", asUser("adam")), g.connect(v, "e", asUser("eve"), func(p *packet.Connect) {
				p.HasWill, p.Will.Topic, p.Will.Payload = true, []byte("adam/door"), []byte("open")
			})
			if got := adam.subscribe("eve/#", packet.Options(qos)); got != packet.NotAuthorized && (v == packet.V5 || got != packet.UnspecifiedError) {
				t.Errorf("%s: got %s for a forbidden subscription, want a rejection", v, got)
			}
			g.expectProblem(problem.Problem{Kind: problem.SubscriptionsRejected, Client: "a", Topic: "eve/#"})
			if got := adam.subscribe("#", packet.Options(qos)); got.Failed() {
				t.Fatalf("%s: subscription to #: got %s, want success", v, got)
			}
			publish := func(c *client, topic string, id uint16, want packet.Reason) {
				t.Helper()
				c.publish(topic, qos, id)
				if qos > 0 {
					if got := c.expectAck([]packet.Type{0, packet.TypePuback, packet.TypePubrec}[qos]); got.Reason != want && v == packet.V5 {
						t.Errorf("%s to %s: %s, want %s", v, topic, got.Reason, want)
					}
				}
				c.ping()
			}
			publish(eve, "adam/door", 1, packet.NotAuthorized)
			publish(eve, "eve/secret", 2, packet.Success)
			eve.nc.Close()                                                               // its will is rejected too
			g.publishAs("all", func(p *packet.Publish) { p.Topic = []byte("all/news") }) // the last message
			if got := adam.expectPublish(); string(got.Topic) != "all/news" {
				t.Errorf("%s, QoS %d: adam got %s, want all/news", v, qos, got.Topic)
			}
			for _, r := range g.store.records(metadata.DefaultStream) {
				if string(r.Key) == "adam/door" {
					t.Errorf("%s, QoS %d: a forbidden message was stored", v, qos)
				}
			}
			adam.nc.Close()
			g.stop()
		}
	}
}

// publishAs publishes a message as a user.
func (g *gateway) publishAs(user string, change func(*packet.Publish)) {
	g.t.Helper()
	c := g.connect(packet.V5, "publisher", asUser(user))
	c.publishAcked("x", 1, change)
	c.nc.Close()
}

// The marks of a copy hide a message from subscribers, so only a mirror may set them. Nobody may set any other
// reserved header.
func TestReservedHeadersNeedPermission(t *testing.T) {
	path := filepath.Join(t.TempDir(), "acl")
	await.NoError(t, os.WriteFile(path, []byte("pattern write #\npattern write %c/#\npattern write %u/#\nuser mirror\ntopic write $kafka/mirror\n"), 0o600))
	forge := func(p *packet.Publish) {
		for _, name := range []string{"cistern.replayed", "cistern.source", "cistern.clock", "cistern.future", "mqtt.client"} {
			p.Properties.AddUserProperty(name, "forged")
		}
	}
	for _, test := range []struct{ user, client, want string }{
		{"device", "c", ""},
		{"device", "$kafka", ""},
		{"$kafka", "c", ""},
		{"mirror", "c", "cistern.replayed"},
	} {
		g := autoCommit(start(t, func(c *setup) { c.Access = acl.Open(path) }))
		g.connect(packet.V5, test.client, asUser(test.user)).publishAcked("t", 1, forge)
		will := &session.Will{Message: packet.Publish{Topic: []byte("t")}}
		forge(&will.Message)
		done := make(chan error, 1)
		g.PublishWill(t.Context(), test.client, session.Owner{User: test.user}, will, func(err error) { done <- err })
		await.NoError(t, <-done)
		var kept []string
		for _, r := range g.store.records("mqtt") {
			for _, h := range r.Headers {
				if string(h.Value) == "forged" {
					kept = append(kept, h.Key)
				}
			}
		}
		if got := strings.Join(kept, " "); got != test.want {
			t.Errorf("%s as %s: got the headers %q, want %q", test.user, test.client, got, test.want)
		}
	}
}

// Of all reserved headers, only the mark of a copy survives in a message from another broker. Package source checks that one.
func TestBrokerSetsNoReservedHeaders(t *testing.T) {
	router, err := NewRouter(nil, func(string) int32 { return 1 }, "site", nil)
	await.NoError(t, err)
	p := packet.Publish{Topic: []byte("t")}
	for _, name := range []string{
		record.HeaderReplayed, record.HeaderSource, record.HeaderBridge, record.HeaderSnapshot, record.HeaderID, record.HeaderTime, record.HeaderSite,
		record.HeaderUser, record.HeaderCommand, record.HeaderReceipt, record.HeaderTopic, record.HeaderClient, "cistern.clock", "cistern.future",
	} {
		p.Properties.AddUserProperty(name, "forged")
	}
	var r batch.Record
	_, err = router.Map(&p, &r)
	await.NoError(t, err)
	for _, h := range r.Headers {
		if string(h.Value) == "forged" && h.Key != record.HeaderReplayed {
			t.Errorf("the broker has set %s", h.Key)
		}
	}
}
