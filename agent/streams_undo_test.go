//go:build e2e

package agent

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"cistern/agent/api"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const typoStream = "[[stream]]\nname = 'typo'\n"
const typoRoute = "[[mqtt.route]]\nfilter = 'plant/#'\nstream = 'typo'\n"

var typoPartition = metadata.PartitionID{Stream: "typo"}

// editedGateway is a standalone gateway whose config is edited between starts.
type editedGateway struct {
	*Agent
	t    *testing.T
	data string
	end  func()
}

func newEditedGateway(t *testing.T, toml string) *editedGateway {
	g := &editedGateway{t: t, data: newAgent(t, "").config.Gateway.Data, end: func() {}}
	g.restart(toml)
	return g
}

func (g *editedGateway) parse(toml string) config.Config {
	c := newAgent(g.t, toml).config
	c.Gateway.Data = g.data
	return c
}

func (g *editedGateway) restart(toml string) {
	g.end()
	g.Agent = New(g.parse(toml), "test", testLog(g.t))
	g.end = run(g.t, g.Agent)
	g.awaitMQTT(g.t)
}

func (g *editedGateway) appendTypo() {
	g.append(g.t, typoPartition, batch.Record{Timestamp: time.Now().UnixMilli()})
}

// row returns a stream's status, or nil if it has none.
func (a *Agent) row(stream string) *api.Stream {
	streams := a.Status().Streams
	if i := slices.IndexFunc(streams, func(s api.Stream) bool { return s.Name == stream }); i >= 0 {
		return &streams[i]
	}
	return nil
}

func TestRemovedStream(t *testing.T) {
	t.Parallel()
	broker := newUpstream(t, 1).ListenAddrs()[0]
	uplink, cluster := fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']\n", broker), kadm.NewClient(newClient(t, broker))
	g := newEditedGateway(t, typoStream+"topic = 'own'")
	g.appendTypo()
	g.restart("")
	if s := g.row("typo"); s == nil || !s.Undeclared || s.Backlog.Records != 1 {
		t.Fatalf("with a backlog: got %+v", s)
	}
	g.restart(uplink)
	await.True(t, func() bool { return g.row("typo") == nil }, "the stream to be retired")
	_, err := cluster.DeleteTopic(t.Context(), "own") // it has kept its topic
	await.NoError(t, err)

	g.restart(uplink)
	await.True(t, func() bool {
		return !slices.ContainsFunc(g.upstream.Drain.Status().Partitions, func(p status.PartitionDrain) bool { return p.State != status.DrainIdle })
	}, "all flows to be idle")
	g.appendTypo()
	await.True(t, func() bool { return g.row("typo").Partitions[0].State == status.DrainStopped }, "a late record to wait for the operator")
	if topics, err := cluster.ListTopics(t.Context()); err != nil || topics.Has("own") {
		t.Fatalf("got the topics %q, %v", topics.Names(), err)
	}

	g.restart(uplink + typoStream + "topic = 'mqtt'")
	await.True(t, func() bool { return g.row("typo").Backlog.Records == 0 }, "the backlog to be redirected")
	ends, err := cluster.ListEndOffsets(t.Context(), "mqtt")
	if end, _ := ends.Lookup("mqtt", 0); err != nil || end.Offset != 1 || g.hasWarning(api.PossibleDuplicates) {
		t.Errorf("got %d records, %v, %+v; want only the late one", end.Offset, err, g.Status().Health)
	}
}

func TestStreamOfKafkaClientIsNotRetired(t *testing.T) {
	t.Parallel()
	g := newEditedGateway(t, "")
	await.NoError(t, g.servers.CreateStream(t.Context(), metadata.DefaultStreamConfig("typo"), "", netip.Addr{}))
	g.restart(typoStream + "retention = '1d'")
	g.restart("")
	if s := g.row("typo"); s == nil || s.Undeclared {
		t.Errorf("got %+v, want an ordinary stream", s)
	}
}

func TestStreamOfAnotherGatewayIsNotRetired(t *testing.T) {
	t.Parallel()
	gateways := runTwo(t, func(i int, c *config.Config) {
		if i == 1 {
			c.Streams = append(slices.Clone(c.Streams), metadata.DefaultStreamConfig("typo"))
		}
	})
	await.True(t, func() bool { return gateways[0].stream("typo").Partitions > 0 }, "the stream to be created")
	if s := gateways[0].row("typo"); s == nil || s.Undeclared {
		t.Errorf("got %+v, want an ordinary stream", s)
	}
}

// queueForOfflineDevice subscribes with a session, disconnects, and publishes to that subscription.
func (g *editedGateway) queueForOfflineDevice() {
	device := dialMQTT(g.awaitMQTT(g.t), "", "device", false)
	device.subscribe("plant/a")
	await.NoError(g.t, device.leave())
	await.True(g.t, func() bool { return len(session.OfflineStates(g.sessions)) == 1 }, "the device to be offline")
	sensor := dialMQTT(g.awaitMQTT(g.t), "", "sensor", true)
	sensor.publish("plant/other", []byte("0"), false)
	sensor.publish("plant/a", []byte("1"), false)
	await.NoError(g.t, sensor.leave())
}

