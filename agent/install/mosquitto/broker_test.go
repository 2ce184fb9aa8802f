package mosquitto

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/gossip/base/await"
)

func writeFile(t *testing.T, path, text string) string {
	t.Helper()
	await.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	await.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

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

// checkTruncated checks that reading a truncated database, or one with an unknown version, fails.
func checkTruncated(t *testing.T, path string) {
	whole, _ := os.ReadFile(path)
	newer := slices.Clone(whole)
	newer[len(databaseMagic)+7] = maxVersion + 1
	for _, content := range [][]byte{whole[:len(whole)-1], whole[:10], newer} {
		if _, err := readDatabase(bufio.NewReader(bytes.NewReader(content)), time.Now()); err == nil {
			t.Errorf("no error for an invalid database of %d bytes", len(content))
		}
	}
}

func TestSaveStoppedBroker(t *testing.T) {
	dir := t.TempDir()
	for lines, isError := range map[string]bool{
		"": false, "persistence true\npersistence_location " + dir: false,
		"persistence true\npersistence_location /in/a/container": true,
		"persistence true\npersistence_file " + dir + "/m.conf":  true,
	} {
		b := Broker{File: writeFile(t, filepath.Join(dir, "m.conf"), lines)}
		if d, err := b.Save(t.Context()); d != nil || (err != nil) != isError {
			t.Errorf("%q: got %v, %v", lines, d, err)
		}
	}
}

func TestOverlaps(t *testing.T) {
	theirs := Addresses(writeFile(t, filepath.Join(t.TempDir(), "m.conf"), "listener 1 # all\nlistener 2 localhost\nlistener 0 /socket\n"))
	for address, want := range map[string]bool{"10.0.0.1:1": true, "[::]:2": true, ":2": true, "127.0.0.1:2": true, "10.0.0.1:2": false, ":1883": false} {
		if got := Overlaps(theirs, address); got != want {
			t.Errorf("%s and %q: got %t", address, theirs, got)
		}
	}
}
