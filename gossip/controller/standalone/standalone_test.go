package standalone

import (
	"errors"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/chans"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// gateway wraps a Quorum and records the calls to its Config's callbacks.
type gateway struct {
	*Quorum
	calls   []string
	failure error // returned by PutStream
}

// newGateway returns a gateway with the stream "mqtt". The epoch of each partition is its number.
func newGateway(partitions int32) *gateway {
	g := &gateway{}
	g.Quorum = New(Config{
		Site: "x", Name: "g0", Streams: []metadata.StreamConfig{stream("mqtt", partitions)},
		Epoch:     func(p metadata.PartitionID) int32 { return p.Partition },
		PutStream: func(metadata.StreamConfig) error { g.calls = append(g.calls, "store"); return g.failure },
		Apply: func(image *metadata.Image) {
			if image.Index > g.Image().Index {
				g.calls = append(g.calls, "apply")
			}
		},
	})
	return g
}

func stream(name string, partitions int32) metadata.StreamConfig {
	c := metadata.DefaultStreamConfig(name)
	c.Partitions = partitions
	return c
}

func (g *gateway) put(t *testing.T, c metadata.StreamConfig) error {
	r, err := g.Propose(t.Context(), metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	return errors.Join(err, r.Err())
}

func (g *gateway) wantLeader(t *testing.T, p metadata.PartitionID, epoch int32) {
	t.Helper()
	s := g.Image().Partition(p)
	if s == nil {
		t.Fatalf("%s: the partition is missing", p)
	}
	type summary struct {
		Leader      metadata.NodeID
		InISR       bool
		LeaderEpoch int32
	}
	got := summary{s.Leader, s.InISR(Node), s.LeaderEpoch}
	want := summary{Leader: Node, InISR: true, LeaderEpoch: epoch}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s: partition (-want +got):\n%s", p, diff)
	}
}

func TestLeadsStoredStreams(t *testing.T) {
	g := newGateway(3)
	g.wantLeader(t, metadata.PartitionID{Stream: "mqtt", Partition: 2}, 2)
	if name, self := g.Leader(); name != "g0" || !self {
		t.Errorf("leader: got %q, %v; want g0, true", name, self)
	}
}

// A new stream is stored and applied before it becomes visible.
func TestNewStream(t *testing.T) {
	g := newGateway(1)
	changed, cancel := g.Watch()
	defer cancel()
	if err := g.put(t, stream("orders", 1)); err != nil || !slices.Equal(g.calls, []string{"store", "apply"}) {
		t.Fatalf("got %v, calls %q; want store, apply", err, g.calls)
	}
	g.wantLeader(t, metadata.PartitionID{Stream: "orders"}, 0)
	if !chans.IsReady(changed) {
		t.Error("the watcher was not notified")
	}
}

func TestRejectedStreamIsNotStored(t *testing.T) {
	g := newGateway(1)
	if err := g.put(t, stream("mqtt", 2)); !errors.Is(err, metadata.ErrNotAllowed) || slices.Contains(g.calls, "store") {
		t.Errorf("got %v, calls %q; want ErrNotAllowed and no store", err, g.calls)
	}
}

func TestUnstoredStreamIsNotVisible(t *testing.T) {
	for _, name := range []string{"orders", metadata.TablePrefix + "sessions"} {
		g := newGateway(1)
		g.failure = errors.New("the disk is full")
		if err := g.put(t, stream(name, 1)); !errors.Is(err, g.failure) || g.Image().Streams[name] != nil {
			t.Errorf("%s: got %v, stream %v; want the disk's error and no stream", name, err, g.Image().Streams[name])
		}
	}
}

// The local config may have more partitions than the controller allows. The gateway still needs its tables.
func TestTableBeyondSiteLimits(t *testing.T) {
	g, name := newGateway(controller.MaxPartitions), metadata.TablePrefix+"sessions"
	if err := g.put(t, stream(name, 1)); err != nil || !slices.Equal(g.calls, []string{"store", "apply"}) {
		t.Fatalf("got %v, calls %q; want store, apply", err, g.calls)
	}
	g.wantLeader(t, metadata.PartitionID{Stream: name}, 0)
}
