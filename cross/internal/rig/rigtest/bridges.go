package rigtest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// MosquittoInFlight is the number of unacknowledged messages that a [Mosquitto] sends to a client.
const MosquittoInFlight = 500

// Mosquitto is a real broker at the far end of a bridge. It records all messages under plant/.
type Mosquitto struct {
	Destination
	Address string // on loopback

	process  *rig.Process
	mu       sync.Mutex
	messages []mqtt.Message
}

// StartMosquitto starts a broker with unlimited queues, or skips the test if Mosquitto is not installed.
func StartMosquitto(t *testing.T, name string) *Mosquitto {
	t.Helper()
	binary, err := rig.FindMosquitto()
	if err != nil {
		t.Skip(err)
	}
	port, err := rig.FreePort()
	Must(t, err)
	m := &Mosquitto{Address: fmt.Sprint("127.0.0.1:", port)}
	m.Destination = Destination{Name: name, each: m.eachMessage}
	file := filepath.Join(t.TempDir(), "mosquitto.conf")
	const config = "listener %d 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\nmax_inflight_messages %d\n"
	Must(t, os.WriteFile(file, fmt.Appendf(nil, config, port, MosquittoInFlight), 0o644))
	m.process, err = rig.Start(nil, binary, "-c", file)
	Must(t, err)
	t.Cleanup(m.process.Kill)

	succeeds := func(token mqtt.Token) bool { return token.WaitTimeout(await.Limit) && token.Error() == nil }
	recorder := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + m.Address).SetClientID("recorder").SetAutoReconnect(false))
	await.True(t, func() bool { return succeeds(recorder.Connect()) }, "Mosquitto to listen")
	t.Cleanup(func() { recorder.Disconnect(0) })
	if !succeeds(recorder.Subscribe("plant/#", 1, m.record)) {
		t.Fatalf("can't subscribe at Mosquitto:\n%s", m.process.Output())
	}
	return m
}

func (m *Mosquitto) record(_ mqtt.Client, message mqtt.Message) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.messages = append(m.messages, message)
}

func (m *Mosquitto) eachMessage(visit func(topic string, payload []byte)) error {
	m.mu.Lock()
	messages := m.messages
	m.mu.Unlock()
	for _, message := range messages {
		visit(message.Topic(), message.Payload())
	}
	return nil
}

// PublisherTopics is the number of topics that [Mosquitto.StartPublisher] uses in turn. Each ends with its number.
const PublisherTopics = 7

// StartPublisher starts a device that publishes at the broker.
func (m *Mosquitto) StartPublisher(t *testing.T, l *rig.Ledger, interval time.Duration) *rig.Fleet {
	sent := 0
	return rig.StartFleet(t.Context(), m.Address, l, 1, interval, func(d *rig.Device) {
		d.Message = func(number func(string) int64) (string, int64, []byte) {
			topic := fmt.Sprintf("plant/%s/%d", m.Name, sent%PublisherTopics)
			sent++
			seq := number(topic)
			return topic, seq, fmt.Appendf(nil, `{"seq":%d}`, seq)
		}
	})
}

// IsOrigin reports whether a topic belongs to the broker's own publisher.
func (m *Mosquitto) IsOrigin(topic string) bool { return strings.HasPrefix(topic, "plant/"+m.Name+"/") }

// Connections returns how often a client has connected.
func (m *Mosquitto) Connections(clientID string) int {
	return strings.Count(m.process.Output(), " as "+clientID+" (")
}

// Destination is a broker that must get every message of a ledger.
type Destination struct {
	Name string
	each func(visit func(topic string, payload []byte)) error // see rig.Ledger.Compare
}

// Kafka returns the default stream's topic at a Kafka broker.
func Kafka(t *testing.T, address string) Destination {
	return Destination{Name: "Kafka", each: func(visit func(string, []byte)) error {
		return fakekafka.NewReader(address).Each(await.Context(t), metadata.DefaultStream, func(r fakekafka.Record) { visit(r.Key, r.Value) })
	}}
}

// AwaitFlow waits for a message on each topic that was published after the call. It skips the topics for which
// a function in except returns true.
func (d Destination) AwaitFlow(t *testing.T, l *rig.Ledger, except ...func(topic string) bool) {
	t.Helper()
	missing := map[string]int64{}
	l.EachAcked(func(topic string, _ int64) {
		if !slices.ContainsFunc(except, func(skips func(string) bool) bool { return skips(topic) }) {
			missing[topic] = 0
		}
	})
	for topic := range missing {
		missing[topic] = l.Next(topic)
	}
	var err error
	if rig.Poll(await.Context(t), func() bool {
		err = d.each(func(topic string, payload []byte) {
			if seq, _ := rig.Sequence(payload); seq >= missing[topic] {
				delete(missing, topic)
			}
		})
		return len(missing) == 0
	}) != nil {
		t.Fatalf("%s does not get the messages %v; last error: %v", d.Name, missing, err)
	}
}

// Compare compares the messages that have arrived so far with the ledger.
func (d Destination) Compare(t *testing.T, l *rig.Ledger) rig.Result {
	t.Helper()
	r, err := l.Compare(d.each)
	Must(t, err)
	return r
}

// Check waits until every acknowledged message has arrived. The test fails unless they are in order, and mayRepeat
// returns true for each duplicate. Stop the publishers first.
func (d Destination) Check(t *testing.T, l *rig.Ledger, mayRepeat func(rig.Fault) bool) (r rig.Result) {
	t.Helper()
	_ = rig.Poll(await.Context(t), func() bool { // after a timeout, the lost messages are reported below
		r = d.Compare(t, l)
		return r.Lost == 0
	})
	t.Logf("%s: %d messages, %d duplicates", d.Name, r.Acked, r.Duplicated)
	faults := slices.DeleteFunc(slices.Clone(r.Faults), func(f rig.Fault) bool {
		if f.Kind == rig.Reordered {
			return !l.IsAcked(f.Topic, f.Seq) // its device has given up on it, and moved to another gateway
		}
		return f.Kind == rig.Duplicated && mayRepeat(f)
	})
	if len(faults) > 0 {
		t.Errorf("%s: got %d faults, want none; the first are %+v", d.Name, len(faults), faults[:min(len(faults), 10)])
	}
	return r
}

// AwaitBridge waits until one of the gateways runs a bridge and has its subscriptions, and returns that gateway.
func AwaitBridge(t *testing.T, name string, gateways ...*rig.Gateway) *rig.Gateway {
	t.Helper()
	runner := -1
	if rig.Poll(await.Context(t), func() bool {
		runner = slices.IndexFunc(gateways, func(g *rig.Gateway) bool {
			d, err := g.Status(await.Context(t))
			return err == nil && slices.ContainsFunc(d.Bridges, func(b api.Bridge) bool { return b.Name == name && isReady(&b) })
		})
		return runner >= 0
	}) != nil {
		t.Fatalf("none of %d gateways has connected the bridge %s", len(gateways), name)
	}
	return gateways[runner]
}

func isReady(b *api.Bridge) bool {
	if b.Inbound == nil {
		return b.Connected && b.IsHere()
	}
	isPending := func(s status.BridgeSubscription) bool { return !s.Granted }
	return b.Connected && len(b.Inbound.Subscriptions) > 0 && !slices.ContainsFunc(b.Inbound.Subscriptions, isPending)
}
