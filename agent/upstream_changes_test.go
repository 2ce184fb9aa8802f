//go:build e2e

package agent

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/agent/health/digest"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/preflight"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// managedKafka is a cluster with a fixed address, and what its administrator does to it.
type managedKafka struct {
	*kadm.Client
	t       *testing.T
	port    int
	cluster *kfake.Cluster
}

func newManagedKafka(t *testing.T, id string, options ...kfake.Opt) *managedKafka {
	k := &managedKafka{t: t, port: porttest.Number(t)}
	k.install(id, options...)
	return k
}

// install replaces the cluster with an empty one.
func (k *managedKafka) install(id string, options ...kfake.Opt) {
	if k.cluster != nil {
		k.cluster.Close()
	}
	cluster, err := kfake.NewCluster(append([]kfake.Opt{kfake.Ports(k.port), kfake.ClusterID(id), kfake.DefaultNumPartitions(1)}, options...)...)
	await.NoError(k.t, err)
	k.t.Cleanup(cluster.Close)
	k.cluster = cluster
	k.Client = kadm.NewClient(newClient(k.t, k.address()))
}

func (k *managedKafka) address() string { return fmt.Sprint("127.0.0.1:", k.port) }
func (k *managedKafka) uplink() string {
	return fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']\n", k.address())
}

func (k *managedKafka) create(topic string, partitions int32) {
	_, err := k.CreateTopic(k.t.Context(), partitions, 1, nil, topic)
	await.NoError(k.t, err)
}

func (k *managedKafka) delete(topic string) {
	_, err := k.DeleteTopic(k.t.Context(), topic)
	await.NoError(k.t, err)
}

// ends returns the end offset of each partition of a topic, or nil if there is no such topic.
func (k *managedKafka) ends(topic string) (all []int64) {
	ends, _ := kadm.NewClient(newClient(k.t, k.address())).ListEndOffsets(k.t.Context(), topic) // without cached metadata
	for _, end := range ends.Offsets().Sorted() {
		if end.Partition >= 0 {
			all = append(all, end.At)
		}
	}
	return all
}

func (k *managedKafka) awaitRecords(topic string, want int64) {
	k.t.Helper()
	await.True(k.t, func() bool {
		sum := int64(0)
		for _, end := range k.ends(topic) {
			sum += end
		}
		return sum == want
	}, "%d records in %s", want, topic)
}

// fill appends a record with this value to each partition of a stream.
func (a *Agent) fill(t *testing.T, stream, value string) {
	t.Helper()
	for n := range a.stream(stream).Partitions {
		a.append(t, metadata.PartitionID{Stream: stream, Partition: n}, batch.Record{Value: []byte(value), Timestamp: time.Now().UnixMilli()})
	}
}

// details returns those of the active warnings with this code.
func (a *Agent) details(code api.Code) (text string) {
	for _, w := range a.Status().Health {
		if w.Code == code {
			text += w.Detail
		}
	}
	return text
}

// checkTopics returns what `cistern check` says about the topics, except for the findings that are OK.
func (g *editedGateway) checkTopics(toml string) (text string) {
	report, err := check.Upstream(g.t.Context(), g.parse(toml))
	await.NoError(g.t, err)
	for _, f := range report.Findings {
		isAboutRetention := strings.Contains(f.Text, "retention.ms")
		if f.Result != preflight.OK && strings.HasPrefix(f.Subject, "topic") && !isAboutRetention {
			text += fmt.Sprintf("%s: %s: %s\n", f.Result, f.Text, f.Fix)
		}
	}
	return text
}

// routedStream returns the config of a stream that gets all messages, and sends them to the topic mqtt.
func routedStream(name string, partitions int) string {
	return fmt.Sprintf("[[stream]]\nname = '%s'\ntopic = 'mqtt'\npartitions = %d\n[[mqtt.route]]\nfilter = '#'\nstream = '%[1]s'\n", name, partitions)
}

