//go:build e2e && verify

package kafka

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// startVerifiedSite starts n gateways, whose upstream topic has one partition and the given config.
func startVerifiedSite(t *testing.T, n int, config map[string]*string) *offlineSite {
	s := startOfflineSite(t, sharedBroker(t), n)
	_, err := admin(t, s.broker).CreateTopic(await.Context(t), 1, 1, config, s.name)
	must(t, err)
	return s
}

// store appends n records to a partition of the site. Each has its own value, of the given size.
func (s *offlineSite) store(partition int32, key string, n, size int) {
	client, err := kgo.NewClient(kgo.SeedBrokers(s.Gateways[0].Kafka), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	must(s.t, err)
	defer client.Close()
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = &kgo.Record{Topic: "mqtt", Partition: partition, Key: []byte(key), Value: make([]byte, size)}
		rand.Read(records[i].Value)
	}
	must(s.t, client.ProduceSync(await.Context(s.t), records...).FirstErr())
}

// run runs a command line, which starts with "cistern", on the first gateway.
func (s *offlineSite) run(command string) {
	s.t.Helper()
	_, err := s.Gateways[0].Run(strings.Fields(command)[1:]...)
	must(s.t, err)
	s.awaitReady()
}

// mirror writes records to a new topic, and the site's reports to another one, as if the site had drained to the
// first. It returns the flag that selects those reports. The site would repair a fault in its real topic.
func (s *offlineSite) mirror(records []*kgo.Record) (flag string) {
	data, reports := newTopic(s.t, s.broker, "mirror"), newTopic(s.t, s.broker, "reports")
	var copies []*kgo.Record
	for _, r := range records {
		copies = append(copies, &kgo.Record{Topic: data, Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp})
	}
	for _, r := range readRecords(s.t, s.broker, metadata.StatusStream) {
		value := bytes.ReplaceAll(r.Value, []byte(`"topic":"`+s.name), []byte(`"topic":"`+data))
		copies = append(copies, &kgo.Record{Topic: reports, Key: r.Key, Value: value, Timestamp: r.Timestamp})
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(s.broker.Addr()), kgo.MetadataMinAge(20*time.Millisecond))
	must(s.t, err)
	defer client.Close()
	must(s.t, client.ProduceSync(await.Context(s.t), copies...).FirstErr())
	return "--topic=" + reports
}

func idOf(r *kgo.Record) string {
	for _, h := range r.Headers {
		if h.Key == "cistern.id" {
			return string(h.Value)
		}
	}
	return ""
}

func valuesByID(records []*kgo.Record) map[string]string {
	all := map[string]string{}
	for _, r := range records {
		all[idOf(r)] = string(r.Value)
	}
	return all
}

func TestVerifyFindsPlantedFaults(t *testing.T) {
	t.Parallel()
	s := startVerifiedSite(t, 1, nil)
	for partition := range int32(2) {
		s.store(partition, "a", 50, 20)
		s.reconnect()
	}
	s.wantVerified("complete: 100 records")
	r := readRecords(t, s.broker, s.name)
	for want, records := range map[string][]*kgo.Record{
		"complete: 100 records":                               r,
		"faulty: 95 records; 5 missing in mqtt/0 10-14":       slices.Concat(r[:10], r[15:]),
		"faulty: 99 records; 1 missing in mqtt/0 0-0":         r[1:],
		"faulty: 97 records; 3 missing in mqtt/1 47-49":       r[:97],
		"faulty: 50 records; 50 missing in mqtt/1 0-49":       r[:50],
		"faulty: 100 records; 2 duplicated in mqtt/0 7-8":     slices.Concat(r, r[7:9]),
		"faulty: 100 records; 1 out of order in mqtt/0 20-20": slices.Concat(r[:20], r[21:22], r[20:21], r[22:]),

		"faulty: 99 records; 1 missing in mqtt/0 5-5; 1 duplicated in mqtt/0 4-4": slices.Concat(r[:5], r[4:5], r[6:]),
	} {
		s.wantResult(want, s.mirror(records))
	}

	withGap := slices.Concat(r[:10], r[15:])
	_, err := s.Gateways[0].Run("verify", "--site", s.name, s.mirror(withGap))
	command := regexp.MustCompile(`cistern drain replay .*`).FindString(fmt.Sprint(err)) // the error includes the output
	if command == "" {
		t.Fatalf("got %v, want a replay command", err)
	}
	s.run(command)
	s.wantVerified("complete: 100 records")
	replayed := readRecords(t, s.broker, s.name)[len(r):]
	if got, want := valuesByID(replayed), valuesByID(r[10:15]); len(replayed) != 5 || !maps.Equal(got, want) {
		t.Errorf("got %d replayed records %q, want %q", len(replayed), got, want)
	}
	s.wantResult("complete: 100 records", s.mirror(slices.Concat(withGap, replayed)))
}

