//go:build e2e && verify

package kafka

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

const devicesGuide = "../../../docs/guides/devices.md"

// TestWhoIsOnline runs the guide's recipe, in which a will and a retained message tell consumers a device's state.
func TestWhoIsOnline(t *testing.T) {
	t.Parallel()
	s := startOfflineSite(t, sharedBroker(t), 1)
	g := s.Gateways[0]
	host, port, err := net.SplitHostPort(g.Address)
	must(t, err)
	text, err := os.ReadFile(devicesGuide)
	must(t, err)
	gateway := fmt.Sprintf("-h %s -p %s", host, port)
	guide := strings.NewReplacer("\\\n", "", "-h 10.0.0.11", gateway, "kafka.example.com:9092", s.broker.Addr(), "plant-7.mqtt", s.name).Replace(string(text))
	recipe := regexp.MustCompile(`\$ (mosquitto_sub .*) &\n\$ (.*)\n\$ kill -9 \$!\n\$ (.*)\n([^` + "`]*)").FindStringSubmatch(guide)
	if recipe == nil {
		t.Fatal("the guide has no recipe with a will")
	}
	connect, announce, consume, want := recipe[1], recipe[2], recipe[3], recipe[4]
	output := func(command string) string {
		out, _ := exec.CommandContext(await.Context(t), "sh", "-c", command).CombinedOutput()
		return string(out)
	}

	device, err := rig.Start(nil, "sh", "-c", "exec "+connect)
	must(t, err)
	defer device.Kill()
	must(t, g.AwaitStatus(await.Context(t), func(d *api.Document) bool { return d.MQTT.Clients > 0 }))
	if out := output(announce); out != "" {
		t.Fatalf("%s: %s", announce, out)
	}
	device.Kill()
	s.reconnect()
	var got string
	if !await.Until(func() bool { got = output(consume); return got == want }) {
		t.Fatalf("%s: got %q, want %q", consume, got, want)
	}
	if got := output("mosquitto_sub -C 1 -t press-7/status " + gateway); got != "offline\n" {
		t.Errorf("got the retained message %q, want offline", got)
	}
}
