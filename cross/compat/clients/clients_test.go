//go:build verify

package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// library is an MQTT library.
type library struct {
	name     string
	versions string   // MQTT versions, one digit each; 4 means 3.1.1
	command  []string // runs its test program from the programs directory
}

var testedLibraries = []library{
	{"mosquitto_pub", "45", []string{"bash", "mosquitto.sh"}},
	{"paho for Go", "4", []string{libraries + "/go"}},
	{"autopaho", "5", []string{libraries + "/go"}},
	{"paho for Python", "45", []string{"python3", "paho_mqtt.py"}},
	{"aiomqtt", "45", []string{"python3", "aiomqtt_.py"}},
	{"MQTT.js", "45", []string{"node", "mqttjs.js"}},
	{"paho for Java", "4", java("PahoV3")},
	{"paho for Java", "5", java("PahoV5")},
	{"HiveMQ client", "45", java("HiveMQ")},
	{"Node-RED", "45", []string{"node", "nodered.js"}},
}

// repeatQoS2 lists the clients that do not recognize a resent QoS 2 PUBLISH: see docs/reference/mqtt.md.
var repeatQoS2 = []string{"paho for Go 3.1.1", "paho for Java 5", "mosquitto_pub 3.1.1", "mosquitto_pub 5"}

// java returns the command that compiles and runs a Java source file.
func java(program string) []string {
	return []string{"java", "-XX:TieredStopAtLevel=1", "-Xmx64m", "-cp", libraries + "/java/*", program + ".java"}
}

var (
	libraries, _ = filepath.Abs("../../../build/clients")
	programs     rig.Binaries
)

func TestMain(m *testing.M) {
	rigtest.Main(m, func(ctx context.Context, dir string) error {
		out, err := exec.CommandContext(ctx, "go", "build", "-C", "programs", "-o", libraries+"/go", ".").CombinedOutput()
		if err != nil {
			return fmt.Errorf("building the program for the Go libraries: %w\n%s", err, out)
		}
		programs, err = rig.BuildBinaries(ctx, dir)
		return err
	}, nil)
}

// faults are injected into the gateway that all clients publish to.
var faults = []struct {
	name       string
	begin, end func(t *testing.T, g, other *rig.Gateway)
}{
	{"killed",
		func(_ *testing.T, g, _ *rig.Gateway) { g.Kill() },
		func(t *testing.T, g, _ *rig.Gateway) { rigtest.Must(t, g.Start(t.Context())) }},
	{"paused",
		func(t *testing.T, g, _ *rig.Gateway) {
			rigtest.Must(t, syscall.Kill(g.Process().PID(), syscall.SIGSTOP))
		},
		func(t *testing.T, g, _ *rig.Gateway) {
			rigtest.Must(t, syscall.Kill(g.Process().PID(), syscall.SIGCONT))
		}},
	{"evacuated",
		func(t *testing.T, g, other *rig.Gateway) { run(t, other, "site", "evacuate", g.Name) },
		func(t *testing.T, g, other *rig.Gateway) { run(t, other, "site", "evacuate", g.Name, "--undo") }},
}

func run(t *testing.T, g *rig.Gateway, args ...string) string {
	t.Helper()
	out, err := g.Run(args...)
	rigtest.Must(t, err)
	return out
}

const (
	readingsBefore = 50  // readings per client before each fault
	readings       = 200 // readings per client for each fault, including readingsBefore
	interval       = 100 * time.Millisecond
)

// Every reading that a library accepts is stored and delivered to its subscriber. With QoS 2 it is stored
// and received exactly once. Clients use a single address, which is redirected to another gateway after each
// fault. The test takes 3 minutes.
func TestLibrariesLoseNothing(t *testing.T) {
	for _, dir := range []string{"python", "node_modules", "java"} {
		if _, err := os.Stat(filepath.Join(libraries, dir)); err != nil {
			t.Skipf("%v: `make verify CHECKS=mqtt-clients` installs it", err)
		}
	}
	s, err := rig.StartMembers(t.Context(), programs, 3, "")
	rigtest.Must(t, err)
	t.Cleanup(s.Close)
	publishAt, subscribeAt := newRedirectProxy(t, s.Gateways[0]), newRedirectProxy(t, s.Gateways[1])
	var clients []*client
	for _, l := range testedLibraries {
		for _, version := range l.versions {
			clients = append(clients, startClient(t, l, string(version), publishAt, subscribeAt))
		}
	}
	for _, c := range clients {
		await.True(t, func() bool { return c.count("subscribed", "") > 0 }, "the subscription of %s", c.name)
	}
	for i, fault := range faults {
		g, next, last := s.Gateways[i], s.Gateways[(i+1)%3], s.Gateways[(i+2)%3]
		t.Logf("%s: %s", g.Name, fault.name)
		for n := range readings {
			if n == readingsBefore {
				for _, c := range clients {
					c.recordAckedBeforeFault()
				}
				publishAt.Restore(next.Address) // new connections go to the next gateway
				fault.begin(t, g, next)
				subscribeAt.Cut()
				subscribeAt.Restore(last.Address)
			}
			for _, c := range clients {
				c.publish(1+n%2, fmt.Sprintf("%s-%d", fault.name, n))
			}
			time.Sleep(interval)
		}
		await.Until(func() bool { return !slices.ContainsFunc(clients, (*client).hasReadingInTransit) }) // check reports missing readings
		fault.end(t, g, next)
		rigtest.Must(t, s.AwaitInSync(t.Context()))
		stored := readStored(t, next)
		for _, c := range clients {
			c.check(t, fault.name, stored[c.topic])
		}
	}
}