func TestRetiredStreamKeepsQueuedMessages(t *testing.T) {
	t.Parallel()
	g := newEditedGateway(t, typoStream+typoRoute)
	g.queueForOfflineDevice()
	g.restart("")
	neededFrom := func() int64 { return g.servers.NeededFrom(t.Context(), g.store.Log(typoPartition)) }
	if got := neededFrom(); got != 1 {
		t.Errorf("records are needed from offset %d, want that of the queued message", got)
	}
	await.NoError(t, g.servers.SessionStore().Forget(t.Context(), "device"))
	await.True(t, func() bool { return neededFrom() == 2 }, "the records to be unneeded")
}

func TestSideEffects(t *testing.T) {
	t.Parallel()
	const local = typoStream + "drain = false\n"
	g := newEditedGateway(t, local+typoRoute)
	g.queueForOfflineDevice()
	for _, state := range []string{"running", "stopped"} {
		for toml, want := range map[string]string{
			local + typoRoute: "",
			local + "[[mqtt.route]]\nfilter = 'other/#'\n" + typoRoute: "",
			typoStream + typoRoute:                 "stored as local",
			local:                                  "could reorder",
			local + "partitions = 2\n" + typoRoute: "could reorder",
		} {
			effects, err := check.SideEffects(g.parse(toml))
			if got := strings.Join(effects, "\n"); err != nil || len(effects) != min(1, len(want)) || !strings.Contains(got, want) {
				t.Errorf("%s, %q: got %q, %v; want %q", state, toml, effects, err, want)
			}
		}
		g.end()
	}
}

// Only a queued message can be reordered.
func TestNoSideEffectWithoutQueue(t *testing.T) {
	t.Parallel()
	g := newEditedGateway(t, typoStream+typoRoute)
	wantNone := func(state string) {
		t.Helper()
		if effects, err := check.SideEffects(g.parse(typoStream)); len(effects) > 0 || err != nil {
			t.Errorf("%s: got %q, %v; want no side effect", state, effects, err)
		}
	}
	device := dialMQTT(g.awaitMQTT(t), "", "device", false)
	device.subscribe("plant/a")
	sensor := dialMQTT(g.awaitMQTT(t), "", "sensor", true)
	sensor.publish("plant/b", []byte("0"), false)
	wantNone("connected")
	await.NoError(t, device.leave())
	await.True(t, func() bool { return len(session.OfflineStates(g.sessions)) == 1 }, "the device to be offline")
	sensor.publish("plant/b", []byte("1"), false)
	await.NoError(t, sensor.leave())
	wantNone("offline, with messages on other topics")
}

func TestCheckNewTopics(t *testing.T) {
	t.Parallel()
	creates := fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']\n", newUpstream(t, 1).ListenAddrs()[0])
	uplink, unused := creates+"create_topics = false\n", "[[stream]]\nname = 'unused'\n"
	g := newEditedGateway(t, uplink+unused)
	await.True(t, func() bool { return g.upstream.UplinkState() == status.UplinkUp }, "the uplink")
	for toml, refused := range map[string]bool{
		uplink + unused:                        false,
		uplink + typoStream:                    true,
		uplink + typoStream + "topic = 'mqtt'": false,
		uplink + typoStream + "drain = false":  false,
		uplink + "topic = 'x.{stream}'":        true,
		creates + typoStream:                   false,
		uplink + unused + "[[mqtt.route]]\nfilter = 'a'\nstream = 'unused'": true,
	} {
		next := g.parse(toml)
		if err := g.upstream.CheckNewTopics(t.Context(), &next); (err != nil) != refused {
			t.Errorf("%q: got %v", toml, err)
		}
	}
}

// The report accounts for every record, whatever its timestamp, even after its stream has stopped draining.
func TestLedgerOfStreamThatNoLongerDrains(t *testing.T) {
	t.Parallel()
	start, p := time.Now(), metadata.PartitionID{Stream: "mqtt"}
	toml := fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']\n[[stream]]\nname = 'mqtt'\n", newUpstream(t, 1).ListenAddrs()[0])
	g := newEditedGateway(t, toml)
	g.append(t, p, batch.Record{Timestamp: start.Add(-time.Hour).UnixMilli()})
	await.True(t, func() bool { return g.Status().Delivery.Logs[0].Drained == 1 }, "the record to be drained")
	if last := g.Status().Delivery.Logs[0].Last; last.Before(start.Add(-time.Minute)) {
		t.Errorf("the last record is dated %s, want the time when it was stored", last)
	}
	g.restart(toml + "drain = false")
	g.append(t, p, batch.Record{Timestamp: start.UnixMilli()})
	want := []status.Omission{{Reason: status.OmittedSiteOnly, From: 1, To: 2, Records: 1}}
	if logs := g.Status().Delivery.Logs; len(logs) != 1 || !slices.Equal(logs[0].Omissions, want) {
		t.Errorf("got %+v, want one log with %+v", logs, want)
	}
}
