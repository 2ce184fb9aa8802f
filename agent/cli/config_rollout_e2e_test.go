//go:build e2e

package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/base/retry"
)

// startFlowing starts a gateway with an upstream that has these topics, and a device that publishes through
// each restart.
func startFlowing(t *testing.T, topics ...string) (g *realGateway, broker string) {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, topics...))
	await.NoError(t, err)
	t.Cleanup(cluster.Close)
	g, broker = newGateway(t), cluster.ListenAddrs()[0]
	address := porttest.Reserve(t)
	g.write("cistern.toml", fmt.Sprintf(`status.report = "0s"
[[mqtt.listener]]
address = %q
[uplink.kafka]
brokers = [%q]
create_topics = false
`, address, broker))
	g.write("deny", "topic write other/#")
	g.start()
	device := mqtt.NewClient(mqtt.NewClientOptions().AddBroker("tcp://" + address).SetClientID("press").SetMaxReconnectInterval(time.Second))
	await.NoError(t, awaitResponse(device.Connect()))
	background(t, func(ctx context.Context) error {
		defer device.Disconnect(0)
		for retry.Sleep(ctx, 100*time.Millisecond) == nil {
			device.Publish("plant/temp", 0, false, "21")
		}
		return nil
	})
	g.awaitStatus(func(d *api.Document) bool { return d.Uplink.Records > 0 }, "records to be drained")
	return g, broker
}

func TestMissingTopicIsRefusedBeforeTheRollout(t *testing.T) {
	t.Parallel()
	g, _ := startFlowing(t, "mqtt")
	var out await.Buffer
	args := []string{"config", "set", "stream.mqtt.topic=mqqt", "--config", filepath.Join(g.dir, "cistern.toml")}
	code := execute(await.Context(t), args, stdio{strings.NewReader(""), &out, &out})
	if got := out.String(); code == exitOK || !strings.Contains(got, `"mqqt" does not exist`) || !strings.Contains(got, "nothing was changed") {
		t.Errorf("got exit status %d:\n%s", code, got)
	}
}

// A change that stops the flow anywhere between device and upstream is rolled back.
func TestRolloutChecksTheFlow(t *testing.T) {
	t.Parallel()
	for change, want := range map[string]string{
		"uplink.kafka.topic=plnat.{stream}":         "the drain of mqtt/0 is ",
		"mqtt.acl_file=deny mqtt.max_keep_alive=1h": `client "press", topic "plant/temp" is rejected now`,
	} {
		t.Run(change, func(t *testing.T) {
			t.Parallel()
			g, broker := startFlowing(t, "mqtt")
			brokers := fmt.Sprintf("uplink.kafka.brokers=[%q, %[1]q]", broker) // with other brokers, a topic can't be checked beforehand
			// The rollout has no time limit that could be too short for a busy machine: the test cancels it
			// when it has seen the reason.
			var out await.Buffer
			ctx, cancel := context.WithCancel(await.Context(t))
			defer cancel()
			change = strings.Replace(change, "=deny", "="+filepath.Join(g.dir, "deny"), 1)
			done := make(chan int, 1)
			go func() {
				args := append([]string{"config", "set", brokers, "--config", filepath.Join(g.dir, "cistern.toml")}, strings.Fields(change)...)
				done <- execute(ctx, args, stdio{strings.NewReader(""), &out, &out})
			}()
			await.True(t, func() bool { return len(done) > 0 || strings.Contains(out.String(), "waiting: "+want) }, "the reason %s", want)
			cancel()
			if code := <-done; code == exitOK {
				t.Fatalf("the change was committed:\n%s", out.String())
			}
			g.awaitStatus(func(d *api.Document) bool { return d.SiteConfig.Revision == 0 }, "the rollback")
			await.True(t, func() bool {
				return strings.Contains(g.try("audit").stdout, "config.rollback")
			}, "its audit record")
		})
	}
}