func wantText(t *testing.T, what, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) || (want == "" && got != "") {
		t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

func TestMisplacedKeysAreReported(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		stream, topic, enlarged int
		want                    string
	}{
		{1, 1, 1, ""},
		{6, 6, 6, ""},
		{6, 3, 3, ""}, // the same hash modulo 6, and then modulo 3
		{1, 12, 12, "writes to 1 of 12 partitions"},
		{4, 4, 12, "writes to 4 of 12 partitions"},
		{6, 1, 6, "writes to 1 of 6 partitions"},
		{3, 3, 6, "writes to 3 of 6 partitions"},
	} {
		t.Run(fmt.Sprint(test.stream, test.topic, test.enlarged), func(t *testing.T) {
			t.Parallel()
			k := newManagedKafka(t, "a")
			k.create("mqtt", int32(test.topic))
			toml := k.uplink() + routedStream("s", test.stream)
			g := newEditedGateway(t, toml)
			g.fill(t, "s", "1")
			k.awaitRecords("mqtt", int64(test.stream))
			if test.enlarged > test.topic {
				_, err := k.UpdatePartitions(t.Context(), test.enlarged, "mqtt")
				await.NoError(t, err)
				g.restart(toml)
				g.fill(t, "s", "2")
				k.awaitRecords("mqtt", 2*int64(test.stream))
			}
			wantText(t, "status", strings.Join(g.Status().Uplink.Misplaced, ""), test.want)
			wantText(t, "check", g.checkTopics(toml), test.want)
			await.True(t, func() bool { return strings.Contains(g.details(api.UpstreamAdvice), test.want) }, "the note")
		})
	}
}

// An edited config file gets past `config set`, but not past the drain.
func TestMisplacingStreamWaits(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ stream, topic int }{{4, 12}, {5, 3}} {
		t.Run(fmt.Sprint(test), func(t *testing.T) {
			t.Parallel()
			k := newManagedKafka(t, "a")
			k.create("mqtt", int32(test.topic))
			toml := k.uplink() + routedStream("s", test.stream)
			g := newEditedGateway(t, toml)
			g.fill(t, "s", "1")
			want := fmt.Sprintf(`stream "s" has %d partitions, but topic "mqtt" has %d`, test.stream, test.topic)
			await.True(t, func() bool { return strings.Contains(g.details(api.DrainStopped), want) }, "the drain to stop")
			wantText(t, "check", g.checkTopics(toml), "FAILED: "+want)
			wantText(t, "note", strings.Join(g.Status().Uplink.Misplaced, ""), "")
			k.awaitRecords("mqtt", 0)

			toml = strings.Replace(toml, "topic = 'mqtt'", "topic = 'new'", 1)
			next := g.parse(toml)
			await.NoError(t, g.upstream.CheckNewTopics(t.Context(), &next))
			g.restart(toml)
			k.awaitRecords("new", int64(test.stream))
			if got, want := k.ends("new"), slices.Repeat([]int64{1}, test.stream); !slices.Equal(got, want) {
				t.Errorf("got end offsets %d, want %d", got, want)
			}
		})
	}
}

// Nobody is told to enlarge a topic for one stream at the cost of another.
func TestStreamsShareCreatedTopic(t *testing.T) {
	t.Parallel()
	k := newManagedKafka(t, "a", kfake.DefaultNumPartitions(12))
	toml := k.uplink() + strings.Replace(routedStream("four", 4), "'#'", "'four/#'", 1) + routedStream("six", 6)
	g := newEditedGateway(t, toml)
	g.fill(t, "six", "1")
	k.awaitRecords("mqtt", 6)
	wantText(t, "check", g.checkTopics(toml), "")
	g.fill(t, "four", "1")
	k.awaitRecords("mqtt", 10)
	if got, want := k.ends("mqtt"), []int64{5, 5}; !slices.Equal(got, want) {
		t.Errorf("got end offsets %d, want %d", got, want)
	}
}

