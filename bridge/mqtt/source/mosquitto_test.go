package source

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/base/await"
)

// slowTiming returns long timeouts for slow hosts, and a short backoff between connections.
func slowTiming() timing {
	t := defaultTiming
	t.connect, t.subscribe, t.windowFull, t.lastAcks, t.disconnect = await.Limit, await.Limit, await.Limit, await.Limit, await.Limit
	t.keepAlive = await.Limit
	t.minBackoff, t.maxBackoff = 10*time.Millisecond, 50*time.Millisecond
	return t
}

// mosquitto is a running Mosquitto broker.
type mosquitto struct {
	*mosquittotest.Broker
	t testing.TB
}

func startMosquitto(t testing.TB, config string) *mosquitto {
	t.Helper()
	return &mosquitto{mosquittotest.Start(t, config), t}
}

func (m *mosquitto) config() Config {
	c := testConfig
	c.URL = "mqtt://" + m.Address
	c.Window = 200
	return c
}

// publisher returns a connected client.
func (m *mosquitto) publisher() mqtt.Client {
	m.t.Helper()
	c := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + m.Address).
		SetClientID("publisher").SetAutoReconnect(false).SetConnectTimeout(await.Limit).SetKeepAlive(await.Limit))
	waitForToken(m.t, c.Connect())
	m.t.Cleanup(func() { c.Disconnect(0) })
	return c
}

// publish publishes the numbers in [from, to] and waits for the last acknowledgment.
func publish(t testing.TB, c mqtt.Client, topic string, from, to int, retain bool) {
	t.Helper()
	var last mqtt.Token
	for i := from; i <= to; i++ {
		last = c.Publish(topic, 1, retain, fmt.Sprint(i))
	}
	waitForToken(t, last)
}

// waitForToken waits for the broker's response to a publisher's request.
func waitForToken(t testing.TB, token mqtt.Token) {
	t.Helper()
	await.Value(t, token.Done(), "the broker's response to the publisher")
	if err := token.Error(); err != nil {
		t.Fatalf("publisher: %v", err)
	}
}

// openCredentials reads the credential files named in config, which must be valid.
func openCredentials(config Config) *certs.Credentials {
	creds, err := config.TLS.Open(config.PasswordFile)
	if err != nil {
		panic(err)
	}
	return creds
}

// newTestSource returns a source with slowTiming.
func newTestSource(t *testing.T, config Config, a Appender) *Source {
	t.Helper()
	s := New(config, openCredentials(config), fakeRouter{}, a, slog.New(slog.DiscardHandler))
	s.timing = slowTiming()
	return s
}

func isConnected(s *Source) func() bool {
	return func() bool {
		st := s.Status()
		return !st.ConnectedSince.IsZero() && len(st.Subscriptions) > 0
	}
}

func hasError(s *Source, text string) func() bool {
	return func() bool { return strings.Contains(s.Status().LastError, text) }
}