// An ACL may be meant to stop the only device. It applies without a restart, and is not rolled back.
func TestRolloutKeepsARevocation(t *testing.T) {
	t.Parallel()
	g, _ := startFlowing(t, "mqtt")
	g.run("operator")
	g.run("config set mqtt.acl_file=deny").wantStdout("revision 1 is in effect").wantNoStdout("reconnect")
	g.awaitStatus(func(d *api.Document) bool { return d.MQTT.Rejected > 0 }, "denied messages")
	g.run("config unset mqtt.acl_file").wantNoStdout("reconnect")
	stored := g.awaitStatus(func(d *api.Document) bool { return !d.SiteConfig.RollingOut }, "the commit").Uplink.Records
	g.awaitStatus(func(d *api.Document) bool { return d.Uplink.Records > stored }, "records to be drained again")
	if starts := strings.Count(g.log.String(), "cistern starts"); starts != 1 {
		t.Errorf("the gateway has started %d times", starts)
	}

	g.run("user add press --generate")
	g.write("deny", "user Press\ntopic deny plant/#\n")
	g.run("config set mqtt.acl_file=deny").wantStdout(`Warning: deny:1: no user "Press" .* "press"`)
}

// An earlier version may have accepted an ACL that is now invalid. If that is in the site config, the gateway has to run, or
// it could not be corrected.
func TestInvalidACLInSiteConfigCanBeCorrected(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	g.write("cistern.toml", "[[mqtt.listener]]\naddress = '127.0.0.1:0'\n")
	g.write("acl", "topic a")
	g.run("operator")
	g.start()
	g.run("config set mqtt.acl_file=acl")
	g.stop()
	var state configdata.State
	stateFile := filepath.Join(g.dir, "cistern-data", "site-config.json")
	await.NoError(t, atomicfile.ReadJSON(stateFile, &state))
	state.Current.Files["acl"] = configdata.NewFile([]byte(`topic "a"`))
	await.NoError(t, atomicfile.WriteJSON(stateFile, &state))

	g.start()
	g.awaitOutput("status", `(?s)LISTENER_DOWN.*quotes`)
	g.write("acl", "topic b")
	g.run("config set mqtt.acl_file=acl")
	g.awaitStatus(func(d *api.Document) bool { return len(d.MQTT.Listeners) == 1 }, "the listener")
}

// A change that would keep one of the topics on site is rejected immediately, even though the others would still flow.
func TestRolloutChecksEachTopic(t *testing.T) {
	t.Parallel()
	g, _ := startFlowing(t, "mqtt")
	g.write("routes.toml", `[[stream]]
name = "local"
drain = false
[[mqtt.route]]
filter = "plant/temp"
stream = "local"
[[mqtt.route]]
filter = "#"
stream = "mqtt"`)
	g.run("operator")
	g.try("config apply routes.toml").wantExit(exitFailed).wantStderr(`"plant/temp" go upstream now`).wantStderr("nothing was changed")
	g.run("config apply routes.toml --force")
}

// A harmless change passes the health check. This one drains the audit log, with the records from before it.
func TestAuditLogIsDrained(t *testing.T) {
	t.Parallel()
	const topic = "cistern.audit.default"
	g, broker := startFlowing(t, "mqtt", topic)
	g.run("operator")
	g.run("user add press-7 --generate")
	g.run("config set stream.cistern.audit.drain=true").wantNoStdout("not checked")
	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumeTopics(topic))
	await.NoError(t, err)
	defer client.Close()
	ctx := await.Context(t)
	var actions []string
	for !slices.Contains(actions, "config.commit") {
		fetches := client.PollFetches(ctx)
		await.NoError(t, fetches.Err())
		for _, record := range fetches.Records() {
			var r audit.Record
			await.NoError(t, json.Unmarshal(record.Value, &r))
			actions = append(actions, r.Action)
		}
	}
	if want := []string{"users", "config.propose", "config.commit"}; !slices.Equal(slices.Compact(actions), want) {
		t.Errorf("got the actions %q upstream, want %q", actions, want)
	}
}
