//go:build e2e && verify

package kafka

import (
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/status"
	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// These tests use a cluster of three brokers, and a partition that other sites write to as well.

// othersValue is the value of the other sites' records.
const othersValue = "other"

// manyRecords is the number of records that other sites write at a time.
const manyRecords = 100_000

// othersWrite writes records of other sites, with a producer that is not idempotent.
func othersWrite(t *testing.T, b *apachekafka.Broker, topic string, records int, acks kgo.Acks) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(b.Addr()), kgo.DisableIdempotentWrite(), kgo.RequiredAcks(acks), kgo.MaxBufferedRecords(records))
	must(t, err)
	defer client.Close()
	all := make([]*kgo.Record, records)
	for i := range all {
		all[i] = &kgo.Record{Topic: topic, Value: []byte(othersValue)}
	}
	must(t, client.ProduceSync(await.Context(t), all...).FirstErr())
}

// newSharedTopic creates a topic with one partition on all brokers, and fills it with records of other sites.
func newSharedTopic(t *testing.T, brokers []*apachekafka.Broker, name string) {
	t.Helper()
	_, err := admin(t, brokers[0]).CreateTopic(await.Context(t), 1, int16(len(brokers)), nil, name)
	must(t, err)
	othersWrite(t, brokers[0], name, manyRecords, kgo.AllISRAcks())
	awaitInSync(t, brokers[0])
}

// findLeader returns the leader of a topic's partition, and its followers.
func findLeader(t *testing.T, brokers []*apachekafka.Broker, topic string) (leader *apachekafka.Broker, followers []*apachekafka.Broker) {
	t.Helper()
	a := admin(t, brokers[0])
	await.True(t, func() bool {
		m, err := a.Metadata(await.Context(t), topic)
		node := int(m.Topics[topic].Partitions[0].Leader)
		if i := slices.IndexFunc(brokers, func(b *apachekafka.Broker) bool { return b.NodeID() == node }); err == nil && i >= 0 {
			leader, followers = brokers[i], slices.Delete(slices.Clone(brokers), i, i+1)
		}
		return leader != nil
	}, "a leader of %s", topic)
	return leader, followers
}

// forAllBrokers calls do for all brokers concurrently.
func forAllBrokers(t *testing.T, brokers []*apachekafka.Broker, do func(*apachekafka.Broker) error) {
	t.Helper()
	failures := make([]error, len(brokers))
	var calls sync.WaitGroup
	for i, b := range brokers {
		calls.Go(func() { failures[i] = do(b) })
	}
	calls.Wait()
	must(t, errors.Join(failures...))
}

// checkOwnRecords checks that a shared partition has the log's records exactly once and in order.
func checkOwnRecords(t *testing.T, b *apachekafka.Broker, log *backlog) {
	t.Helper()
	got := slices.DeleteFunc(values(readRecords(t, b, log.id.Stream)), func(v string) bool { return v == othersValue })
	if want := sent(log, 0); !slices.Equal(got, want) {
		distinct := len(slices.Compact(slices.Sorted(slices.Values(got))))
		t.Errorf("got %d records, %d of them different, want %d in order", len(got), distinct, len(want))
	}
}

// The leader lists a producer's first batch, which its followers don't have, and then dies. The drain must
// not have counted the batch as delivered, and sends it to the next leader.
func TestLeaderDiesWithUnreplicatedBatch(t *testing.T) {
	if isKafka2() {
		t.Log("not checked: ZooKeeper would take the stopped followers out of the ISR")
		return
	}
	brokers := startCluster(t, 3, map[string]string{"broker.session.timeout.ms": "40000"}) // longer than the followers are stopped
	log := newBacklog("unreplicated", 0)
	newSharedTopic(t, brokers, log.id.Stream)
	leader, followers := findLeader(t, brokers, log.id.Stream)
	forAllBrokers(t, followers, func(b *apachekafka.Broker) error { return syscall.Kill(b.PID(), syscall.SIGSTOP) })
	othersWrite(t, leader, log.id.Stream, 1, kgo.LeaderAck()) // the response to the followers' last Fetch

	first := drainTo(t, leader, log, newState(), nil)
	log.fill(t, 1, 10)
	a := admin(t, leader)
	await.True(t, func() bool {
		described, err := a.DescribeProducers(await.Context(t), topicSet(log.id.Stream))
		return err == nil && len(described.SortedProducers()) > 0
	}, "the leader to list the producer")
	first.stop()
	next := drainTo(t, leader, log, first.state, nil)
	var p status.PartitionDrain
	await.True(t, func() bool {
		p = next.d.Status().Partitions[0]
		return p.Cursor > 0 || strings.Contains(p.Reason, "lag behind their leader")
	}, "the result of the lookup")
	if p.Cursor != 0 {
		t.Errorf("got cursor %d before the batch is replicated, want 0", p.Cursor)
	}

	leader.Kill()
	forAllBrokers(t, followers, func(b *apachekafka.Broker) error { return syscall.Kill(b.PID(), syscall.SIGCONT) })
	log.fill(t, 1, 10)
	next.awaitDrained()
	checkOwnRecords(t, followers[0], log)
	next.expectNoReport()
}

