package uplink

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/gossip/controller/standalone"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
	"cistern/segstore/vfs/vfstest"
)

// emptyQuorum has no cursors.
type emptyQuorum struct{ metadata.Quorum }

func (emptyQuorum) Image() *metadata.Image { return metadata.NewImage() }

// A gateway stops draining immediately when the site assigns a partition to another gateway. It also starts
// immediately, unless the previous drainer is alive, in which case it waits.
func TestFollowAssignments(t *testing.T) {
	for _, leader := range []int32{0, 3} {
		t.Run(fmt.Sprintf("leader epoch %d", leader), func(t *testing.T) { testFollowAssignments(t, leader) })
	}
}

func testFollowAssignments(t *testing.T, leader int32) {
	const partitions = 200
	store := newStore(t, vfstest.NewPowerCut(), partitions)
	drainer := drain.New(drain.Config{State: store.State()})
	c := newCursors(Config{Store: store, Replicas: replica.NewManager(replica.Config{Store: store}), Quorum: emptyQuorum{}, Site: new(fakeSite), File: new(config.Config)})
	c.drainer = drainer
	image, now := metadata.NewImage(), time.Now()
	all := func(d drainEpochs) map[metadata.PartitionID]drainEpochs {
		assigned := map[metadata.PartitionID]drainEpochs{}
		for n := range int32(partitions) {
			assigned[metadata.PartitionID{Stream: "s", Partition: n}] = d
		}
		return assigned
	}
	step := func(name string, assigned map[metadata.PartitionID]drainEpochs, at time.Duration, want int) {
		t.Helper()
		c.reconcile(image, assigned, now.Add(at))
		if n := countDrains(drainer, partitions); n != want {
			t.Errorf("%s: %d partitions are drained, want %d", name, n, want)
		}
		c.stopping.Wait()
	}
	step("this gateway leads all", all(drainEpochs{leader, 0}), 0, partitions)
	step("another gateway drains all", nil, 0, 0)
	for p := range all(drainEpochs{}) {
		image.Drains[p] = metadata.Drain{LeaderEpoch: leader, Epoch: 2, Cursor: []byte("another gateway's")}
	}
	step("the other gateway hands over", all(drainEpochs{leader, 2}), 0, 0)
	step("the other gateway may still be stopping", all(drainEpochs{leader, 2}), drain.StopGrace-1, 0)
	step("the other gateway has stopped", all(drainEpochs{leader, 2}), drain.StopGrace, partitions)
	step("a new leader epoch", all(drainEpochs{leader + 1, 2}), handoverDelay, 0)
	step("the drain of the previous epoch has stopped", all(drainEpochs{leader + 1, 2}), handoverDelay, partitions)
}

// A write of the positions hangs while the quorum is unreachable, which is also when partitions get a new drainer.
func TestDrainStopsDuringWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, p := newStore(t, vfstest.NewPowerCut(), 1), metadata.PartitionID{Stream: "s"}
		quorum := standalone.New(standalone.Config{Name: "a", Streams: store.Streams(), Epoch: func(metadata.PartitionID) int32 { return 1 }})
		replicas := replica.NewManager(replica.Config{Store: store, Standalone: true})
		await.NoError(t, replicas.Registered(standalone.Node, standalone.Incarnation))
		await.NoError(t, replicas.Apply(quorum.Image()))
		drainer := drain.New(drain.Config{State: store.State()})

		writing := make(chan struct{})
		site := &fakeSite{propose: func(ctx context.Context, _ metadata.Change) (metadata.Result, error) {
			close(writing)
			<-ctx.Done()
			return metadata.Result{}, ctx.Err()
		}}
		c := newCursors(Config{File: new(config.Config), Store: store, Site: site, Replicas: replicas, Quorum: quorum, Logger: slog.New(slog.DiscardHandler)})
		c.drainer = drainer
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { _ = replicas.Run(t.Context()) })
		running.Go(func() { _ = c.Run(t.Context()) })

		await.True(t, func() bool { return countDrains(drainer, 1) == 1 }, "the drain to start")
		c.Put(drain.StateKey(p), []byte("at"))
		<-writing
		site.drainsNothing.Store(true)
		await.True(t, func() bool { return countDrains(drainer, 1) == 0 }, "the drain to stop")
	})
}

// Run starts and stops a drain as soon as the metadata changes, not at its next periodic check.
func TestAssignmentsTakeEffectAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore(t, vfstest.NewPowerCut(), 1)
		replicas := replica.NewManager(replica.Config{Store: store, Standalone: true})
		quorum := standalone.New(standalone.Config{
			Name: "a", Streams: store.Streams(), Epoch: func(metadata.PartitionID) int32 { return 1 }, PutStream: store.PutStream,
			Apply: func(image *metadata.Image) { await.NoError(t, replicas.Apply(image)) },
		})
		await.NoError(t, replicas.Registered(standalone.Node, standalone.Incarnation))
		await.NoError(t, replicas.Apply(quorum.Image()))
		drainer, site := drain.New(drain.Config{State: store.State()}), new(fakeSite)
		c := newCursors(Config{File: new(config.Config), Store: store, Site: site, Replicas: replicas, Quorum: quorum, Logger: slog.New(slog.DiscardHandler)})
		c.drainer = drainer
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { _ = c.Run(t.Context()) })

		for i, want := range []int{0, 1, 0, 1} {
			synctest.Wait()
			site.drainsNothing.Store(want == 0)
			_, err := quorum.Propose(t.Context(), metadata.Change{}) // any change has Run look at the site again
			await.NoError(t, err)
			synctest.Wait()
			if got := countDrains(drainer, 1); got != want {
				t.Errorf("after change %d: %d partitions are drained, want %d", i, got, want)
			}
		}
	})
}

func countDrains(d *drain.Drainer, partitions int32) (n int) {
	for i := range partitions {
		if _, ok := d.Cursor(metadata.PartitionID{Stream: "s", Partition: i}); ok {
			n++
		}
	}
	return n
}
