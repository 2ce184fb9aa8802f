package mqttsink

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/base/await"
	"cistern/gossip/base/retry"
)

const windowSize = 64

// mosquitto is a real Mosquitto that queues messages for subscribers without a limit.
type mosquitto struct{ *mosquittotest.Broker }

func startMosquitto(t testing.TB, config string) mosquitto {
	t.Helper()
	if !strings.Contains(config, "max_queued_messages") {
		config += "\nmax_queued_messages 0"
	}
	return mosquitto{mosquittotest.Start(t, fmt.Sprintf("persistence true\npersistence_location %s/\n%s", t.TempDir(), config))}
}

func (m mosquitto) config() Config {
	return Config{URL: "mqtt://" + m.Address, ClientID: "cistern-test", Prefix: "plant/", QoS: 1, Window: windowSize, Logger: sinktest.Logger()}
}

// sink returns a sink with a short backoff, and with timeouts that are long enough for a busy host.
func sink(t testing.TB, cfg Config) *Sink {
	t.Helper()
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	s.Backoff = retry.Backoff{Min: 5 * time.Millisecond, Max: 50 * time.Millisecond}
	s.timing.connect, s.timing.response, s.timing.ping = await.Limit, await.Limit, await.Limit
	s.timing.drop, s.throttle.pause, s.throttle.minLimit = await.Limit, time.Millisecond, 10_000
	return s
}

// start drains logs into a new sink.
func start(t testing.TB, cfg Config, logs ...*sinktest.Log) *sinktest.Gateway {
	t.Helper()
	return sinktest.Start(t, sink(t, cfg), sinktest.Setup{}, logs...)
}

// drainQuickly waits until logs are drained, skipping every backoff. Then it stops the gateway and returns
// its final status.
func drainQuickly(g *sinktest.Gateway, logs ...*sinktest.Log) drain.Status {
	defer g.Stop()
	g.Until("all records are drained", func(drain.Status) bool {
		g.Drainer.RetryNow()
		return !slices.ContainsFunc(logs, func(l *sinktest.Log) bool { return g.Cursor(l) != l.HighWatermark() })
	})
	return g.Drainer.Status() // the status from Until predates the reading of the cursors
}

// dialThrough returns a Dialer whose connections are wrapped.
func dialThrough(wrap func(net.Conn) net.Conn) client.Dialer {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return wrap(nc), nil
	}
}

// subscriber receives and stores all messages. It uses QoS 0 so that the broker forwards each message
// immediately. With QoS 1, a killed broker would lose the messages that are queued behind missing
// acknowledgments.
type subscriber struct {
	t      testing.TB
	client mqtt.Client
	lost   chan struct{} // closed when the connection is lost and all its messages are stored

	mu     sync.Mutex
	values map[string][]string // values by topic, in the order of arrival
}

// subscribe returns a connected subscriber.
func subscribe(t testing.TB, m mosquitto) *subscriber {
	l := &subscriber{t: t, values: map[string][]string{}}
	l.connect(m)
	return l
}

// connect connects and subscribes. The test calls it again after restarting the broker. It first waits for
// the remaining messages on the old connection, which would otherwise be stored after newer ones.
func (s *subscriber) connect(m mosquitto) {
	s.t.Helper()
	if s.client != nil {
		await.Value(s.t, s.lost, "the end of the subscriber's old connection")
	}
	lost := make(chan struct{})
	s.lost = lost
	s.client = mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + m.Address).
		SetClientID("subscriber").SetAutoReconnect(false).SetOrderMatters(true).SetConnectTimeout(await.Limit).SetKeepAlive(0).
		SetConnectionLostHandler(func(mqtt.Client, error) { close(lost) }))
	if token := s.client.Connect(); !token.WaitTimeout(await.Limit) || token.Error() != nil {
		s.t.Fatalf("subscriber: %v", token.Error())
	}
	if token := s.client.Subscribe("#", 0, s.receive); !token.WaitTimeout(await.Limit) || token.Error() != nil {
		s.t.Fatalf("subscriber: %v", token.Error())
	}
	client := s.client
	s.t.Cleanup(func() { client.Disconnect(0) })
}

func (s *subscriber) receive(_ mqtt.Client, m mqtt.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.values[m.Topic()] = append(s.values[m.Topic()], string(m.Payload()))
}

// findings holds record counts. A record is out of order if it first arrives before its predecessor on the
// topic.
type findings struct{ lost, repeated, outOfOrder, unknown int }

// compare compares the received values with the records of logs.
func (s *subscriber) compare(prefix string, logs ...*sinktest.Log) (f findings) {
	s.mu.Lock()
	defer s.mu.Unlock()
	want := map[string][]string{}
	for _, log := range logs {
		for o := range log.HighWatermark() {
			topic := prefix + log.ID.Stream
			if log.Key != nil {
				topic = prefix + string(log.Key(o))
			}
			want[topic] = append(want[topic], string(log.Value(o)))
		}
	}
	for topic, values := range want {
		index := map[string]int{}
		for i, v := range values {
			index[v] = i
		}
		next := 0
		for _, v := range s.values[topic] {
			switch i, known := index[v]; {
			case !known:
				f.unknown++
			case i == next:
				next++
			case i < next:
				f.repeated++
			default:
				f.outOfOrder++
			}
		}
		f.lost += len(values) - next
	}
	for topic := range s.values {
		if want[topic] == nil && strings.HasPrefix(topic, prefix) {
			f.unknown += len(s.values[topic])
		}
	}
	return f
}

// awaitAll waits until all records have arrived.
func (s *subscriber) awaitAll(prefix string, logs ...*sinktest.Log) (f findings) {
	s.t.Helper()
	if !await.Until(func() bool { f = s.compare(prefix, logs...); return f.lost == 0 }) {
		s.t.Errorf("got %+v, want no lost record", f)
	}
	return f
}

// await waits until a value has arrived on a topic, and returns all values that have arrived on it.
func (s *subscriber) await(topic, value string) (values []string) {
	s.t.Helper()
	await.True(s.t, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		values = slices.Clone(s.values[topic])
		return slices.Contains(values, value)
	}, "%q", value)
	return values
}

// sensors returns the keys of five topics.
func sensors(offset int64) []byte { return []byte("sensors/" + strconv.FormatInt(offset%5, 10) + "/t") }
