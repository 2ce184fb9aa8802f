package agent

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/config"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/await"
	"cistern/gossip/porttest"
)

// nextMessage returns the next PUBLISH. It does not acknowledge it.
func (c *rawClient) nextMessage(t *testing.T) (p packet.Publish) {
	t.Helper()
	for c.err == nil {
		h, body, err := c.in.Next()
		if c.err = err; err == nil && h.Type == packet.TypePublish {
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

// After its PUBACK, a retained message is the first one that a new subscription gets, at any gateway.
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

// Kafka clients choose stream and partition themselves. A subscriber gets the records with its topic from all of them, also if
// only another gateway serves Kafka clients.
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
	producer := clientOf(t, gateways[0], kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for i, g := range gateways {
		address := g.awaitMQTT(t)
		await.True(t, func() bool { return hasKafkaListener(g.site.Image()) }, "the Kafka listener to be known")
		var subscriber *rawClient
		await.True(t, func() bool { // the gateway may just be reconnecting its clients
			subscriber = dialMQTT(address, "", fmt.Sprint("press", i), true)
			subscriber.subscribe("press/set")
			return subscriber.err == nil
		}, "a subscription")
		for _, r := range []kgo.Record{{Topic: "other"}, {Topic: "mqtt"}, {Topic: "mqtt", Partition: 1}, {Topic: "mqtt", Partition: 2}, {Topic: "mqtt", Partition: 3}} {
			r.Key, r.Value = []byte("press/set"), fmt.Append(nil, r.Topic, r.Partition)
			await.NoError(t, producer.ProduceSync(await.Context(t), &r).FirstErr())
			subscriber.wantMessage(t, "press/set="+string(r.Value))
		}
		await.NoError(t, subscriber.leave())
	}
}
