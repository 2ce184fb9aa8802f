//go:build e2e

package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/agent/site"
	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
)

// runWithKafka runs a gateway that serves Kafka clients.
func runWithKafka(t *testing.T) (a *Agent, end func()) {
	a = newAgent(t, fmt.Sprintf("[kafka]\nlisten = '127.0.0.1:%d'", porttest.Number(t)))
	return a, run(t, a)
}

// adminClient returns an admin client with one gateway as its seed broker.
func adminClient(t *testing.T, a *Agent) *kadm.Client { return kadm.NewClient(clientFor(t, a)) }

// clientFor returns a client with one gateway as its seed broker.
func clientFor(t *testing.T, a *Agent, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	a.awaitMQTT(t)
	return newClient(t, a.config.Kafka.Address, options...)
}

// TestKafkaTopics checks that a stream created by a Kafka client survives a restart.
func TestKafkaTopics(t *testing.T) {
	t.Parallel()
	a, end := runWithKafka(t)
	client, ctx := adminClient(t, a), await.Context(t)
	retention := "3600000"
	if _, err := client.CreateTopic(ctx, 3, 1, map[string]*string{"retention.ms": &retention}, "orders"); err != nil {
		t.Fatal(err)
	}
	for name, reason := range map[string]string{"orders": "TOPIC_ALREADY_EXISTS", "cistern.x": "INVALID_TOPIC_EXCEPTION", "a/b": "INVALID_TOPIC_EXCEPTION"} {
		if r, err := client.CreateTopic(ctx, 1, 1, nil, name); err == nil || r.Err == nil {
			t.Errorf("topic %q was created, want %s", name, reason)
		}
	}
	end()
	b := New(a.config, "test", testLog(t))
	run(t, b)
	client = adminClient(t, b)
	topics, err := client.ListTopics(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if names := topics.Names(); !slices.Equal(names, []string{"mqtt", "orders"}) || len(topics["orders"].Partitions) != 3 {
		t.Errorf("topics %v with %d partitions, want mqtt and orders with 3", names, len(topics["orders"].Partitions))
	}
	configs, err := client.DescribeTopicConfigs(ctx, "orders")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range configs[0].Configs {
		if c.Key == "retention.ms" && *c.Value != retention {
			t.Errorf("retention.ms is %s, want %s", *c.Value, retention)
		}
	}
}

// TestKafkaTopicsOfSiteAreSpread checks that a stream created by a client starts at the upstream partition
// determined by its site and size.
func TestKafkaTopicsOfSiteAreSpread(t *testing.T) {
	t.Parallel()
	a := runTwo(t, func(_ int, c *config.Config) { c.Gateway.Site, c.Kafka.Address = "plant-7", porttest.Reserve(t) })[0]
	client := adminClient(t, a)
	for name, partitions := range map[string]int32{"orders": 2, "alarms": 3} {
		if _, err := client.CreateTopic(await.Context(t), partitions, -1, nil, name); err != nil {
			t.Fatal(err)
		}
		await.True(t, func() bool { return a.stream(name).Partitions > 0 }, "the stream to be known")
		if got, want := a.stream(name).FirstTarget, metadata.FirstTarget("plant-7", partitions); got != want || got == 0 {
			t.Errorf("%s: first target %d, want %d", name, got, want)
		}
	}
}

// TestKafkaTopicHasSession checks that a new stream starts its producer session even without an uplink.
// Otherwise an image of the running disk would send its records under another producer ID, and the upstream
// would store them twice.
func TestKafkaTopicHasSession(t *testing.T) {
	t.Parallel()
	a, _ := runWithKafka(t)
	if _, err := adminClient(t, a).CreateTopic(await.Context(t), 2, 1, nil, "orders"); err != nil {
		t.Fatal(err)
	}
	if p := (metadata.PartitionID{Stream: "orders", Partition: 1}); a.store.State().Get(drain.StateKey(p)) == nil {
		t.Errorf("%s has no cursor", p)
	}
}

// TestKafkaCreatedOnce checks that when several clients create a stream concurrently, one succeeds and all of
// them then see it.
func TestKafkaCreatedOnce(t *testing.T) {
	t.Parallel()
	a, _ := runWithKafka(t)
	client, ctx := adminClient(t, a), await.Context(t)
	for round := range int32(10) {
		name := fmt.Sprint("orders-", round)
		var created atomic.Int32
		var clients sync.WaitGroup
		for i := range int32(8) {
			clients.Go(func() {
				if r, err := client.CreateTopic(ctx, 1+i, 1, nil, name); err == nil && r.Err == nil {
					created.Add(1)
				}
			})
		}
		clients.Wait()
		topics, err := adminClient(t, a).ListTopics(ctx) // the other client has a cache
		if err != nil {
			t.Fatal(err)
		}
		if n := created.Load(); n != 1 || !topics.Has(name) {
			t.Errorf("%s: %d clients have created it, want 1; topics %v", name, n, topics.Names())
		}
	}
}

// TestKafkaProducers checks that DescribeProducers lists an idempotent producer with its last sequence
// number.
func TestKafkaProducers(t *testing.T) {
	t.Parallel()
	a, _ := runWithKafka(t)
	client, ctx := clientFor(t, a, kgo.DefaultProduceTopic("mqtt")), await.Context(t)
	for range 3 {
		if err := client.ProduceSync(ctx, kgo.StringRecord("x")).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	id, epoch, err := client.ProducerID(ctx)
	if err != nil {
		t.Fatal(err)
	}
	described, err := kadm.NewClient(client).DescribeProducers(ctx, kadm.TopicsSet{"mqtt": {0: struct{}{}}})
	if err != nil {
		t.Fatal(err)
	}
	active := described["mqtt"].Partitions[0].ActiveProducers.Sorted()
	if len(active) != 1 {
		t.Fatalf("got the producers %+v, want one", active)
	}
	if diff := cmp.Diff([]any{id, epoch, int32(2)}, []any{active[0].ProducerID, active[0].ProducerEpoch, active[0].LastSequence}); diff != "" {
		t.Errorf("producer ID, epoch and sequence (-want +got):\n%s", diff)
	}
}

// TestKafkaCommitUnknown checks that a commit for a nonexistent partition fails while the rest of the request
// succeeds.
func TestKafkaCommitUnknown(t *testing.T) {
	t.Parallel()
	a, _ := runWithKafka(t)
	client, ctx := adminClient(t, a), await.Context(t)
	commit := kadm.Offsets{}
	commit.AddOffset("mqtt", 0, 3, -1)
	commit.AddOffset("mqtt", 7, 3, -1)
	commit.AddOffset("unknown", 0, 3, -1)
	response, err := client.CommitOffsets(ctx, "group", commit)
	if err != nil {
		t.Fatal(err)
	}
	response.Each(func(r kadm.OffsetResponse) {
		if known := r.Topic == "mqtt" && r.Partition == 0; known != (r.Err == nil) || (!known && !errors.Is(r.Err, kerr.UnknownTopicOrPartition)) {
			t.Errorf("%s/%d: %v", r.Topic, r.Partition, r.Err)
		}
	})
	stored, err := client.FetchOffsets(ctx, "group")
	if err != nil {
		t.Fatal(err)
	}
	if o, ok := stored.Lookup("mqtt", 0); !ok || o.At != 3 || len(stored["mqtt"])+len(stored) != 2 {
		t.Errorf("stored offsets %v, want only mqtt/0 at 3", stored)
	}
}

// TestKafkaGroupsOfSite checks that clients can commit offsets through any gateway in a site. If the other
// gateways have no client address, a client reaches the coordinator through the one gateway it knows.
func TestKafkaGroupsOfSite(t *testing.T) {
	t.Parallel()
	for name, advertised := range map[string]bool{"gateways that clients can reach": true, "a gateway without an address": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			gateways := runTwo(t, func(i int, c *config.Config) {
				if advertised || i == 0 {
					c.Kafka.Address = porttest.Reserve(t)
				}
			})
			commitThroughEach(t, gateways[:])
		})
	}
}

