//go:build e2e

package agent

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/agent/config"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

const (
	groupPartitions = 6                // of the topic "orders"
	retryTimeout    = 10 * time.Second // how long a crashed member keeps trying to leave
)

// groupMember is a consumer of the topic "orders" in a group.
type groupMember struct {
	*kgo.Client

	mu         sync.Mutex
	assigned   []int32
	generation int32 // of the last assignment
	changes    int   // revocations and assignments, empty ones included
	cut        bool
	conns      []net.Conn
}

func joinGroup(t *testing.T, a *Agent, options ...kgo.Opt) *groupMember {
	t.Helper()
	m := &groupMember{}
	lose := func(_ context.Context, _ *kgo.Client, lost map[string][]int32) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.changes++
		m.assigned = slices.DeleteFunc(m.assigned, func(p int32) bool { return slices.Contains(lost["orders"], p) })
	}
	client, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(a.config.Kafka.Address), kgo.Dialer(m.dial),
		kgo.ConsumerGroup("group"), kgo.ConsumeTopics("orders"), kgo.HeartbeatInterval(100 * time.Millisecond), kgo.SessionTimeout(6 * time.Second),
		kgo.RetryTimeout(retryTimeout), kgo.OnPartitionsRevoked(lose), kgo.OnPartitionsLost(lose),
		kgo.OnPartitionsAssigned(func(_ context.Context, client *kgo.Client, added map[string][]int32) {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.changes++
			_, m.generation = client.GroupMetadata()
			m.assigned = append(m.assigned, added["orders"]...)
		})}, options...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	m.Client = client
	return m
}

func (m *groupMember) dial(ctx context.Context, network, address string) (net.Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.cut {
		return nil, net.ErrClosed
	}
	nc, err := (&net.Dialer{}).DialContext(ctx, network, address)
	if err == nil {
		m.conns = append(m.conns, nc)
	}
	return nc, err
}

// crash closes all connections without leaving the group.
func (m *groupMember) crash() {
	m.mu.Lock()
	m.cut = true
	for _, nc := range m.conns {
		nc.Close()
	}
	m.mu.Unlock()
	m.Close()
}

func (m *groupMember) state() (assigned []int32, changes int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.assigned), m.changes
}

func (m *groupMember) lastGeneration() int32 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.generation
}

// awaitBalanced waits until each partition has one owner and the members have equally large assignments from
// the same generation. A cooperative member has its final assignment a generation earlier, and may be the
// last to finish the rebalance.
func awaitBalanced(t *testing.T, event string, members ...*groupMember) {
	t.Helper()
	await.True(t, func() bool {
		var all []int32
		for _, m := range members {
			assigned, _ := m.state()
			if len(assigned) != groupPartitions/len(members) || m.lastGeneration() != members[0].lastGeneration() {
				return false
			}
			all = append(all, assigned...)
		}
		slices.Sort(all)
		return slices.Equal(all, []int32{0, 1, 2, 3, 4, 5})
	}, "balanced assignments after %s", event)
}

// TestKafkaGroupMembers checks that franz-go consumers divide up a topic's partitions as members join, leave
// and crash.
func TestKafkaGroupMembers(t *testing.T) {
	t.Parallel()
	for name, balancer := range map[string]kgo.GroupBalancer{"eager": kgo.RangeBalancer(), "cooperative": kgo.CooperativeStickyBalancer()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, _ := runWithKafka(t)
			if _, err := adminClient(t, a).CreateTopic(await.Context(t), groupPartitions, 1, nil, "orders"); err != nil {
				t.Fatal(err)
			}
			join := func(o ...kgo.Opt) *groupMember { return joinGroup(t, a, append(o, kgo.Balancers(balancer))...) }
			first, second := join(), join()
			awaitBalanced(t, "two have joined", first, second)
			third := join()
			awaitBalanced(t, "another has joined", first, second, third)
			second.Close()
			awaitBalanced(t, "one has left", first, third)
			third.crash()
			awaitBalanced(t, "one has crashed", first)

			static := join(kgo.InstanceID("static"))
			awaitBalanced(t, "a static member has joined", first, static)
			before, _ := static.state()
			_, changes := first.state()
			static.Close()
			static = join(kgo.InstanceID("static"))
			awaitBalanced(t, "the static member has restarted", first, static)
			if after, _ := static.state(); !slices.Equal(slices.Sorted(slices.Values(after)), slices.Sorted(slices.Values(before))) {
				t.Errorf("the restarted member has partitions %v, want %v as before", after, before)
			}
			if _, now := first.state(); now != changes {
				t.Error("the restart of a static member caused a rebalance")
			}
		})
	}
}

// TestKafkaGroupFailover checks that members keep their partitions and can commit after the coordinator
// changes.
func TestKafkaGroupFailover(t *testing.T) {
	t.Parallel()
	gateways := runTwo(t, func(i int, c *config.Config) {
		c.Kafka.Address = porttest.Reserve(t)
	})
	ctx := await.Context(t)
	if _, err := adminClient(t, gateways[0]).CreateTopic(ctx, groupPartitions, 2, nil, "orders"); err != nil {
		t.Fatal(err)
	}
	members := []*groupMember{joinGroup(t, gateways[0]), joinGroup(t, gateways[1])}
	awaitBalanced(t, "both have joined", members...)
	var changes [2]int
	for i, m := range members {
		_, changes[i] = m.state()
	}
	for n := range int64(4) {
		elect(t, ctx, gateways[0].site, gateways[n%2].config.Gateway.Name)
		for i, m := range members {
			assigned, _ := m.state()
			await.True(t, func() bool {
				var failure error
				m.CommitOffsetsSync(ctx, map[string]map[int32]kgo.EpochOffset{"orders": {assigned[0]: {Epoch: -1, Offset: n}}}, commitError(&failure))
				return failure == nil
			}, "commit %d of member %d", n, i)
		}
	}
	for i, m := range members {
		if _, now := m.state(); now != changes[i] {
			t.Errorf("member %d had %d changes of its partitions while the coordinator changed, want none", i, now-changes[i])
		}
	}
}

// commitError returns a callback that sets failure to the first error of a commit.
func commitError(failure *error) func(*kgo.Client, *kmsg.OffsetCommitRequest, *kmsg.OffsetCommitResponse, error) {
	return func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, r *kmsg.OffsetCommitResponse, err error) {
		*failure = err
		if err != nil {
			return
		}
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				*failure = cmp.Or(*failure, kerr.ErrorForCode(p.ErrorCode))
			}
		}
	}
}