func TestMisplacedKeysOfKafkaClients(t *testing.T) {
	t.Parallel()
	k := newManagedKafka(t, "a")
	k.create("events", 12)
	g := newEditedGateway(t, k.uplink()+"[kafka]\nlisten = '127.0.0.1:0'")
	await.NoError(t, g.servers.CreateStream(t.Context(), metadata.DefaultStreamConfig("events"), "", netip.Addr{}))
	g.fill(t, "events", "1")
	k.awaitRecords("events", 1)
	wantText(t, "status", strings.Join(g.Status().Uplink.Misplaced, ""), "writes to 1 of 12 partitions")
}

// The steps for more partitions work in the right order, and are refused in any other.
func TestMorePartitions(t *testing.T) {
	t.Parallel()
	k := newManagedKafka(t, "a")
	g := newEditedGateway(t, k.uplink())
	g.fill(t, "mqtt", "1")
	k.awaitRecords("mqtt", 1)
	wantRefusal := func(streams, want string) {
		t.Helper()
		next := g.parse(k.uplink() + streams)
		err := g.upstream.CheckNewTopics(t.Context(), &next)
		isRefused := errors.Is(err, kafkasink.ErrMisplacesKeys) || errors.Is(err, kafkasink.ErrPartitionCount)
		if isRefused != (want != "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want %q", streams, err, want)
		}
	}

	_, errs := check.Start(g.parse(k.uplink() + routedStream("mqtt", 6)))
	if err := errors.Join(errs...); !errors.Is(err, config.ErrPartitionsFixed) {
		t.Errorf("raising the count in place: got %v", err)
	}
	wantRefusal(routedStream("six", 6), "--alter --topic mqtt --partitions 6")
	wantText(t, "check", g.checkTopics(k.uplink()+routedStream("six", 6)), "FAILED: stream \"six\" has 6 partitions")

	_, err := k.UpdatePartitions(t.Context(), 6, "mqtt")
	await.NoError(t, err)
	wantRefusal(routedStream("four", 4), "To store its records until then, add --force")
	wantRefusal(routedStream("one", 1), "")
	wantRefusal(routedStream("six", 6), "")

	cured := k.uplink() + "[kafka]\nlisten = '127.0.0.1:0'\n[[stream]]\nname = 'mqtt'\n" + routedStream("six", 6)
	g.restart(cured)
	g.fill(t, "six", "2")
	k.awaitRecords("mqtt", 7)
	if got, want := k.ends("mqtt"), []int64{2, 1, 1, 1, 1, 1}; !slices.Equal(got, want) {
		t.Errorf("got end offsets %d, want %d", got, want)
	}
	wantText(t, "check", g.checkTopics(cured), "")
	wantText(t, "status", strings.Join(g.Status().Uplink.Misplaced, ""), "")
	wantRefusal(routedStream("one", 1), "1 of 6 partitions")
}

// The package starts a gateway with the default config, before its owner can choose a partition count.
func TestEmptyStreamGainsPartitions(t *testing.T) {
	t.Parallel()
	k := newManagedKafka(t, "a")
	k.create("mqtt", 7)
	const site = "[gateway]\nsite = 'plant'\n"
	g := newEditedGateway(t, site+k.uplink())
	g.restart(site + k.uplink() + routedStream("mqtt", 7))
	g.append(t, metadata.PartitionID{Stream: "mqtt", Partition: 2}, batch.Record{Timestamp: time.Now().UnixMilli()})
	k.awaitRecords("mqtt", 1)
	if ends := k.ends("mqtt"); ends[2] != 1 {
		t.Errorf("got end offsets %d, want the record in partition 2", ends)
	}
}

