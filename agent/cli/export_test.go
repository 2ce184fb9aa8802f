package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// startUpstream starts a Kafka cluster in this process. It has the Kafka topic mqtt.
func startUpstream(t *testing.T) (address string) {
	t.Helper()
	c, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(3, "mqtt"))
	await.NoError(t, err)
	t.Cleanup(c.Close)
	return c.ListenAddrs()[0]
}

// readUpstream reads all records of the Kafka topic mqtt, uncommitted ones too, and returns the
// values of each key in order.
func readUpstream(t *testing.T, address string) (byKey map[string][]string, records int) {
	t.Helper()
	return readTopic(t, address, "mqtt")
}

// readTopic is like readUpstream for any topic.
func readTopic(t *testing.T, address, topic string) (byKey map[string][]string, records int) {
	t.Helper()
	ctx := await.Context(t)
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchMaxWait(10*time.Millisecond))
	await.NoError(t, err)
	defer client.Close()
	ends, err := kadm.NewClient(client).ListEndOffsets(ctx, topic)
	await.NoError(t, err)
	total := 0
	ends.Each(func(o kadm.ListedOffset) { total += int(o.Offset) })
	byKey = map[string][]string{}
	for records < total {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatalf("%d of %d records: %v", records, total, err)
		}
		fetches.EachRecord(func(r *kgo.Record) {
			byKey[string(r.Key)] = append(byKey[string(r.Key)], string(r.Value))
			records++
		})
	}
	return byKey, records
}

// publishMany publishes the values first to first+n-1 on several topics, and waits until all are
// acknowledged.
func (s *script) publishMany(first, n, topics int) {
	s.Helper()
	client, err := s.device()
	await.NoError(s, err)
	defer client.Disconnect(0)
	var tokens []mqtt.Token
	for i := first; i < first+n; i++ {
		tokens = append(tokens, client.Publish(fmt.Sprintf("plant/%d", i%topics), 1, false, fmt.Sprint(i)))
	}
	for _, token := range tokens {
		if err := awaitResponse(token); err != nil {
			s.Fatal("publish: ", err)
		}
	}
}

func (s *script) write(name, text string) {
	s.Helper()
	await.NoError(s, os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600))
}

const listener = "[[mqtt.listener]]\naddress = '127.0.0.1:0'\n"

func uplinkTo(address string) string {
	return "[uplink.kafka]\nbrokers = ['" + address + "']\ntopic = '{stream}'\n"
}

// The records of a gateway without an uplink are exported, and imported into another gateway. Each
// arrives upstream exactly once, even if the first gateway gets an uplink later.
func TestExportedRecordsArriveOnce(t *testing.T) {
	for _, how := range []string{"kill", "stop"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			const n, topics = 600, 11
			address := startUpstream(t)
			a, b := newScript(t), newScript(t)
			a.write("standalone.toml", listener+"[[stream]]\nname = 'mqtt'\npartitions = 4\n")
			a.write("linked.toml", listener+uplinkTo(address)+"[[stream]]\nname = 'mqtt'\npartitions = 4\n")
			b.write("linked.toml", listener+uplinkTo(address)+"[[stream]]\nname = 'mqtt'\npartitions = 3\n")
			a.run("a", "start --config standalone.toml\n")
			a.publishMany(0, n, topics)
			a.run("a", how+"\ncistern export --out carried --move\nstdout '^exported "+fmt.Sprint(n)+" records of 4 partitions'\nstdout 'will not drain them'\n")
			b.run("b", fmt.Sprintf("start --config linked.toml\ncistern import %s/carried\nstdout '^imported %d records$'\n"+
				"cistern drain --until-empty\nstdout '  backlog none$'\n", a.dir, n))
			checkDrained(t, address, n, n, topics)

			a.run("a again", "start --config linked.toml\n")
			a.publishMany(n, topics, topics) // these are drained by the gateway itself
			a.run("a again", "cistern drain --until-empty\ncistern drain\nstdout ' skipped'\n")
			b.run("b again", fmt.Sprintf("kill\nstart --config linked.toml\ncistern import %s/carried\nstdout '^imported 0 records; %d were imported before$'\ncistern drain --until-empty\n", a.dir, n))
			checkDrained(t, address, n, n+topics, topics)
		})
	}
}

