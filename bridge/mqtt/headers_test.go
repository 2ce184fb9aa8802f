package mqtt

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

// Each kind of message names its sender once, and its user only if that is proven. The headers neither reach
// subscribers nor change whose quota a retained message counts against.
func TestSenderHeaders(t *testing.T) {
	byAddress := quota.Principal{Address: "127.0.0.1"}
	for name, test := range map[string]struct {
		change    func(*setup)
		users     []string
		principal quota.Principal
	}{
		"password":          {func(c *setup) { c.Auth = anyUser{} }, []string{"adam"}, quota.Principal{User: "adam"}},
		"optional password": {func(c *setup) { c.Accounts = &directory{lateAuth: anyUser{}} }, []string{"adam"}, byAddress},
		"ignored password":  {func(c *setup) { c.Auth, c.Listeners[0].Passwords = anyUser{}, IgnorePasswords }, nil, byAddress},
		"no users":          {func(*setup) {}, nil, byAddress},
	} {
		t.Run(name, func(t *testing.T) {
			g := autoCommit(start(t, test.change, func(c *setup) {
				c.RouteList = []record.Route{{Filter: "#", Stream: "mqtt", Acks: metadata.AcksAll, AddsUser: true, AddsClient: true}}
			}))
			c := g.connect(packet.V5, "press-7", asUser("adam"), keepSession, withWill("will", "gone", 1, false))
			c.publishAcked("plain", 1)
			c.publishAcked("retained", 2, retain)
			c.publish("qos2", 2, 3)
			c.expectAck(packet.TypePubrec)
			c.nc.Close()
			await.True(t, func() bool { return len(g.store.records("mqtt")) == 4 }, "the will")
			g.connect(packet.V311, "press-7", asUser("adam")).publishAcked("$rejected", 4, retain)

			for _, r := range append(g.store.records("mqtt"), g.wantKept(t, 1)...) {
				values := map[string][]string{}
				for _, h := range r.Headers {
					values[h.Key] = append(values[h.Key], string(h.Value))
				}
				got := [][]string{values[record.HeaderClient], values[record.HeaderUser]}
				if diff := cmp.Diff([][]string{{"press-7"}, test.users}, got); diff != "" {
					t.Errorf("%s: client and user (-want +got):\n%s", r.Key, diff)
				}
				m := record.FromRecord(metadata.PartitionID{}, &r, string(r.Key))
				if !m.Properties.Empty() {
					t.Errorf("%s: subscribers get the properties %v", r.Key, m.Properties)
				}
				if m.Topic == "retained" && m.Principal != test.principal {
					t.Errorf("got the principal %v, want %v", m.Principal, test.principal)
				}
			}
		})
	}
}

// Each kind of message has the proven user in its key, also a rejected one that another gateway retries.
func TestUserInKey(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*setup)
		key    string
	}{
		"password":          {func(c *setup) { c.Auth = anyUser{} }, "adam"},
		"optional password": {func(c *setup) { c.Accounts = &directory{lateAuth: anyUser{}} }, "adam"},
		"ignored password":  {func(c *setup) { c.Auth, c.Listeners[0].Passwords = anyUser{}, IgnorePasswords }, "#anonymous"},
		"no users":          {func(*setup) {}, "#anonymous"},
	} {
		t.Run(name, func(t *testing.T) {
			withRoute := func(filter string) func(*setup) {
				return func(c *setup) {
					c.RouteList = []record.Route{{Filter: filter, Stream: "mqtt", Acks: metadata.AcksAll, Key: "{user}"}}
				}
			}
			g := autoCommit(start(t, test.change, withRoute("plant/#")))
			c := g.connect(packet.V311, "press-7", asUser("adam"), keepSession, withWill("plant/will", "gone", 1, false))
			c.publish("plant/qos0", 0, 0)
			c.publishAcked("plant/qos1", 1)
			c.publishAcked("plant/retained", 2, retain)
			c.publishAcked("unrouted", 3, retain)
			c.publish("plant/qos2", 2, 4)
			c.expectAck(packet.TypePubrec)
			c.nc.Close()
			await.True(t, func() bool { return len(g.store.records("mqtt")) == 5 }, "the will")
			_, retried, err := start(t, withRoute("#")).NewJudge().Readmit(&g.wantKept(t, 1)[0], "retry-1")
			await.NoError(t, err)

			got := map[string]string{}
			for _, r := range append(g.store.records("mqtt"), retried) {
				got[header(&r, record.HeaderTopic)] = string(r.Key)
			}
			want := map[string]string{}
			for _, topic := range []string{"plant/qos0", "plant/qos1", "plant/qos2", "plant/retained", "plant/will", "unrouted"} {
				want[topic] = test.key
			}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("keys by topic (-want +got):\n%s", diff)
			}
		})
	}
}
