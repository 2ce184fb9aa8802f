//go:build e2e

package agent

import (
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/config"
	"cistern/bridge/mqtt"
	"cistern/gossip"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

const localStream = "[[stream]]\nname = 'mqtt'\n[[stream]]\nname = 'local'\ndrain = false\n[[mqtt.route]]\nfilter = 'plant/#'\nstream = 'local'\n"

// noise returns bytes that can't be compressed.
func noise(bytes int) []byte {
	b := make([]byte, bytes)
	rand.Read(b)
	return b
}

// newLargePayload returns a payload for a packet of nearly the largest size.
func newLargePayload() string { return string(noise(mqtt.MaxPacketBytes - 100)) }

func (o *observer) expect(want string) {
	o.t.Helper()
	if got := await.Value(o.t, o.received, "a message of %d bytes", len(want)); got != want {
		o.t.Fatalf("got %.20q of %d bytes, want %.20q of %d", got, len(got), want, len(want))
	}
}

// A large message reaches subscribers at every QoS and is still retained after a restart. A stream that
// drains rejects it with a hint, and it is kept.
func TestLargeMessages(t *testing.T) {
	t.Parallel()
	a := newAgent(t, localStream)
	stop := run(t, a)
	camera, picture := observe(t, a.awaitMQTT(t)), ""
	for qos := range byte(3) {
		picture = newLargePayload()
		camera.wait(camera.client.Publish("plant/door", qos, true, picture))
		camera.expect(picture)
	}
	camera.wait(camera.client.Publish("drained/door", 1, false, picture))
	if p := a.Status().MQTT.Problems; len(p) != 1 || !strings.Contains(p[0].Reason, "route the topic to a stream with drain = false") {
		t.Errorf("got problems %+v, want the hint for a large message in a stream that drains", p)
	}
	if log := a.store.Log(mqtt.KeptPartition); log.EndOffset() != 1 || log.Bytes() < int64(len(picture)) {
		t.Errorf("%d rejected messages take %d bytes, want the whole of one", log.EndOffset(), log.Bytes())
	}
	camera.client.Disconnect(0)
	stop()
	a = New(a.config, "test", testLog(t))
	run(t, a)
	observe(t, a.awaitMQTT(t)).expect(picture)
}

// Large QoS 0 messages cross a site in both directions, even if together they exceed the memory for records.
// They are rejected while any gateway cannot accept them.
func TestLargeMessagesOnSite(t *testing.T) {
	t.Parallel()
	g := startSite(t, func(c *config.Config) { c.Streams[0].SiteOnly = true })
	defer g.g0.removeG1(t)
	both := []*observer{observe(t, g.g0.awaitMQTT(t)), observe(t, g.awaitMQTT(t))}
	picture := newLargePayload()
	for _, camera := range both {
		for _, token := range []paho.Token{camera.client.Publish("plant/door", 0, false, picture), camera.client.Publish("plant/door", 0, false, picture)} {
			camera.wait(token)
		}
		for _, o := range slices.Concat(both, both) {
			o.expect(picture)
		}
	}
	const hint = "g1 has segments of 2.0MiB: its [storage] needs max_bytes of 48MiB"
	if err := g.site.Replicated.Gossip.UpdateMeta(func(m *gossip.Meta) { m.SegmentBytes = 2 << 20 }); err != nil {
		t.Fatal(err)
	}
	await.True(t, func() bool { return strings.Contains(fmt.Sprint(g.g0.site.CheckLarge(len(picture))), hint) }, "g0 to say: %s", hint)
	err := g.g0.ingest.Append(t.Context(), metadata.PartitionID{Stream: "mqtt"}, &batch.Record{Value: []byte(picture)}, nil, 0)
	if !errors.Is(err, ingest.ErrTooLarge) {
		t.Errorf("%s: got %v, want %v", hint, err, ingest.ErrTooLarge)
	}
}

// The share of the rejected messages follows the gateway with the smallest store.
func TestShareFollowsSmallestStore(t *testing.T) {
	t.Parallel()
	g := startSite(t, func(*config.Config) {})
	defer g.g0.removeG1(t)
	g.g0.reject(t, "plant/a", []byte("1"))
	await.NoError(t, g.site.Replicated.Gossip.UpdateMeta(func(m *gossip.Meta) { m.StoreBytes = 8 << 20 }))
	await.True(t, func() bool {
		rejected := g.g0.Status().Rejected
		return rejected != nil && rejected.MaxBytes == 1<<20
	}, "g0 to take an eighth of g1's store")
}

// Every record that ingest accepts fits in a segment. The smallest segments hold any record of a stream that
// drains.
func TestLargestRecordFitsSegment(t *testing.T) {
	for segment, size := range map[string]int{"2MiB": 1 << 20, "3MiB": 2 << 20, "4MiB": metadata.MaxLargeBatchBytes} {
		a, p := open(t, localStream+"[internal]\nsegment_bytes = '"+segment+"'"), metadata.PartitionID{Stream: "local"}
		value := noise(size)
		a.append(t, p, batch.Record{Value: value[100:]})
		if err := a.ingest.Append(t.Context(), p, &batch.Record{Value: value}, nil, 0); !errors.Is(err, ingest.ErrTooLarge) {
			t.Errorf("a record of %d bytes with segments of %s: got %v, want %v", size, segment, err, ingest.ErrTooLarge)
		}
	}
}
