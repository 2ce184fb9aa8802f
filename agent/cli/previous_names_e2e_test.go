//go:build e2e

package cli

import (
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/gossip/base/await"
)

// The data directories in testdata/data_dirs/previous-names were written by the last build before internal streams,
// headers and options were renamed, which was then killed. They cannot be regenerated. Each contains:
//
//   - the values 0 to 19 in an orphaned stream and 20 to 59 in the stream mqtt, all undrained (see publishMany)
//   - the dead letters "one" and "two" from each of the streams alarms and events, with a retry of alarms in progress
//   - a rejected message
//   - previousCommands, and the offline session "valve", which is subscribed to valve/set
//   - a committed site config that sets options that have since been renamed

// previousConfig returns the local config of those gateways. site is the [site] section, if any.
func previousConfig(site string) string {
	return "[gateway]\nname = 'gateway-1'\nsite = 'plant'\n" + site + listener + "anonymous = true\n" +
		"[status]\nhttp = ''\n[internal]\nsegment_bytes = '2MiB'\n" +
		"[[stream]]\nname = 'mqtt'\npartitions = 3\n" +
		"[[stream]]\nname = 'alarms'\npartitions = 1\n[[mqtt.route]]\nfilter = 'alarms/#'\nstream = 'alarms'\n" +
		"[[stream]]\nname = 'events'\npartitions = 1\n[[mqtt.route]]\nfilter = 'events/#'\nstream = 'events'\n"
}

const previousDownlink = "[downlink]\ntopic = 'commands.{site}'\nallow = ['+/set']\n"

// previousCommands returns the commands that those gateways have read from the upstream.
func previousCommands() []*kgo.Record {
	sent := time.Date(2026, 12, 30, 0, 0, 0, 0, time.UTC)
	const century = "3153600000" // seconds
	return []*kgo.Record{
		{Key: []byte("valve/set"), Value: []byte("open"), Timestamp: sent, Headers: []kgo.RecordHeader{{Key: "mqtt.expiry", Value: []byte(century)}}},
		{Key: []byte("lamp/set"), Value: []byte("on"), Timestamp: sent, Headers: []kgo.RecordHeader{{Key: "mqtt.retain", Value: []byte("1")}}},
	}
}

func produceCommands(t *testing.T, address string, commands ...*kgo.Record) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.DefaultProduceTopic("commands.plant"))
	await.NoError(t, err)
	defer client.Close()
	await.NoError(t, client.ProduceSync(await.Context(t), commands...).FirstErr())
}

// openPrevious unpacks one of those directories, and starts an upstream that holds only previousCommands.
func openPrevious(t *testing.T, kind string) (g *realGateway, upstream string) {
	t.Helper()
	c, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(3, "mqtt"),
		kfake.SeedTopics(1, "alarms", "events", "commands.plant", "cistern-receipts"))
	await.NoError(t, err)
	t.Cleanup(c.Close)
	g, upstream = newGateway(t), c.ListenAddrs()[0]
	produceCommands(t, upstream, previousCommands()...)
	unpackDir(t, filepath.Join("testdata", "data_dirs", "previous-names", kind+".tar.gz"), g.dir)
	return g, upstream
}

// Everything that was stored under the previous names is still there, and is delivered exactly once.
func TestDirsWithPreviousNames(t *testing.T) {
	t.Parallel()
	for kind, site := range map[string]string{"standalone": "", "site": dirKinds["site"]} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			g, upstream := openPrevious(t, kind)
			g.write("cistern.toml", previousConfig(site)+uplinkTo(upstream)+previousDownlink)
			g.run("check")
			g.start()
			await.NoError(t, g.publish("$denied", "new"))
			g.run("tail --stream cistern.rejected --from beginning --follow=false").wantStdout(`(?s)\$denied  \w+: .*  old\n.*\$denied  \w+: .*  new$`)
			g.run("status").wantStdout(" 2 messages kept")
			g.run("tail events/# --stream cistern.dlq --from beginning --follow=false").
				wantStdout(`(?s)events/0: MESSAGE_TOO_LARGE: .*  one\n.*events/0: MESSAGE_TOO_LARGE: .*  two$`)
			g.run("drain retry events")
			g.run("config show").wantStdout(`max_connections = 77\b`).wantStdout("max_keep_alive = .7m").
				wantStdout("max_commit_latency = .70ms").wantStdout("when_full = .reject.")

			// If the old commands were stored or delivered again, they would arrive before the new one.
			payloads := make(chan string, 10)
			valve := g.session("valve", func(_ mqtt.Client, m mqtt.Message) { payloads <- string(m.Payload()) })
			defer valve.Disconnect(0)
			produceCommands(t, upstream, &kgo.Record{Key: []byte("valve/set"), Value: []byte("close")})
			for _, want := range []string{"open", "close"} {
				if got := await.Value(t, payloads, "the command %q", want); got != want {
					t.Errorf("got the command %q, want %q", got, want)
				}
			}
			if got := g.receive("panel", "lamp/set"); got != "on" {
				t.Errorf("got the retained command %q, want on", got)
			}
			stored := g.run("tail --stream cistern-orders --from beginning --follow=false").stdout
			if got := strings.Count(stored, "/set"); got != 3 {
				t.Errorf("got %d stored commands, want 3:\n%s", got, stored)
			}

			await.True(t, func() bool {
				_, records := readUpstream(t, upstream)
				_, alarms := readTopic(t, upstream, "alarms")
				_, events := readTopic(t, upstream, "events")
				return records >= dirRecords && alarms >= 2 && events >= 2
			}, "all records upstream")
			g.restart()
			g.awaitBacklog(0)
			await.True(t, func() bool {
				return g.run("tail --stream cistern.dlq --from beginning --follow=false").stdout == ""
			}, "an empty dead-letter queue")
			checkDrained(t, upstream, 0, dirRecords, dirTopics)
			for _, topic := range []string{"alarms", "events"} {
				got, _ := readTopic(t, upstream, topic)
				if want := map[string][]string{topic + "/a": {"one", "two"}}; !reflect.DeepEqual(got, want) {
					t.Errorf("got the retried dead letters %q, want %q", got, want)
				}
			}
		})
	}
}

// When a gateway leaves its site, it has orphaned streams with both prefixes. They are drained oldest first, and the
// previous stream of rejected messages is not orphaned.
func TestOrphansWithBothPrefixes(t *testing.T) {
	t.Parallel()
	g, upstream := openPrevious(t, "site")
	g.write("cistern.toml", previousConfig(dirKinds["site"]))
	g.run("site remove --yes")
	g.write("cistern.toml", previousConfig(""))
	g.start()
	g.run("partitions --wide").wantStdout(`^cistern\.foreign\.\w+\.mqtt/0`).wantStdout(`^cistern\.orphan\.\w+\.mqtt/0`).wantNoStdout(`\.cistern\.refused`)
	g.run("tail --stream cistern.rejected --from beginning --follow=false").wantStdout("  old$")
	const more = 20
	g.publishMany(dirRecords, more, dirTopics)
	g.write("cistern.toml", previousConfig("")+uplinkTo(upstream))
	g.restart()
	await.True(t, func() bool { _, n := readUpstream(t, upstream); return n >= dirRecords+more }, "all records upstream")
	g.awaitBacklog(0)
	checkDrained(t, upstream, 0, dirRecords+more, dirTopics)
}
