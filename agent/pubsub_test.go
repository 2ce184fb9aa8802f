//go:build e2e

package agent

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// nextMessage returns the next PUBLISH. It does not acknowledge it.
func (c *rawClient) nextMessage(t *testing.T) (p packet.Publish) {
	t.Helper()
	for c.err == nil {
		h, body, err := c.in.Next()
		c.err = err
		if err == nil && h.Type == packet.TypePublish {
			await.NoError(t, p.Decode(packet.V311, h.Flags, body))
			return p
		}
	}
	t.Fatalf("%s got no message: %v", c.id, c.err)
	return p
}

func (c *rawClient) wantMessage(t *testing.T, want string) {
	t.Helper()
	p := c.nextMessage(t)
	got := fmt.Sprintf("%s=%s", p.Topic, p.Payload)
	if p.Retain {
		got += " retained"
	}
	if got != want {
		t.Fatalf("%s got %q, want %q", c.id, got, want)
	}
}

// Once it is acknowledged, a retained message is the first one that a new subscription receives, on any
// gateway.
func TestRetainedMessageIsReadAfterItsPuback(t *testing.T) {
	gateways := runTwo(t, func(int, *config.Config) {})
	for n := range 16 {
		topic := fmt.Sprint("set/", n/4) // of different partitions
		writer := dialMQTT(gateways[n%2].awaitMQTT(t), "", fmt.Sprint("writer", n), true)
		reader := dialMQTT(gateways[n/2%2].awaitMQTT(t), "", fmt.Sprint("reader", n), true)
		writer.publish(topic, fmt.Append(nil, n), true)
		reader.subscribe(topic)
		reader.wantMessage(t, fmt.Sprintf("%s=%d retained", topic, n))
		await.NoError(t, writer.leave())
		await.NoError(t, reader.leave())
	}
}