func TestPartitionsOfCreatedTopics(t *testing.T) {
	t.Parallel()
	k := newManagedKafka(t, "a", kfake.DefaultNumPartitions(12))
	g := newEditedGateway(t, "[gateway]\nsite = 'plant'\n"+k.uplink()+`topic = '{site}.{stream}'
[[stream]]
name = 'three'
partitions = 3
[[stream]]
name = 'shared'
topic = 'shared'`)
	for _, test := range []struct {
		stream, topic string
		partitions    int
	}{{"mqtt", "plant.mqtt", 1}, {"three", "plant.three", 3}, {"shared", "shared", 1}} {
		g.fill(t, test.stream, "1")
		k.awaitRecords(test.topic, int64(g.stream(test.stream).Partitions))
		if got := len(k.ends(test.topic)); got != test.partitions {
			t.Errorf("%s has %d partitions, want %d", test.topic, got, test.partitions)
		}
	}
}

// A missing topic is created again only if the site had created it, which it remembers across restarts.
func TestOnlyOwnTopicsAreRecreated(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(k *managedKafka, newID string){
		"deleted":     func(k *managedKafka, _ string) { k.delete("mqtt") },
		"reinstalled": func(k *managedKafka, newID string) { k.install(newID) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := newManagedKafka(t, "a")
			toml := k.uplink() + "[[stream]]\nname = 'unused'\ntopic = 'mqtt'\n"
			g := newEditedGateway(t, toml)
			awaitBacklogSent := func() {
				await.True(t, func() bool { return g.Status().BacklogTotal().Records == 0 }, "the backlog to be sent")
			}
			// sendAfter stores a record after a change that happens while the gateway is stopped.
			sendAfter := func(change func(), stream string) {
				g.end()
				change()
				g.restart(toml)
				g.fill(t, stream, "1")
			}
			g.fill(t, "mqtt", "1")
			awaitBacklogSent()
			sendAfter(func() { remove(k, "b") }, "mqtt")
			awaitBacklogSent()
			sendAfter(func() { k.delete("mqtt"); k.create("mqtt", 1) }, "mqtt")
			awaitBacklogSent()

			sendAfter(func() { remove(k, "c") }, "unused") // this stream has never seen the administrator's topic
			await.True(t, func() bool { return strings.Contains(g.details(api.DrainStopped), "unused/0") }, "the drain to stop")
			wantText(t, "status", g.details(api.DrainStopped), "--create --topic mqtt")
			await.True(t, func() bool { return strings.Contains(g.details(api.UpstreamAdvice), "mqtt/0 will have to wait") }, "the idle stream's note")
			wantText(t, "check", g.checkTopics(toml), "does not recreate it")
			if ends := k.ends("mqtt"); ends != nil {
				t.Fatalf("the gateway has created the administrator's topic: %d", ends)
			}
			k.create("mqtt", 1)
			g.upstream.Drain.RetryNow()
			awaitBacklogSent()
		})
	}
}

// leftBehind returns how many records a gateway reports as left behind, and whether its report withholds completeness.
func (a *Agent) leftBehind() (records int64, isIncomplete bool) {
	d := a.Status()
	for _, b := range d.Uplink.LeftBehind {
		records += b.To - b.From
	}
	return records, digest.NewReport(d, 0).Delivery.LacksEarlier
}

func awaitLeftBehind(t *testing.T, want int64, wantIncomplete bool, gateways ...*Agent) {
	t.Helper()
	for _, a := range gateways {
		await.True(t, func() bool {
			records, isIncomplete := a.leftBehind()
			return records == want && isIncomplete == wantIncomplete && a.hasWarning(api.RecordsMaybeLost) == wantIncomplete
		}, "%d records to be left behind, with a warning: %t", want, wantIncomplete)
	}
}

