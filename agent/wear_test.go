//go:build e2e

package agent

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/config"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
)

const withBudget = "[storage]\ndaily_write_budget = '8GB'\n"

// chatter publishes a retained message at QoS 0, and waits until the gateway has read it.
func (c *rawClient) chatter(topic string, value int) {
	c.send((&packet.Publish{Topic: []byte(topic), Payload: fmt.Append(nil, value), Retain: true}).AppendTo(nil, packet.V311))
	c.send([]byte{byte(packet.TypePingreq) << 4, 0})
	c.next(packet.TypePingresp)
}

func (a *Agent) awaitWanted(t *testing.T, topic string, want bool, when string) {
	t.Helper()
	await.True(t, func() bool { return a.interest.IsWanted(topic) == want }, "%s", when)
}

// expectSharedCommits fails unless the messages that publish sends one by one take about a commit per second.
func (a *Agent) expectSharedCommits(t *testing.T, publish func(n int)) {
	t.Helper()
	log := a.store.Log(metadata.PartitionID{Stream: metadata.DefaultStream})
	began := time.Now()
	ends := map[int64]bool{}
	for n := range 100 {
		publish(n)
		time.Sleep(time.Millisecond) // a trickle
		ends[log.HighWatermark()] = true
	}
	if limit := 4 + int(time.Since(began).Seconds()); len(ends) > limit {
		t.Errorf("the messages took %d commits, want at most %d", len(ends), limit)
	}
}

// expectNewerKept fails if a retained value from meter that waits on this gateway replaces a newer one. store must
// publish that to "valve" through another gateway, and return once it is committed.
func (a *Agent) expectNewerKept(t *testing.T, meter *rawClient, store func(value string)) {
	t.Helper()
	attempt := 0
	isNewerKept := func() bool {
		attempt++
		newer := fmt.Sprint("newer-", attempt)
		meter.chatter("valve", attempt)
		store(newer)
		panel := dialMQTT(a.awaitMQTT(t), "", "panel", true)
		panel.subscribe("valve")
		value := string(panel.nextMessage(t).Payload)
		await.NoError(t, panel.leave())
		a.awaitWanted(t, "valve", false, "the subscription to end")
		return value == newer
	}
	// An attempt fails if the other gateway has not heard of the older value yet, and succeeds by chance if another record
	// ends the wait.
	inARow := 0
	await.True(t, func() bool {
		inARow++
		if !isNewerKept() {
			inARow = 0
		}
		return inARow == 5
	}, "a newer retained value to replace the one that waits")
}

// Retained values share commits. A new subscription on any gateway gets the latest one anyway, and later ones live.
func TestSharedCommitsOnSite(t *testing.T) {
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.Storage.DailyWriteBudget = 8e9
		c.Kafka.Address = fmt.Sprint("127.0.0.1:", porttest.Number(t))
	})
	g0 := gateways[0]
	meter := dialMQTT(g0.awaitMQTT(t), "", "meter", true)
	lamp := dialMQTT(gateways[1].awaitMQTT(t), "", "lamp", true)
	lamp.subscribe("cmnd/lamp/#", "+/set")
	meter.publish("tele/power", nil, false)
	g0.awaitWanted(t, "tele/power", false, "g0 to follow g1")
	g0.expectSharedCommits(t, func(n int) { meter.chatter("tele/power", n) })

	for n := range 6 {
		panel := dialMQTT(gateways[n%2].awaitMQTT(t), "", "panel", true)
		meter.chatter("tele/power", 1000+n)
		panel.subscribe("tele/+")
		panel.wantMessage(t, fmt.Sprintf("tele/power=%d retained", 1000+n))
		g0.expectSharedCommits(t, func(n int) {
			meter.chatter("tele/power", n)
			panel.wantMessage(t, fmt.Sprint("tele/power=", n))
		})
		await.NoError(t, panel.leave())
		g0.awaitWanted(t, "tele/power", false, "the subscription to end")
	}

	g0.expectNewerKept(t, meter, func(value string) {
		lamp.publish("other", nil, false)
		lamp.publish("valve", []byte(value), true)
	})

	consumer := clientFor(t, gateways[1], kgo.ConsumeTopics(metadata.DefaultStream))
	await.NoError(t, consumer.PollRecords(t.Context(), 1).Err())
	g0.expectSharedCommits(t, func(n int) { meter.chatter("tele/power", n) })
	consumer.Close()
	await.NoError(t, meter.leave())
	await.NoError(t, lamp.leave())
}

// Messages from another broker share commits too, but those for it don't wait.
func TestSharedCommitsWithBridge(t *testing.T) {
	t.Parallel()
	broker := mosquittotest.Start(t, "").Address
	a := newAgent(t, withBudget+bridgeConfig(broker, `topics = [{ filter = "tele/#", direction = "in" }, "cmnd/#"]`))
	startBridge(t, a)
	a.awaitWanted(t, "cmnd/lamp", true, "the bridge's rule")
	meter := dialMQTT(broker, "", "meter", true)
	a.expectSharedCommits(t, func(n int) { meter.chatter("tele/power", n) })
	await.True(t, func() bool { return len(a.storedIn(t, metadata.DefaultStream)) >= 100 }, "the messages")
	await.NoError(t, meter.leave())
}

