//go:build e2e

package kafkatools

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// testedTools lists the tools that the test runs. The "verify" build tag adds more.
var testedTools = []tool{
	{name: "kcat", program: "bash kcat.sh"},
	{name: "franz-go", program: libraries + "/kafka franz-go"},
	{name: "kafka-go", program: libraries + "/kafka kafka-go", mayDuplicate: true},
}

// The "verify" build tag overrides these.
var (
	programsTag string // build tag for the Go libraries
	kills       = 1    // number of gateways to kill, one at a time
)

var (
	libraries, _ = filepath.Abs("../../../../build/clients")
	programs     rig.Binaries
)

func TestMain(m *testing.M) {
	rigtest.Main(m, func(ctx context.Context, dir string) error {
		out, err := exec.CommandContext(ctx, "go", "build", "-C", "../programs", "-tags", programsTag, "-o", libraries+"/kafka", "./kafka").CombinedOutput()
		if err != nil {
			return fmt.Errorf("building the program for the Go libraries: %w\n%s", err, out)
		}
		programs, err = rig.BuildBinaries(ctx, dir)
		return err
	}, nil)
}

// site is a running site under test.
type site struct {
	*rig.Site
	bootstrap string // the Kafka listener addresses of all gateways
}

const (
	replicas   = 3
	partitions = 3
	readings   = 20 // records per client between two events
)

// Every record that a tool produces is read exactly once and in order while each gateway is killed in turn. A
// restarted consumer resumes at its committed offset.
func TestToolsLoseNothing(t *testing.T) {
	exerciseTools(t, startSite(t, testedTools), testedTools)
}

// startSite starts a site that has a stream for each tool.
func startSite(t *testing.T, tools []tool) *site {
	t.Helper()
	config := "[kafka]\nlisten = \"KAFKA_ADDRESS\"\n\n"
	for i := range tools {
		name := topic(&tools[i])
		config += fmt.Sprintf("[[stream]]\nname = %q\npartitions = %d\n\n[[mqtt.route]]\nfilter = %q\nstream = %q\n\n", name, partitions, name, name)
	}
	s, err := rig.StartMembers(t.Context(), programs, replicas, config)
	rigtest.Must(t, err)
	t.Cleanup(s.Close)
	var addresses []string
	for _, g := range s.Gateways {
		addresses = append(addresses, g.Kafka)
	}
	return &site{s, strings.Join(addresses, ",")}
}

// topic returns the topic that a tool uses.
func topic(l *tool) string { return strings.ReplaceAll(l.name, " ", "-") }

func exerciseTools(t *testing.T, s *site, tools []tool) {
	var clients []*client
	for _, l := range tools {
		c := newClient(&l, s)
		clients = append(clients, c)
		c.checkList(t)
		c.publish(t, s.Gateway)
		c.startConsumer(t)
		c.startProducer(t)
	}
	sendAndRead := func(event string) {
		t.Helper()
		start := time.Now()
		for _, c := range clients {
			c.send(readings)
		}
		if !await.Until(func() bool { return !slices.ContainsFunc(clients, (*client).hasMissing) }) {
			for _, c := range clients {
				if missing := c.missing(); len(missing) > 0 {
					t.Errorf("%s: %s: %d of %d records were not read within %s\n%s", event, c.name, len(missing), len(c.sent), await.Limit, &c.stderr)
				}
			}
			t.FailNow()
		}
		last := slices.MaxFunc(clients, func(a, b *client) int { return a.lastRead.Compare(b.lastRead) })
		t.Logf("%s: all records were read after %.1f s, the last by %s", event, last.lastRead.Sub(start).Seconds(), last.name)
	}
	sendAndRead("start")
	for i, g := range s.Gateways[:kills] {
		g.Kill()
		sendAndRead(fmt.Sprintf("gateway %d is killed", i+1))
		awaitCommits(t, s, clients)
		for _, c := range clients {
			c.stopConsumer(t)
			c.startConsumer(t)
		}
		sendAndRead("the consumers are restarted")
		rigtest.Must(t, g.Start(t.Context()))
		rigtest.Must(t, s.AwaitInSync(t.Context()))
	}
	for _, c := range clients {
		c.stopProducer(t)
		c.stopConsumer(t)
		c.check(t)
	}
}

// awaitCommits waits until the groups have committed the offsets of all records. A consumer that was stopped
// while its group had no coordinator could not commit, and its successor would reread records.
func awaitCommits(t *testing.T, s *site, clients []*client) {
	t.Helper()
	k, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(s.bootstrap, ",")...))
	rigtest.Must(t, err)
	defer k.Close()
	admin, ctx := kadm.NewClient(k), await.Context(t)
	for _, c := range clients {
		await.True(t, func() bool {
			committed, err := admin.FetchOffsets(ctx, c.topic+"-group")
			ends, endsErr := admin.ListEndOffsets(ctx, c.topic)
			behind := err != nil || endsErr != nil
			committed.Each(func(o kadm.OffsetResponse) {
				end, ok := ends.Lookup(o.Topic, o.Partition)
				behind = behind || !ok || end.Err != nil || o.At < end.Offset
			})
			return !behind
		}, "the offsets of %s", c.name)
	}
}

// publish publishes records over MQTT that are long enough for the gateway to compress them.
func (c *client) publish(t *testing.T, g *rig.Gateway) {
	t.Helper()
	var lines strings.Builder
	for range readings {
		fmt.Fprintln(&lines, c.newValue(), strings.Repeat("=", 200))
	}
	host, port, _ := strings.Cut(g.Address, ":")
	cmd := exec.CommandContext(t.Context(), "mosquitto_pub", "-h", host, "-p", port, "-t", c.topic, "-q", "1", "-l")
	cmd.Stdin = strings.NewReader(lines.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("mosquitto_pub: %v\n%s", err, out)
	}
}
