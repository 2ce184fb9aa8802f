//go:build e2e

package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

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

func uplinkTo(address string) string {
	return "[uplink.kafka]\nbrokers = ['" + address + "']\ntopic = '{stream}'\n"
}

// The records of a gateway without an uplink are exported, and imported into another gateway. Each
// arrives upstream exactly once, even if the first gateway gets an uplink later.
func TestExportedRecordsArriveOnce(t *testing.T) {
	t.Parallel()
	for how, end := range map[string]func(*realGateway){"kill": (*realGateway).kill, "stop": (*realGateway).stop} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			const n, topics = 600, 11
			address := startUpstream(t)
			a, b := newGateway(t), newGateway(t)
			a.write("standalone.toml", listener+"[[stream]]\nname = 'mqtt'\npartitions = 4\n")
			a.write("linked.toml", listener+uplinkTo(address)+"[[stream]]\nname = 'mqtt'\npartitions = 4\n")
			b.write("linked.toml", listener+uplinkTo(address)+"[[stream]]\nname = 'mqtt'\npartitions = 3\n")
			a.start("--config", "standalone.toml")
			a.publishMany(0, n, topics)
			end(a)
			a.run("export --out carried --move").wantStdout("^exported 600 records of 4 partitions").wantStdout("will not drain them")
			carried := filepath.Join(a.dir, "carried")
			b.start("--config", "linked.toml")
			b.run("import", carried).wantStdout("^imported 600 records$")
			b.run("drain --until-empty").wantStdout("  backlog none$")
			checkDrained(t, address, n, n, topics)

			a.start("--config", "linked.toml")
			a.publishMany(n, topics, topics) // these are drained by the gateway itself
			a.run("drain --until-empty")
			a.run("drain").wantStdout(" skipped")
			b.kill()
			b.start("--config", "linked.toml")
			b.run("import", carried).wantStdout("^imported 0 records; 600 were imported before$")
			b.run("drain --until-empty")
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
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("values of %s (-want +got):\n%s", key, diff)
		}
	}
}

// The backlog of a running gateway is moved while its uplink is down. With its uplink back, the
// gateway drains only the records that it did not export.
func TestMoveFromRunningGateway(t *testing.T) {
	t.Parallel()
	const n, topics = 300, 7
	address := startUpstream(t)
	a, b := newGateway(t), newGateway(t)
	a.write("down.toml", listener+uplinkTo("127.0.0.1:1"))
	a.write("up.toml", listener+uplinkTo(address))
	b.write("up.toml", listener+uplinkTo(address))
	a.start("--config", "down.toml")
	a.publishMany(0, n, topics)
	a.run("export --out carried --move").wantStdout("^exported 300 records of 1 partition")
	a.run("status").wantNoStdout("DRAIN_PAUSED")
	a.publishMany(n, topics, topics)
	b.start("--config", "up.toml")
	b.run("import", filepath.Join(a.dir, "carried"))
	b.run("drain --until-empty")
	a.restart("--config", "up.toml")
	a.run("drain --until-empty")
	checkDrained(t, address, n, n+topics, topics)
}

// A move was interrupted after the export, and the gateway drained the exported records. The
// same command completes the move, and an import then skips these records.
func TestImportSkipsRecordsDrainedDuringMove(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"stopped", "live"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			const n, topics = 300, 7
			address := startUpstream(t)
			a, b := newGateway(t), newGateway(t)
			a.write("standalone.toml", listener+"[[stream]]\nname = 'mqtt'\npartitions = 2\n")
			a.write("up.toml", listener+uplinkTo(address)+"[[stream]]\nname = 'mqtt'\npartitions = 2\n")
			b.write("up.toml", listener+uplinkTo(address))
			a.start("--config", "standalone.toml")
			a.publishMany(0, n, topics)
			a.stop()
			a.run("export --out carried")
			name := filepath.Join(a.dir, "carried", "manifest.json")
			m, err := os.ReadFile(name)
			await.NoError(t, err)
			// Mark the export as an interrupted move.
			a.write("carried/manifest.json", strings.Replace(string(m), `"partitions"`, `"move": "pending", "partitions"`, 1))
			a.start("--config", "up.toml")
			a.run("drain --until-empty")
			if how == "stopped" {
				a.stop()
			}
			a.run("export --move --out carried").wantStdout("^note: .* sent .* meanwhile").wantNoStdout("got no response")
			if how == "live" {
				a.run("status").wantNoStdout("DRAIN_PAUSED")
			}
			b.start("--config", "up.toml")
			b.run("import", filepath.Join(a.dir, "carried")).wantStdout("^imported 0 records")
			b.run("drain --until-empty")
			checkDrained(t, address, n, n, topics)
		})
	}
}