func TestClusterIsReplaced(t *testing.T) {
	t.Parallel()
	previous := api.ReplayRequest{Records: api.PreviousCluster}
	// start returns a gateway that has drained two records.
	start := func(t *testing.T) (*managedKafka, *editedGateway) {
		t.Parallel()
		k := newManagedKafka(t, "a")
		g := newEditedGateway(t, k.uplink())
		g.fill(t, "mqtt", "old")
		g.fill(t, "mqtt", "old")
		awaitDrained(t, 2, g.Agent)
		return k, g
	}
	t.Run("replayed", func(t *testing.T) {
		k, g := start(t)
		k.install("b")
		g.fill(t, "mqtt", "new")
		awaitDrained(t, 3, g.Agent)
		g.restart(k.uplink())
		awaitLeftBehind(t, 2, true, g.Agent)
		wantText(t, "status", g.details(api.RecordsMaybeLost), "`cistern drain replay --records previous-cluster`. This concerns mqtt/0 at offsets 0 to 1.")

		_, err := g.replay(t.Context(), api.ReplayRequest{Records: g.Status().Delivery.Logs[0].Log + ":1-1"})
		await.NoError(t, err)
		if records, _ := g.leftBehind(); records != 2 {
			t.Errorf("after a replay of one record, %d are left behind, want 2", records)
		}
		progress, err := g.replay(t.Context(), previous)
		if err != nil || progress.Sent != 2 {
			t.Errorf("got %+v, %v; want 2 records", progress, err)
		}
		k.awaitRecords("mqtt", 4)
		g.restart(k.uplink())
		awaitLeftBehind(t, 0, false, g.Agent)

		k.delete("mqtt") // with the replayed records, which the drain does not resend by itself
		g.restart(k.uplink())
		awaitLeftBehind(t, 2, true, g.Agent)
		k.awaitRecords("mqtt", 1)
		awaitDrained(t, 3, g.Agent)
		await.True(t, func() bool { return strings.Contains(g.details(api.RecentFault), "Kafka lost records") }, "the note")

		k.install("c")
		g.fill(t, "mqtt", "newer")
		awaitLeftBehind(t, 3, true, g.Agent)
	})
	t.Run("partly expired, and dismissed while offline", func(t *testing.T) {
		k, g := start(t)
		k.install("b")
		g.fill(t, "mqtt", "new")
		awaitDrained(t, 3, g.Agent)
		log := g.store.Log(metadata.PartitionID{Stream: "mqtt"})
		log.ExpireReleased(1)
		await.True(t, func() bool { return log.StartOffset() == 1 }, "a record to expire")
		_, err := g.replay(t.Context(), previous)
		await.NoError(t, err)
		k.awaitRecords("mqtt", 2)
		k.cluster.Close()
		g.restart(k.uplink())
		awaitLeftBehind(t, 1, true, g.Agent)
		wantText(t, "status", g.details(api.RecordsMaybeLost), "Retention has deleted them")
		_, err = g.reporter.Dismiss(t.Context(), api.DismissRequest{})
		await.NoError(t, err)
		awaitLeftBehind(t, 0, false, g.Agent)
	})
	t.Run("retired stream", func(t *testing.T) {
		k, g := start(t)
		g.end()
		k.install("b")
		g.restart(k.uplink() + routedStream("next", 1))
		awaitLeftBehind(t, 2, true, g.Agent)
		_, err := g.replay(t.Context(), previous)
		await.NoError(t, err)
		k.awaitRecords("mqtt", 2)
		awaitLeftBehind(t, 0, false, g.Agent)
	})
	t.Run("many partitions", func(t *testing.T) {
		t.Parallel()
		k := newManagedKafka(t, "a")
		g := newEditedGateway(t, k.uplink()+routedStream("mqtt", 500))
		g.fill(t, "mqtt", "old")
		awaitDrained(t, 500, g.Agent)
		k.install("b")
		awaitLeftBehind(t, 500, true, g.Agent)
		if g.Status().Delivery.MoreLogs == 0 {
			t.Error("the report has space for all logs")
		}
	})
	t.Run("paused, and dismissed", func(t *testing.T) {
		k, g := start(t)
		await.NoError(t, g.upstream.Drain.Pause(t.Context(), metadata.PartitionID{Stream: "mqtt"}, true))
		g.restart(k.uplink() + "[status]\nreport = '1s'")
		await.True(t, func() bool { return len(k.ends(metadata.StatusStream)) > 0 && g.Status().Uplink.ClusterID == "a" }, "the uplink")
		before := k.ends(metadata.StatusStream)[0]
		await.True(t, func() bool { return k.ends(metadata.StatusStream)[0] > before }, "a report")
		// Only reports use the uplink now, and the new cluster accepts them. The next periodic refresh would be too late.
		k.install("b", kfake.SeedTopics(1, metadata.StatusStream))
		awaitLeftBehind(t, 2, true, g.Agent)
		_, err := g.reporter.Dismiss(t.Context(), api.DismissRequest{})
		await.NoError(t, err)
		await.NoError(t, g.upstream.Drain.Pause(t.Context(), metadata.PartitionID{Stream: "mqtt"}, false))
		g.fill(t, "mqtt", "new")
		awaitDrained(t, 3, g.Agent)
		awaitLeftBehind(t, 0, false, g.Agent)
		_, err = g.replay(t.Context(), previous)
		wantError(t, err, "already replayed or dismissed")
	})
	t.Run("switched, and back", func(t *testing.T) {
		k, g := start(t)
		g.restart(newManagedKafka(t, "b").uplink())
		g.fill(t, "mqtt", "new")
		awaitDrained(t, 3, g.Agent)
		awaitLeftBehind(t, 2, false, g.Agent)
		await.True(t, func() bool { return strings.Contains(g.details(api.ClusterSwitched), "previous-cluster") }, "the warning")
		g.restart(k.uplink())
		awaitLeftBehind(t, 1, false, g.Agent)
		_, err := g.replay(t.Context(), previous)
		await.NoError(t, err)
		k.awaitRecords("mqtt", 3)
	})
	t.Run("switched, and dismissed", func(t *testing.T) {
		_, g := start(t)
		g.restart(newManagedKafka(t, "b").uplink())
		awaitLeftBehind(t, 2, false, g.Agent)
		if doubts := digest.Doubts(g.Status()); !api.HasDoubt(doubts, api.DoubtClusterSwitched) {
			t.Errorf("got the doubts %+v, want the switch", doubts)
		}
		listed, err := g.reporter.Dismiss(t.Context(), api.DismissRequest{DryRun: true})
		if err != nil || len(listed.Warnings) != 1 {
			t.Fatalf("got %+v, %v; want the warning, since the command dismisses nothing otherwise", listed, err)
		}
		await.True(t, func() bool {
			_, err := g.reporter.Dismiss(t.Context(), api.DismissRequest{})
			return err == nil && len(digest.Doubts(g.Status())) == 0
		}, "the doubt to end")
	})
	t.Run("site", func(t *testing.T) {
		t.Parallel()
		k := newManagedKafka(t, "a")
		gateways := runTwo(t, func(_ int, c *config.Config) { c.Uplink.Kafka.Brokers = []string{k.address()} })
		for _, a := range gateways {
			a.awaitMQTT(t)
		}
		gateways[0].fill(t, "mqtt", "old")
		awaitDrained(t, 4, gateways[:]...)
		k.install("b")
		gateways[0].append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Value: []byte("new"), Timestamp: time.Now().UnixMilli()})
		awaitLeftBehind(t, 4, true, gateways[:]...)
		_, err := gateways[1].replay(t.Context(), previous)
		await.NoError(t, err)
		awaitLeftBehind(t, 0, false, gateways[:]...)
		k.awaitRecords("mqtt", 5)
		for _, r := range consume(t, k.address(), 5) {
			isReplayed := slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == record.HeaderReplayed })
			if isReplayed != (string(r.Value) == "old") {
				t.Errorf("record %s: replayed is %t", r.Value, isReplayed)
			}
		}
	})
}