func commitThroughEach(t *testing.T, gateways []*Agent) {
	t.Helper()
	ctx := await.Context(t)
	for _, a := range gateways { // clients learn the addresses of all
		a.awaitMQTT(t)
	}
	offsetOf := func(a *Agent) int64 {
		offsets, err := adminClient(t, a).FetchOffsets(ctx, "group")
		if err != nil {
			t.Fatal(err)
		}
		o, _ := offsets.Lookup("mqtt", 2)
		return o.At
	}
	for i, a := range gateways {
		if a.config.Kafka.Address == "" {
			continue
		}
		client := adminClient(t, a)
		// Let the other gateway coordinate, so that requests have to be forwarded.
		if _, err := client.FetchOffsets(ctx, "group"); err != nil {
			t.Fatal(err)
		}
		elect(t, ctx, gateways[0].site, gateways[1-i].config.Gateway.Name)
		want := int64(10 + i)
		commit := kadm.Offsets{}
		commit.AddOffset("mqtt", 2, want, -1)
		await.True(t, func() bool {
			r, err := client.CommitOffsets(ctx, "group", commit)
			return err == nil && r.Error() == nil
		}, "the commit through %s", a.config.Gateway.Name)
		if got := offsetOf(a); got != want {
			t.Errorf("through %s: offset %d, want %d", a.config.Gateway.Name, got, want)
		}
	}
}

// elect makes a gateway the coordinator of consumer groups.
func elect(t *testing.T, ctx context.Context, s *site.Site, name string) {
	t.Helper()
	p := metadata.PartitionID{Stream: metadata.TablePrefix + "offsets"}
	await.True(t, func() bool {
		image := s.Image()
		m, _ := image.Member(name)
		state := image.Partition(p)
		if state == nil {
			return false
		}
		if state.Leader == m.ID {
			return true
		}
		_, _ = s.Propose(ctx, metadata.Change{Elect: &metadata.Elect{Partition: p, Node: m.ID, PartitionEpoch: -1}})
		return false
	}, "%s to coordinate the groups", name)
}