// newRedirectProxy returns a proxy to a gateway, which gives clients a stable address. Calling Restore on it
// redirects new connections to another gateway.
func newRedirectProxy(t *testing.T, g *rig.Gateway) *rig.Uplink {
	u, err := rig.NewUplink()
	rigtest.Must(t, err)
	u.Restore(g.Address)
	t.Cleanup(u.Close)
	return u
}

// readStored returns the number of records by topic and reading.
func readStored(t *testing.T, g *rig.Gateway) map[string]map[string]int {
	stored := map[string]map[string]int{}
	for line := range strings.Lines(run(t, g, "tail", "clients/#", "--from", "beginning", "--follow=false", "--json")) {
		var r struct{ Topic, Value string }
		rigtest.Must(t, json.Unmarshal([]byte(line), &r))
		if stored[r.Topic] == nil {
			stored[r.Topic] = map[string]int{}
		}
		stored[r.Topic][r.Value]++
	}
	return stored
}

// recordAckedBeforeFault records which readings were acknowledged before a fault started.
func (c *client) recordAckedBeforeFault() {
	c.ackedBefore = slices.DeleteFunc(slices.Clone(c.sent), func(r string) bool { return c.count("acked", r) == 0 })
}

// exception returns the exception that allows the nth reading to be stored twice, or "" if there is none.
func (c *client) exception(n int, reading string) guarantees.Exception {
	isQoS2 := n%2 == 1
	switch {
	case slices.Contains(c.ackedBefore, reading):
		return ""
	case !isQoS2:
		return guarantees.DeviceResends
	case c.name == "paho for Go 3.1.1" && n < readingsBefore: // see TestPahoResendsAfterPubrel
		return guarantees.DeviceResends
	}
	return ""
}

// check compares the published readings with those that are stored and received.
func (c *client) check(t *testing.T, fault string, stored map[string]int) {
	problems := map[string][]string{}
	c.mu.Lock()
	reason := c.reason
	c.reason = ""
	c.mu.Unlock()
	for n, r := range c.sent {
		addIf := func(condition bool, problem string) {
			if condition {
				problems[problem] = append(problems[problem], r)
			}
		}
		isQoS2, rejected := n%2 == 1, c.count("rejected", r) > 0
		addIf(rejected, "rejected")
		addIf(rejected && stored[r] == 0, "rejected and not stored")
		addIf(!rejected && stored[r] == 0, "missing")
		addIf(c.count("acked", r) > 0 && stored[r] == 0, "acknowledged but missing")
		addIf(stored[r] > 1 && c.exception(n, r) == "", "stored twice")
		addIf(stored[r] > 0 && c.count("got", r) == 0, "not received")
		addIf(isQoS2 && stored[r] == 1 && c.count("got", r) > 1, "received twice")
	}
	t.Logf("%-22s %-9s of %d readings: missing %d, stored twice %d, not received %d, received twice %d; rejected %d (not stored %d) %s",
		c.name, fault, len(c.sent), len(problems["missing"]), len(problems["stored twice"]), len(problems["not received"]),
		len(problems["received twice"]), len(problems["rejected"]), len(problems["rejected and not stored"]), reason)
	for _, problem := range []string{"missing", "acknowledged but missing", "stored twice", "not received", "received twice"} {
		if problem == "received twice" && slices.Contains(repeatQoS2, c.name) {
			continue
		}
		if readings := problems[problem]; len(readings) > 0 {
			t.Errorf("%s, %s: %s: %.300s", c.name, fault, problem, fmt.Sprint(readings))
		}
	}
	c.sent = nil
}