func TestVerifyPastRetention(t *testing.T) {
	t.Parallel()
	s := startVerifiedSite(t, 1, nil)
	s.store(0, "a", 10, 20)
	s.reconnect()
	deleteRecords(t, s.broker, s.name)
	s.wantVerified("unknown: 0 records; 10 unknown in mqtt/0 0-9")
	s.store(0, "a", 5, 20)
	s.wantVerified("unknown: 5 records; 10 unknown in mqtt/0 0-9")
	since := "--since=" + time.Now().Format(time.RFC3339Nano)
	s.store(0, "a", 3, 20)
	s.wantVerified("complete: 3 records", since)
}

func TestVerifyCompactedTopic(t *testing.T) {
	t.Parallel()
	s := startVerifiedSite(t, 1, map[string]*string{"cleanup.policy": kadm.StringPtr("compact"), "segment.ms": kadm.StringPtr("1")})
	s.store(0, "a", 10, 20)
	s.wantVerified("unknown: 10 records; unknown")
	s.store(0, "b", 1, 20) // closes the segment
	s.reconnect()
	await.True(t, func() bool { return len(readRecords(t, s.broker, s.name)) == 2 }, "compaction")
	s.wantVerified("unknown: 2 records; unknown; 9 unknown in mqtt/0 0-8")
}

func TestVerifySkippedRecords(t *testing.T) {
	t.Parallel()
	s := startVerifiedSite(t, 1, nil)
	s.store(0, "a", 10, 20)
	for _, key := range []string{"a", "junk", "a", "junk"} {
		s.store(1, key, 2, 20)
	}
	s.run("cistern drain skip mqtt/0 --to 4 --yes")
	s.run("cistern drain skip --topic junk --yes")
	s.wantVerified("complete: 10 records; 4 discarded in mqtt/0 0-3; 4 discarded in mqtt/1 2-7")

	// The skipped records don't hide a lost one between them.
	r := readRecords(t, s.broker, s.name)
	r = slices.DeleteFunc(r, func(r *kgo.Record) bool { return regexp.MustCompile(`^mqtt/1/.*/4$`).MatchString(idOf(r)) })
	s.wantResult("faulty: 9 records; 1 missing in mqtt/1 2-7; 4 discarded in mqtt/0 0-3; 4 discarded in mqtt/1 2-7", s.mirror(r))
}

func TestVerifyDeadLetters(t *testing.T) {
	t.Parallel()
	const limit = "max.message.bytes"
	s := startVerifiedSite(t, 1, map[string]*string{limit: kadm.StringPtr("10000")})
	for _, size := range []int{20, 20_000, 20} {
		s.store(0, "a", 2, size)
	}
	s.wantVerified("unknown: 4 records; 2 unknown in mqtt/0 2-3; unknown") // the last is the site's own doubt
	_, err := admin(t, s.broker).AlterTopicConfigs(await.Context(t), []kadm.AlterConfig{{Name: limit, Value: kadm.StringPtr("50000")}}, s.name)
	must(t, err)
	s.run("cistern drain retry")
	must(t, s.Gateways[0].AwaitStatus(await.Context(t), func(d *api.Document) bool { return d.DLQ == nil }))
	s.wantVerified("complete: 6 records")

	s.store(0, "a", 1, 100_000)
	s.reconnect()
	s.run("cistern drain skip cistern.dlq --to end --yes")
	s.wantVerified("complete: 6 records; 1 discarded in mqtt/0 6-6")
}

