//go:build e2e && verify

package kafka

import (
	"fmt"
	"net"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// lookPath returns the path of an installed binary, and fails the test if it is missing.
func lookPath(t *testing.T, name, debian string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Fatalf("%s is not installed: apt-get install %s", name, debian)
	}
	return path
}

// kcat and Kafka's console consumer read the keys, values and headers that a device has published.
func TestConsumersReadPublishedMessages(t *testing.T) {
	t.Parallel()
	pub, kcat := lookPath(t, "mosquitto_pub", "mosquitto-clients"), lookPath(t, "kcat", "kcat")
	g := startGateway(t, sharedBroker(t), "")
	host, port, err := net.SplitHostPort(g.Address)
	must(t, err)
	const messages = 200
	var input, want []string
	for i := range messages {
		input = append(input, fmt.Sprintf(`{"celsius":%d,"place":"Kühlhaus"}`, i))
		want = append(want, "plant/line3/kiln|"+input[i]+"|mqtt.topic=plant/line3/kiln,unit=celsius,line=3,cistern.site=default,cistern.id=mqtt/0/LOG/BRANCH/"+fmt.Sprint(i))
	}
	in := exec.CommandContext(await.Context(t), pub, "-h", host, "-p", port, "-V", "mqttv5", "-q", "1",
		"-t", "plant/line3/kiln", "-l", "-D", "publish", "user-property", "unit", "celsius", "-D", "publish", "user-property", "line", "3")
	in.Stdin = strings.NewReader(strings.Join(input, "\n") + "\n")
	if out, err := in.CombinedOutput(); err != nil {
		t.Fatalf("mosquitto_pub: %v\n%s", err, out)
	}
	must(t, g.AwaitDrained(await.Context(t), nil))

	t.Run("kcat", func(t *testing.T) {
		out, err := exec.CommandContext(await.Context(t), kcat, "-C", "-q", "-o", "beginning", "-e", "-b", sharedBroker(t).Addr(),
			"-t", metadata.DefaultStream, "-X", "check.crcs=true", "-f", `%k|%s|%h\n`).Output()
		must(t, err)
		compare(t, string(out), want)
	})
	t.Run("the Java console consumer", func(t *testing.T) {
		class := "org.apache.kafka.tools.consumer.ConsoleConsumer"
		if isKafka2() {
			class = "kafka.tools.ConsoleConsumer"
		}
		out, err := libs.Tool(await.Context(t), class,
			"--bootstrap-server", sharedBroker(t).Addr(), "--topic", metadata.DefaultStream, "--from-beginning",
			"--max-messages", fmt.Sprint(messages), "--consumer-property", "check.crcs=true", "--property", "print.key=true",
			"--property", "print.headers=true", "--property", "key.separator=|", "--property", "headers.separator=,").Output()
		must(t, err)
		var lines []string // the consumer prints headers, key, value
		for line := range strings.Lines(string(out)) {
			if f := strings.SplitN(strings.TrimSuffix(line, "\n"), "|", 3); len(f) == 3 {
				lines = append(lines, f[1]+"|"+f[2]+"|"+strings.ReplaceAll(f[0], ":", "="))
			}
		}
		compare(t, strings.Join(lines, "\n"), want)
	})
}

func compare(t *testing.T, out string, want []string) {
	t.Helper()
	out = regexp.MustCompile(`/\w{12}/0\.\w{12}/`).ReplaceAllString(out, "/LOG/BRANCH/")
	got := strings.Split(strings.TrimSuffix(out, "\n"), "\n")
	for i := range got {
		got[i], _, _ = strings.Cut(got[i], ",cistern.clock=") // the last header, present only if the host's clock is not synchronized
	}
	if !slices.Equal(got, want) {
		t.Errorf("lines (-want +got):\n%s", cmp.Diff(want, got))
	}
}

// Broker and gateway are killed in turn while a backlog is drained.
func TestKillsWhileDrainingLoseNothing(t *testing.T) {
	const kills = "bgbgb" // b: broker, g: gateway
	t.Parallel()
	b := startBroker(t, nil)
	g := startGateway(t, b, "")
	l := rig.NewLedger()
	fleet := rig.StartFleet(t.Context(), g.Address, l, 4, 2*time.Millisecond)
	for i, process := range kills {
		must(t, l.AwaitAcked(await.Context(t), 500))
		if i > 0 {
			awaitMoreRecords(t, b) // the gateway is draining now
		}
		if process == 'g' {
			g.Kill()
			must(t, g.Start(await.Context(t)))
			continue
		}
		b.Kill()
		must(t, l.AwaitAcked(await.Context(t), 1000))
		must(t, b.Start(t.Context()))
	}
	must(t, fleet.Stop())
	for g.AwaitDrained(await.Context(t), nil) != nil { // on a slow host the backlog is larger too
		awaitMoreRecords(t, b)
	}
	v, err := l.Compare(func(visit func(string, []byte)) error {
		for _, r := range readRecords(t, b, metadata.DefaultStream) {
			visit(string(r.Key), r.Value)
		}
		return nil
	})
	must(t, err)
	t.Logf("kills %q: %d messages acknowledged, %d records upstream in %d topics", kills, v.Acked, v.Arrived, v.Topics)
	if !v.OK() {
		t.Errorf("%d lost, %d duplicated, %d out of order, %d invented, want none; %s", v.Lost, v.Duplicated, v.Reordered, v.Invented, v.Example)
	}
}