// checkDrained checks that the upstream has each value from 0 to n-1 once. The values below carried
// were exported, the others drained. Within a topic each of the two groups has to be in order, but
// not one group after the other.
func checkDrained(t *testing.T, address string, carried, n, topics int) {
	t.Helper()
	byKey, records := readUpstream(t, address)
	if records != n {
		t.Errorf("%d records upstream, want %d", records, n)
	}
	for i := range topics {
		var want, got []string
		for v := i; v < n; v += topics {
			want = append(want, fmt.Sprint(v))
		}
		key := fmt.Sprintf("plant/%d", i)
		for _, drained := range []bool{false, true} { // first the exported values, then the drained ones
			for _, value := range byKey[key] {
				if v, err := strconv.Atoi(value); err != nil || drained == (v >= carried) {
					got = append(got, value)
				}
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", key, byKey[key], want)
		}
	}
}

// The backlog of a running gateway is moved while its uplink is down. With its uplink back, the
// gateway drains only the records that it did not export.
func TestMoveFromRunningGateway(t *testing.T) {
	const n, topics = 300, 7
	address := startUpstream(t)
	a, b := newScript(t), newScript(t)
	a.write("down.toml", listener+uplinkTo("127.0.0.1:1"))
	a.write("up.toml", listener+uplinkTo(address))
	b.write("up.toml", listener+uplinkTo(address))
	a.run("a", "start --config down.toml\n")
	a.publishMany(0, n, topics)
	a.run("a", "cistern export --out carried --move\nstdout '^exported 300 records of 1 partition'\ncistern status\n! stdout DRAIN_PAUSED\n")
	a.publishMany(n, topics, topics)
	b.run("b", fmt.Sprintf("start --config up.toml\ncistern import %s/carried\ncistern drain --until-empty\n", a.dir))
	a.run("a", "stop\nstart --config up.toml\ncistern drain --until-empty\n")
	checkDrained(t, address, n, n+topics, topics)
}

// A move was interrupted after the export, and the gateway drained the exported records. The
// same command completes the move, and an import then skips these records.
func TestImportSkipsRecordsDrainedDuringMove(t *testing.T) {
	for _, how := range []string{"stopped", "live"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			const n, topics = 300, 7
			address := startUpstream(t)
			a, b := newScript(t), newScript(t)
			a.write("standalone.toml", listener+"[[stream]]\nname = 'mqtt'\npartitions = 2\n")
			a.write("up.toml", listener+uplinkTo(address)+"[[stream]]\nname = 'mqtt'\npartitions = 2\n")
			b.write("up.toml", listener+uplinkTo(address))
			a.run("a", "start --config standalone.toml\n")
			a.publishMany(0, n, topics)
			a.run("a", "stop\ncistern export --out carried\n")
			name := filepath.Join(a.dir, "carried", "manifest.json")
			m, err := os.ReadFile(name)
			await.NoError(t, err)
			// Mark the export as an interrupted move.
			a.write("carried/manifest.json", strings.Replace(string(m), `"partitions"`, `"move": "pending", "partitions"`, 1))
			a.run("a", "start --config up.toml\ncistern drain --until-empty\n")
			if how == "live" {
				a.run("a", "cistern export --move --out carried\nstdout '^note: .* sent .* meanwhile'\n! stdout 'got no response'\ncistern status\n! stdout DRAIN_PAUSED\n")
			} else {
				a.run("a", "stop\ncistern export --move --out carried\nstdout '^note: .* sent .* meanwhile'\n! stdout 'got no response'\n")
			}
			b.run("b", fmt.Sprintf("start --config up.toml\ncistern import %s/carried\nstdout '^imported 0 records'\ncistern drain --until-empty\n", a.dir))
			checkDrained(t, address, n, n, topics)
		})
	}
}

// A move names each partition that it has left out, unless this gateway knows that it has no backlog.
func TestOtherDrainers(t *testing.T) {
	partition := func(n int32, drainer string, backlog int64, isr ...string) api.Partition {
		return api.Partition{Partition: n, Backlog: api.Backlog{Records: backlog}, Replication: api.Replication{Drainer: drainer, ISR: isr}}
	}
	d := &api.Document{Gateway: api.Gateway{Name: "a"}, Streams: []api.Stream{
		{Name: "mqtt", Partitions: []api.Partition{partition(0, "a", 5, "a"), partition(1, "b", 0, "a", "b"), partition(2, "c", 0, "c")}},
		{Name: metadata.AdoptedName(0, 1, "mqtt"), Origin: "mqtt", Partitions: []api.Partition{partition(0, "b", 5, "a", "b")}},
		{Name: "alarms", Partitions: []api.Partition{partition(0, "b", 5, "a", "b")}},
	}}
	want := []string{"mqtt/2 is drained by c", "mqtt/0 (orphaned) is drained by b"}
	if got := otherDrainers(d, "mqtt"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
