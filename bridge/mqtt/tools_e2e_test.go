//go:build e2e

package mqtt

import (
	"bytes"
	"net"
	"os/exec"
	"strings"
	"testing"

	"cistern/bridge/record"
	"cistern/gossip/base/await"
)

func TestMosquittoClients(t *testing.T) {
	for _, tool := range []string{"mosquitto_pub", "mosquitto_sub"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("%s is not installed (Debian package mosquitto-clients)", tool)
		}
	}
	for _, version := range []string{"mqttv311", "mqttv5"} {
		t.Run(version, func(t *testing.T) {
			g := autoCommit(start(t))
			host, port, err := net.SplitHostPort(g.addr)
			if err != nil {
				t.Fatal(err)
			}
			common := []string{"-h", host, "-p", port, "-V", version, "-k", "3600"}
			var out bytes.Buffer
			sub := exec.CommandContext(await.Context(t), "mosquitto_sub", append(common, "-t", "plant/#", "-q", "1", "-v", "-C", "4")...)
			sub.Stdout = &out
			if err := sub.Start(); err != nil {
				t.Fatal(err)
			}
			await.True(t, func() bool { return g.fanout.Subscriptions() > 0 }, "the subscription")
			for _, qos := range []string{"0", "1", "2"} {
				args := append(common, "-t", "plant/line3/temp", "-q", qos, "-m", "reading "+qos)
				if report, err := exec.Command("mosquitto_pub", args...).CombinedOutput(); err != nil {
					t.Fatalf("mosquitto_pub -q %s: %v: %s", qos, err, report)
				}
				g.store.await(1) // at QoS 0, mosquitto_pub exits before its message is read
			}
			args := append(common, "-t", "plant/retained", "-q", "1", "-r", "-m", "kept", "--will-topic", "gone", "--will-payload", "x", "--will-retain")
			if report, err := exec.Command("mosquitto_pub", args...).CombinedOutput(); err != nil {
				t.Fatalf("retained: %v: %s", err, report)
			}
			if err := sub.Wait(); err != nil {
				t.Error(err)
			}
			want := "plant/line3/temp reading 0\nplant/line3/temp reading 1\nplant/line3/temp reading 2\nplant/retained kept\n"
			if out.String() != want {
				t.Errorf("got %q, want %q", out.String(), want)
			}
		})
	}
}

func TestMosquittoPubPrintsRejection(t *testing.T) {
	if _, err := exec.LookPath("mosquitto_pub"); err != nil {
		t.Skip("mosquitto_pub is not installed (Debian package mosquitto-clients)")
	}
	g := start(t, func(c *setup) { c.RouteList = []record.Route{{Filter: "plant/#", Stream: "mqtt"}} })
	host, port, _ := net.SplitHostPort(g.addr)
	report, err := exec.Command("mosquitto_pub", "-h", host, "-p", port, "-V", "mqttv5", "-t", "other", "-q", "1", "-m", "x").CombinedOutput()
	if !strings.Contains(strings.ToLower(string(report)), "topic name invalid") {
		t.Errorf("got %v: %s; want topic name invalid", err, report)
	}
}
