package site

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/cross/internal/rig"
)

// Subscriber is an MQTT client with a session that subscribes to all messages. When it loses
// its connection it tries its gateways in turn.
type Subscriber struct {
	name    string
	qos     byte
	site    *Site
	brokers []string
	stop    context.CancelFunc
	running sync.WaitGroup

	ready       chan struct{} // closed once the first SUBSCRIBE is acknowledged
	subscribed  bool          // the session has the subscription
	connections int
	newSessions []string // gateway and time of each connection for which there was no session

	connectedTo atomic.Pointer[string] // the gateway's address, or nil

	mu       sync.Mutex
	received map[string]int // deliveries by topic and number
}

// Subscribe starts a subscriber and returns when it has subscribed.
func (s *Site) Subscribe(ctx context.Context, name string, qos byte, homes ...*Gateway) *Subscriber {
	ctx, stop := context.WithCancel(ctx)
	x := &Subscriber{name: name, qos: qos, site: s, stop: stop, received: map[string]int{}, ready: make(chan struct{})}
	for _, g := range homes {
		x.brokers = append(x.brokers, g.Address)
	}
	x.running.Go(func() { x.run(ctx) })
	select {
	case <-x.ready:
	case <-ctx.Done():
	}
	return x
}

func (s *Subscriber) run(ctx context.Context) {
	store := mqtt.NewMemoryStore() // keeps unfinished QoS 2 deliveries between connections
	for attempt := 0; ctx.Err() == nil; attempt++ {
		broker, lost := s.brokers[attempt%len(s.brokers)], make(chan struct{})
		o := mqtt.NewClientOptions().AddBroker("tcp://" + broker).SetClientID(s.name).SetCleanSession(false).SetStore(store).
			SetAutoReconnect(false).SetConnectRetry(false).SetKeepAlive(deviceKeepAlive).SetPingTimeout(dialTimeout).SetConnectTimeout(2 * dialTimeout).
			SetConnectionLostHandler(func(mqtt.Client, error) { close(lost) }).
			SetDefaultPublishHandler(func(_ mqtt.Client, m mqtt.Message) { s.add(m) }).
			SetCustomOpenConnectionFn(s.dial)
		o.SetProtocolVersion(4) // or paho retries after a timeout with MQTT 3.1, whose CONNACK has no Session Present flag
		client := mqtt.NewClient(o)
		if !s.subscribe(client, broker) {
			client.Disconnect(0)
			time.Sleep(20 * time.Millisecond)
			continue
		}
		s.connectedTo.Store(&broker)
		select {
		case <-lost:
		case <-ctx.Done():
		}
		s.connectedTo.Store(nil)
		client.Disconnect(0)
	}
}

func (s *Subscriber) dial(u *url.URL, _ mqtt.ClientOptions) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	return s.site.DeviceHost.dial(ctx, u.Host)
}

func (s *Subscriber) subscribe(client mqtt.Client, broker string) bool {
	connected := client.Connect().(*mqtt.ConnectToken)
	if !connected.WaitTimeout(10*time.Second) || connected.Error() != nil {
		return false
	}
	s.subscribed = s.subscribed && connected.SessionPresent()
	if !s.subscribed { // even if a session is present, if its SUBSCRIBE was not acknowledged
		if token := client.Subscribe("plant/#", s.qos, nil); !token.WaitTimeout(10*time.Second) || token.Error() != nil {
			return false
		}
		s.subscribed = true
		s.newSessions = append(s.newSessions, broker+" at "+time.Now().UTC().Format(time.StampMilli))
	}
	s.connections++
	if s.connections == 1 {
		close(s.ready)
	}
	return true
}

func (s *Subscriber) add(m mqtt.Message) {
	var p struct{ Seq int64 }
	if err := json.Unmarshal(m.Payload(), &p); err != nil {
		panic(fmt.Sprintf("%s: %q: %v", m.Topic(), m.Payload(), err))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.received[key(m.Topic(), p.Seq)]++
}

func key(topic string, seq int64) string { return fmt.Sprint(topic, " ", seq) }

// Missing returns the number of acknowledged messages that the subscriber has not received, one of them as an
// example, and the number of messages that it has received more than once.
func (s *Subscriber) Missing(l *rig.Ledger) (missing int, example string, repeated int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l.EachAcked(func(topic string, seq int64) {
		k := key(topic, seq)
		if s.received[k] == 0 {
			missing, example = missing+1, k
		}
	})
	for _, n := range s.received {
		if n > 1 {
			repeated++
		}
	}
	return missing, example, repeated
}

// Stop stops the subscriber.
func (s *Subscriber) Stop() {
	s.stop()
	s.running.Wait()
}
