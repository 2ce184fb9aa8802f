package mqtt

import (
	"crypto/tls"
	"fmt"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

// Interoperability tests with Paho and the Mosquitto command-line clients.

// Paho, which uses gorilla/websocket, sends messages at every QoS and at the sizes where the WebSocket frame
// format changes.
func TestPaho(t *testing.T) {
	a := certstest.New(t, "authority")
	for scheme, g := range map[string]*gateway{"tcp": start(t), "ws": start(t, overWebSocket), "wss": startTLS(t, a, overWebSocket)} {
		got := make(chan string, 100)
		c := paho.NewClient(paho.NewClientOptions().AddBroker(scheme+"://"+autoCommit(g).addr+"/any/path").SetClientID("paho").SetAutoReconnect(false).
			SetConnectTimeout(await.Limit).SetKeepAlive(0).SetTLSConfig(&tls.Config{RootCAs: a.Pool}).SetWill("gone", "x", 1, true))
		wait := func(token paho.Token) {
			t.Helper()
			await.Value(t, token.Done(), "the response to Paho")
			if err := token.Error(); err != nil {
				t.Fatal(scheme, err)
			}
		}
		wait(c.Connect())
		wait(c.Subscribe("plant/+/temp", 1, func(_ paho.Client, m paho.Message) { got <- m.Topic() + " " + string(m.Payload()) }))
		for i, size := range []int{0, 1, 125, 126, 65_535, 65_536, 200_000} {
			topic, payload := fmt.Sprint("plant/", i, "/temp"), string(noise(i, size))
			wait(c.Publish(topic, byte(i%3), false, payload))
			if m := await.Value(t, got, "the message of %d bytes", size); m != topic+" "+payload {
				t.Errorf("%s: got %.20q, want %s with %d bytes", scheme, m, topic, size)
			}
		}
		wait(c.Unsubscribe("plant/+/temp"))
		c.Disconnect(0)
	}
}