func TestBridgedValueReplacesWaitingOne(t *testing.T) {
	broker := mosquittotest.Start(t, "").Address
	bridges := newAgent(t, bridgeConfig(broker, `topics = [{ filter = "valve", direction = "in" }]`)).config.Bridges
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.Storage.DailyWriteBudget = 8e9
		c.Streams[0].Partitions = 1
		c.Bridges = bridges
	})
	addresses := []string{gateways[0].awaitMQTT(t), gateways[1].awaitMQTT(t)}
	bridged := -1
	await.True(t, func() bool {
		bridged = slices.IndexFunc(gateways[:], func(a *Agent) bool { return a.isBridged() && a.bridges.Status()[0].Inbound != nil })
		return bridged >= 0
	}, "the bridge")
	holder := gateways[1-bridged]
	meter := dialMQTT(addresses[1-bridged], "", "meter", true)
	remote := dialMQTT(broker, "", "remote", true)
	holder.expectNewerKept(t, meter, func(value string) {
		remote.publish("valve", []byte(value), true)
		await.True(t, func() bool {
			stored := holder.storedIn(t, metadata.DefaultStream)
			return slices.Contains(stored, "valve="+value) || slices.Contains(stored, "valve="+value+" snapshot")
		}, "the bridged value")
	})
	await.NoError(t, meter.leave())
	await.NoError(t, remote.leave())
}

// A device moves to another gateway without closing its connection, while its records wait.
func TestMovedDeviceKeepsItsOrder(t *testing.T) {
	gateways := runTwo(t, func(_ int, c *config.Config) {
		c.Storage.DailyWriteBudget = 8e9
		c.Streams[0].Partitions = 1
		c.Streams[0].CommitWindow = time.Minute
	})
	addresses := []string{gateways[0].awaitMQTT(t), gateways[1].awaitMQTT(t)}
	for _, g := range gateways {
		g.awaitWanted(t, "older", false, "the gateways to follow each other")
	}
	before := dialMQTT(addresses[0], "", "meter", true)
	before.send((&packet.Publish{Topic: []byte("older")}).AppendTo(nil, packet.V311))
	before.subscribe("unrelated") // by the SUBACK, g1 has heard all that g0 has announced
	after := dialMQTT(addresses[1], "", "meter", true)
	after.send((&packet.Publish{Topic: []byte("newer")}).AppendTo(nil, packet.V311))
	after.subscribe("newer") // ends the wait on g1
	var stored []string
	await.True(t, func() bool {
		stored = gateways[0].storedIn(t, metadata.DefaultStream)
		return slices.Contains(stored, "newer=")
	}, "the newer message")
	if stored[0] != "older=" {
		t.Errorf("got %q, want the older message first", stored)
	}
	before.close()
	await.NoError(t, after.leave())
}

// Sessions are written for each QoS 2 message and each SUBSCRIBE, so the budget has to limit them too.
func TestSpentAllowanceThrottlesSessions(t *testing.T) {
	t.Parallel()
	a := newAgent(t, "[storage]\ndaily_write_budget = '1KB'\n")
	run(t, a)
	valve := dialMQTT(a.awaitMQTT(t), "", "valve", false)
	valve.subscribe("first")
	await.True(t, func() bool { allowance, _ := a.budget.Status(); return allowance == 0 }, "the allowance to be spent")
	began := time.Now()
	valve.subscribe("second")
	valve.subscribe("third")
	if took := time.Since(began); took < time.Second {
		t.Errorf("two writes took only %s, want a pause of 1s between them", took)
	}
	await.NoError(t, valve.leave())
}

// With a spent allowance, even a will waits for its commit. A commit window has the same effect.
func TestNewSubscriberGetsWaitingWill(t *testing.T) {
	t.Parallel()
	a := newAgent(t, "[[stream]]\nname = 'mqtt'\ncommit_window = '1m'\n")
	run(t, a)
	panel := dialMQTT(a.awaitMQTT(t), "", "panel", true)
	will := &session.Will{Message: packet.Publish{Topic: []byte("door"), Payload: []byte("offline"), Retain: true}}
	a.servers.MQTT().PublishWill(t.Context(), "door", session.Owner{}, will, func(error) {})
	panel.subscribe("door")
	panel.wantMessage(t, "door=offline retained")
	await.NoError(t, panel.leave())
}

// A stop that waited for this commit window would lose the PUBACK.
func TestStopCommitsAtOnce(t *testing.T) {
	t.Parallel()
	a := newAgent(t, "[[stream]]\nname = 'mqtt'\ncommit_window = '1m'\n")
	stop := run(t, a)
	meter := dialMQTT(a.awaitMQTT(t), "", "meter", true)
	meter.send((&packet.Publish{Topic: []byte("tele/power"), QoS: 1, PacketID: 1}).AppendTo(nil, packet.V311))
	meter.chatter("tele/power", 1)
	stop()
	meter.next(packet.TypePuback)
	await.NoError(t, meter.err)
}