// The drainer crashes twice. Then the whole cluster is restored from a backup, and other sites are the first
// to write to it.
func TestClusterIsRestoredAfterCrashes(t *testing.T) {
	brokers := startCluster(t, 3, nil)
	log := newBacklog("restored", 0)
	newSharedTopic(t, brokers, log.id.Stream)
	log.fill(t, 5, 10)
	g := drainTo(t, brokers[0], log, newState(), nil)
	g.awaitDrained()
	othersWrite(t, brokers[0], log.id.Stream, manyRecords, kgo.AllISRAcks())
	whileDown := func(do func(*apachekafka.Broker) error) {
		forAllBrokers(t, brokers, func(b *apachekafka.Broker) error { b.Kill(); return nil })
		forAllBrokers(t, brokers, do)
		forAllBrokers(t, brokers, func(b *apachekafka.Broker) error { return b.Start(t.Context()) })
		awaitInSync(t, brokers[0])
	}
	whileDown(func(b *apachekafka.Broker) error { return os.CopyFS(b.Data()+".backup", os.DirFS(b.Data())) })

	for range 2 {
		log.fill(t, 20, 10)
		g.awaitDrained()
		crashed := g.state.afterCrash()
		g.stop()
		log.epoch++
		g = drainTo(t, brokers[0], log, crashed, nil)
	}
	g.awaitDrained()
	g.stop()
	whileDown(func(b *apachekafka.Broker) error {
		return errors.Join(os.RemoveAll(b.Data()), os.Rename(b.Data()+".backup", b.Data()))
	})
	othersWrite(t, brokers[0], log.id.Stream, manyRecords, kgo.AllISRAcks())

	g = drainTo(t, brokers[0], log, g.state, nil)
	await.True(t, func() bool { return g.d.Status().Uplink.Records >= 400 }, "the lost records to be sent again")
	g.awaitDrained()
	checkOwnRecords(t, brokers[0], log)
	g.expectNoReport()
}

// Devices publish and other sites write while the partition's leader and the gateway are killed in turn. Each
// record arrives exactly once and in order, and none is reported as a possible duplicate.
func TestLeadersAndGatewayAreKilled(t *testing.T) {
	brokers := startCluster(t, 3, nil)
	newSharedTopic(t, brokers, metadata.DefaultStream)
	g := startGateway(t, brokers[0], "")
	config, err := os.ReadFile(g.ConfigFile())
	must(t, err)
	seeds := brokers[0].Addr() + `", "` + brokers[1].Addr() // one of them is up at each start
	must(t, os.WriteFile(g.ConfigFile(), []byte(strings.Replace(string(config), brokers[0].Addr(), seeds, 1)), 0o644))
	l := rig.NewLedger()
	fleet := rig.StartFleet(t.Context(), g.Address, l, 4, 20*time.Millisecond)
	for range 3 {
		awaitMoreInCluster(t, brokers[0])
		leader, followers := findLeader(t, brokers, metadata.DefaultStream)
		leader.Kill()
		g.Kill()
		othersWrite(t, followers[0], metadata.DefaultStream, manyRecords, kgo.AllISRAcks())
		must(t, g.Start(await.Context(t)))
		awaitMoreInCluster(t, followers[0])
		must(t, leader.Start(t.Context()))
		awaitInSync(t, leader)
	}
	must(t, fleet.Stop())
	must(t, g.AwaitDrained(await.Context(t), nil))
	v, err := l.Compare(func(visit func(topic string, payload []byte)) error {
		for _, r := range readRecords(t, brokers[0], metadata.DefaultStream) {
			if string(r.Value) != othersValue {
				visit(string(r.Key), r.Value)
			}
		}
		return nil
	})
	must(t, err)
	t.Logf("%d messages acknowledged, %d records upstream", v.Acked, v.Arrived)
	if !v.OK() {
		t.Errorf("%d lost, %d duplicated, %d out of order, %d invented, want none; %s", v.Lost, v.Duplicated, v.Reordered, v.Invented, v.Example)
	}
	d, err := g.Status(t.Context())
	must(t, err)
	if d.PossibleDuplicates.Records() > 0 {
		t.Errorf("got the possible duplicates %+v, want none", d.PossibleDuplicates)
	}
}
