//go:build e2e

package mosquitto

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/base/await"
)

// Save reads all retained messages from a real Mosquitto, with or without persistence, and leaves its
// configuration unchanged.
func TestSave(t *testing.T) {
	for name, lines := range map[string]string{"persistence": "persistence true\npersistence_location " + t.TempDir(), "none": ""} {
		t.Run(name, func(t *testing.T) {
			running := mosquittotest.Start(t, lines)
			client := paho.NewClient(paho.NewClientOptions().AddBroker(running.Address).SetAutoReconnect(false))
			await.Value(t, client.Connect().Done(), "the connection")
			defer client.Disconnect(0)
			publish := func(topic string, qos byte, payload []byte) {
				await.Value(t, client.Publish(topic, qos, true, payload).Done(), "the acknowledgment")
			}
			for n := range 1500 {
				publish(fmt.Sprint("t/", n), 0, []byte{0, byte(n)})
			}
			publish("t/0", 1, nil)
			publish("large", 1, make([]byte, mqtt.MaxPacketBytes+1))

			b := Find(writeFile(t, filepath.Join(t.TempDir(), "copy.conf"), "listener "+running.Address[len("127.0.0.1:"):]))
			before, _ := os.ReadFile(b.File)
			d, err := b.Save(t.Context())
			if err != nil || len(d.Retained) != 1499 || !slices.Equal(d.Unsupported, []string{"large"}) {
				t.Fatalf("got %v, want 1499 messages and one that is too large", err)
			}
			publish("last", 2, []byte("x"))
			running.Stop(syscall.SIGTERM)
			if d, err = b.Read(); err != nil {
				t.Fatal(err)
			}
			got := map[string]string{}
			for _, p := range d.Retained {
				got[string(p.Topic)] = fmt.Sprint(p.QoS, p.Payload)
			}
			if got["last"] != "2 [120]" || got["t/7"] != "0 [0 7]" || len(got) != 1500 {
				t.Errorf("got %d messages, last is %q, t/7 is %q", len(got), got["last"], got["t/7"])
			}
			checkTruncated(t, b.database)
			err = b.Close()
			if after, _ := os.ReadFile(b.File); err != nil || !bytes.Equal(before, after) {
				t.Errorf("got %v, and the configuration\n%s", err, after)
			}
		})
	}
}
