//go:build e2e

package site

import (
	"context"
	"errors"
	"net"
	"net/url"
	"sync"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/gossip/base/await"
)

// sessionClient is a device with a persistent MQTT session.
type sessionClient struct {
	mqtt.Client

	mu       sync.Mutex
	conn     net.Conn
	isOff    bool
	received map[string]int // by payload
}

// newSessionClient connects a device to the first gateway that responds.
func newSessionClient(t *testing.T, s *Site, name string, gateways ...*Gateway) *sessionClient {
	t.Helper()
	v := &sessionClient{received: map[string]int{}}
	o := mqtt.NewClientOptions().SetClientID(name).SetCleanSession(false).SetResumeSubs(false).SetWill("gone/"+name, "gone", 1, false).
		SetKeepAlive(deviceKeepAlive).SetPingTimeout(dialTimeout).SetConnectTimeout(2 * dialTimeout).SetMaxReconnectInterval(200 * time.Millisecond).
		SetDefaultPublishHandler(func(_ mqtt.Client, m mqtt.Message) {
			v.mu.Lock()
			defer v.mu.Unlock()
			v.received[string(m.Payload())]++
		}).
		SetCustomOpenConnectionFn(func(u *url.URL, _ mqtt.ClientOptions) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
			defer cancel()
			c, err := s.DeviceHost.dial(ctx, u.Host)
			v.mu.Lock()
			defer v.mu.Unlock()
			if v.isOff && err == nil {
				c.Close()
				return nil, errors.New("the device is off")
			}
			v.conn = c
			return c, err
		})
	for _, g := range gateways {
		o.AddBroker("tcp://" + g.Address)
	}
	v.Client = mqtt.NewClient(o)
	awaitToken(t, v.Connect())
	return v
}

// loseConnection closes the connection without a DISCONNECT, and prevents new ones.
func (s *sessionClient) loseConnection() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isOff = true
	s.conn.Close()
}

func (s *sessionClient) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.received)
}

// A paho device connects to another gateway when its own is killed, and receives a command without a new SUBSCRIBE. Its
// will is published only when it closes its connection without a DISCONNECT. TestSubscribersMoveWithTheirSessions and
// TestQoS2MessagesAreStoredOnce count the messages of such a move. (10 s)
func TestSessionMovesToAnotherGateway(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	v := newSessionClient(t, s, "valve", s.Gateways...)
	awaitToken(t, v.Subscribe("valve/set", 2, nil))
	control := newSessionClient(t, s, "control", s.Gateways[1])
	awaitToken(t, control.Subscribe("gone/#", 1, nil))
	s.Gateways[0].Kill()
	awaitToken(t, control.Publish("valve/set", 2, false, "open"))
	await.True(t, func() bool { return v.count() == 1 }, "the command")
	if control.count() > 0 {
		t.Error("the will was published while the device was connected")
	}
	v.loseConnection()
	await.True(t, func() bool { return control.count() > 0 }, "the will")
	v.Disconnect(0) // stops it from reconnecting
	control.Disconnect(0)
}

// storedPayloads returns how often each payload is stored.
func storedPayloads(t *testing.T, g *Gateway, filter string) map[string]int {
	t.Helper()
	stored := map[string]int{}
	for _, r := range tailAll(t, g, filter) {
		stored[string(r.Value)]++
	}
	return stored
}

// In a two-node site with its standby down, a new session is stored the way a message is. Its subscriber gets
// the messages that were acknowledged in the meantime, even though its gateway is killed. (8 s)
func TestSessionInTwoNodeSite(t *testing.T) {
	t.Parallel()
	s := startSite(t, 2, Stream(2, 1))
	here, away := s.Gateways[0], s.Gateways[1]
	away.Kill()
	v := newSessionClient(t, s, "valve", here)
	subscribed := v.Subscribe("valve/set", 1, nil).(*mqtt.SubscribeToken)
	awaitToken(t, subscribed)
	if code := subscribed.Result()["valve/set"]; code != 1 {
		t.Fatalf("the SUBACK has the code %#x, want 1", code)
	}
	v.Disconnect(0)
	control := newSessionClient(t, s, "control", here)
	awaitToken(t, control.Publish("valve/set", 1, false, "open"))
	control.Disconnect(0)
	here.Kill()
	startAll(t, s, here, away)
	must(t, s.AwaitInSync(t.Context()))
	v = newSessionClient(t, s, "valve", here)
	defer v.Disconnect(0)
	await.True(t, func() bool { return v.count() == 1 }, "the command")
}