// The original, its restored image and a clone each store other records at the same offsets.
func TestVerifyCopiedDisks(t *testing.T) {
	t.Parallel()
	s := startVerifiedSite(t, 1, nil)
	g, dir := s.Gateways[0], t.TempDir()
	image := filepath.Join(dir, "data")
	copyDisk := func(from, to string) {
		must(t, g.Terminate())
		must(t, os.RemoveAll(to))
		must(t, exec.CommandContext(t.Context(), "cp", "-a", from, to).Run())
		must(t, g.Start(await.Context(t)))
		s.awaitReady()
	}
	s.store(0, "shared", 10, 20)
	copyDisk(g.Data, image)
	s.store(0, "original", 10, 20)
	s.wantVerified("complete: 20 records")
	copyDisk(image, g.Data)
	s.store(0, "restored", 5, 20)
	s.wantVerified("complete: 25 records")

	kafka := freeAddress(t)
	clone, err := rig.NewGatewayAt(programs.Cistern, "clone", freeAddress(t), dir, image, s.Uplink.Address(), fmt.Sprintf(offlineTOML, kafka))
	must(t, err)
	s.Gateways = []*rig.Gateway{clone, g}
	s.start(clone, kafka)
	must(t, clone.AwaitStatus(await.Context(t), func(d *api.Document) bool { return len(d.MQTT.Listeners) > 0 }))
	s.store(0, "clone", 15, 20)
	s.wantVerified("complete: 40 records")
	if r := readRecords(t, s.broker, s.name); len(r) != 40 || len(valuesByID(r)) != 40 {
		t.Errorf("got %d records with %d IDs, want 40 of both", len(r), len(valuesByID(r)))
	}
}

// While new records overtake a backlog, a gateway fails and is replaced. There is no alarm at any time.
func TestVerifyLiveFirstWithFailover(t *testing.T) {
	t.Parallel()
	s := startVerifiedSite(t, 3, nil)
	s.run("cistern config set uplink.order=live_first uplink.bytes_per_second=8KiB --yes")
	for range 30 {
		s.produce(time.Hour)
	}
	s.Uplink.Restore(s.broker.Addr())
	await.True(t, func() bool {
		n, _ := fakekafka.NewReader(s.broker.Addr()).Count(t.Context(), s.name) // 0 after an error
		_, err := programs.Verify(t.Context(), "--brokers", s.broker.Addr(), "--site", s.name)
		return n > 0 && err == nil
	}, "the first records and reports")
	const noFindings = `(complete|unknown): \d+ records`
	s.produce(0)
	s.wantResult(noFindings)
	leader, err := s.Leader(await.Context(t))
	must(t, err)
	must(t, s.Erase(leader))
	s.wantResult(noFindings)
	must(t, leader.Start(await.Context(t)))
	s.awaitReady()
	s.produce(0)
	await.True(t, func() bool {
		s.wantResult(noFindings)
		v, err := s.View(t.Context())
		return t.Failed() || (err == nil && v.Drained())
	}, "the backlog to drain")
	s.wantVerified(fmt.Sprintf("complete: %d records", s.ledger.Tally().Acked))
	if r := s.compare(); r.Reordered == 0 || r.Lost+r.Duplicated > 0 {
		t.Errorf("got %d overtaken, %d lost and %d duplicated records, want only overtaken ones", r.Reordered, r.Lost, r.Duplicated)
	}
}

// After a reinstallation of Kafka, the site is complete again only once the command in its status has been run.
func TestReinstalledCluster(t *testing.T) {
	t.Parallel()
	s := startOfflineSite(t, startBroker(t, nil), 3)
	s.produce(0)
	s.wantVerified("complete: 400 records")
	s.broker.Kill()
	s.broker = startBroker(t, nil)
	s.store(0, "new", 10, 10)
	s.reconnect()

	var command []string
	must(t, s.Gateways[1].AwaitStatus(await.Context(t), func(d *api.Document) bool {
		command = regexp.MustCompile("lacks up to 400 records.*`(cistern drain replay.*?)`").FindStringSubmatch(fmt.Sprint(d.Health))
		return command != nil
	}))
	awaitFleet := func(want string) {
		await.True(t, func() bool {
			out, _ := s.Gateways[0].Run("fleet", "--json")
			return strings.Contains(out, want)
		}, "%s in the fleet view", want)
	}
	awaitFleet("earlier records went to a previous Kafka cluster")
	s.run(command[1])
	awaitFleet(`"complete_up_to"`)
	s.wantVerified("complete: 410 records")
}