// Kafka clients choose the stream and partition themselves. A subscriber receives the records for its topic
// from all of them, even if only another gateway serves Kafka clients.
func TestExactSubscriberGetsRecordsOfKafkaClients(t *testing.T) {
	gateways := runTwo(t, func(i int, c *config.Config) {
		other, _ := c.Stream("mqtt")
		other.Name, other.Partitions = "other", 1
		route := c.MQTT.Routes[0]
		route.Filter, route.Stream = "other/#", "other"
		c.Streams, c.MQTT.Routes = append(c.Streams, other), append(c.MQTT.Routes[:0:0], route, c.MQTT.Routes[0])
		if i == 0 {
			c.Kafka.Address = fmt.Sprint("127.0.0.1:", porttest.Number(t))
		}
	})
	producer := clientFor(t, gateways[0], kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for i, g := range gateways {
		address := g.awaitMQTT(t)
		subscriber := dialMQTT(address, "", fmt.Sprint("press", i), true)
		subscriber.subscribe("press/set")
		for _, r := range []kgo.Record{{Topic: "other"}, {Topic: "mqtt"}, {Topic: "mqtt", Partition: 1}, {Topic: "mqtt", Partition: 2}, {Topic: "mqtt", Partition: 3}} {
			r.Key, r.Value = []byte("press/set"), fmt.Append(nil, r.Topic, r.Partition)
			await.NoError(t, producer.ProduceSync(await.Context(t), &r).FirstErr())
			subscriber.wantMessage(t, "press/set="+string(r.Value))
		}
		await.NoError(t, subscriber.leave())
	}
}

// fillDisk adds large messages to the first gateway's backlog until every gateway's disk is full.
func fillDisk(t *testing.T, gateways ...*Agent) {
	t.Helper()
	p := metadata.PartitionID{Stream: metadata.DefaultStream}
	await.True(t, func() bool {
		done := make(appended, 1)
		record := batch.Record{Key: []byte("camera"), Value: noise(100_000), Timestamp: time.Now().UnixMilli()}
		err := gateways[0].ingest.Append(await.Context(t), p, &record, done, 0)
		if err == nil {
			select {
			case err = <-done:
			case <-time.After(100 * time.Millisecond): // a follower may be full
			}
		}
		hasRoom := func(a *Agent) bool {
			a.diskQuota.Measure() // as the messages of devices would
			return !a.store.IsFull() || !a.diskQuota.IsLow()
		}
		return errors.Is(err, ingest.ErrFull) && !slices.ContainsFunc(gateways, hasRoom)
	}, "the disk to be full")
}

type appended chan error

func (a appended) Complete(_ uint64, _ int64, err error) bool {
	a <- err
	return false
}

func (appended) Flush() {}

// smallDisk gives a gateway 16 small segments, and the stream "local" for the topics +/set.
func smallDisk(c *config.Config) {
	c.Internal.SegmentBytes, c.Storage.MaxBytes = 256<<10, 16*256<<10
	c.Streams[0].Partitions = 1
	local := c.Streams[0]
	local.Name, local.SiteOnly = "local", true
	route := c.MQTT.Routes[0]
	route.Filter, route.Stream = "+/set", "local"
	c.Streams, c.MQTT.Routes = append(c.Streams, local), append(c.MQTT.Routes[:0:0], route, c.MQTT.Routes[0])
}

// checkLocalControl checks that devices on one gateway can reach devices on another, or on the same one.
func checkLocalControl(t *testing.T, from, to *Agent) {
	t.Helper()
	pump := dialMQTT(to.awaitMQTT(t), "", "pump", false) // its session is saved
	pump.subscribe("pump/+")
	await.NoError(t, pump.err)
	sensor := dialMQTT(from.awaitMQTT(t), "", "sensor", true)
	state := fmt.Sprintf("%x", noise(8))
	sensor.publish("valve/set", []byte(state), true)
	for n := range 50 { // more than fits in the reserve
		command := fmt.Sprintf("%d %x", n, noise(40_000))
		sensor.publish("pump/set", []byte(command), false)
		await.NoError(t, sensor.err)
		p := pump.nextMessage(t)
		pump.send(packet.AppendAck(nil, packet.V311, packet.TypePuback, p.PacketID, packet.Success))
		if string(p.Payload) != command {
			t.Fatalf("got %.10q, want command %d", p.Payload, n)
		}
	}
	await.True(t, func() bool {
		value, _ := to.tables.Get("retained").Get("valve/set")
		return bytes.HasSuffix(value, []byte(state))
	}, "the table to have the retained message whose record was displaced")
	for n := range 100 {
		sensor.send((&packet.Publish{Topic: []byte("pump/level"), Payload: fmt.Append(nil, n), Retain: true}).AppendTo(nil, packet.V311))
	}
	for n := range 100 {
		pump.wantMessage(t, fmt.Sprint("pump/level=", n))
	}
	await.True(t, func() bool {
		m := to.retained.Index.Get("pump/level")
		return m != nil && string(m.Payload) == "99"
	}, "the last level to be retained")
	await.NoError(t, errors.Join(sensor.leave(), pump.leave()))
}

// A long outage has filled the disk. Local control keeps working, even after a restart.
func TestLocalControlWithFullDisk(t *testing.T) {
	a := newAgent(t, "")
	smallDisk(&a.config)
	end := run(t, a)
	a.awaitMQTT(t)
	fillDisk(t, a)
	checkLocalControl(t, a, a)
	await.True(t, func() bool {
		fillDisk(t, a) // repacking may have freed a little space
		return a.hasWarning(api.DiskFull)
	}, "the warning")
	end()

	a = New(a.config, "test", testLog(t))
	run(t, a)
	panel := dialMQTT(a.awaitMQTT(t), "", "panel", true)
	panel.subscribe("pump/level")
	panel.wantMessage(t, "pump/level=99 retained")
	panel.publish("pump/set", []byte("ON"), false)
	await.NoError(t, panel.leave())
}

func TestLocalControlWithFullDisksOnSite(t *testing.T) {
	gateways := runTwo(t, func(_ int, c *config.Config) {
		smallDisk(c)
		c.Internal.MaxReplicaLag = time.Second // a full follower has to leave the ISR before the leader can fill up
	})
	gateways[0].awaitMQTT(t)
	gateways[1].awaitMQTT(t)
	t.Cleanup(func() { // g1 can't be removed while g0 has no space to catch up
		for _, g := range gateways {
			backlog := g.store.Log(metadata.PartitionID{Stream: metadata.DefaultStream})
			backlog.Release(backlog.EndOffset())
		}
	})
	fillDisk(t, gateways[:]...)
	checkLocalControl(t, gateways[0], gateways[1])
}
