package forward

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// One gateway's disk starts taking 3 s per flush, while the other gateways lead all partitions. Whichever
// gateway they use, devices wait only until the slow gateway drops out of the ISR.
func TestOneGatewayWithSlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slow = 3
		s := newSite(t, 300*time.Microsecond)
		for p := range int32(sitePartitions) {
			id := metadata.PartitionID{Stream: "s", Partition: p}
			s.propose(metadata.Change{Elect: &metadata.Elect{Partition: id, Node: metadata.NodeID(1 + p%2), PartitionEpoch: controller.AnyEpoch}})
		}
		time.Sleep(5 * time.Second)
		s.slow.Store(slow)
		s.gateways[slow-1].card.SetFlush(3 * time.Second)
		var devices sync.WaitGroup
		for i := range 2 * len(s.gateways) {
			d := &device{to: s.gateways[i%3].acc, p: metadata.PartitionID{Stream: "s", Partition: int32(i / 3)}, done: make(chan error, 1)}
			devices.Go(func() {
				for range 100 {
					took, err := d.publish(t.Context())
					if limit := replica.DefaultMaxReplicaLag + 500*time.Millisecond; err != nil || took > limit {
						t.Errorf("a device at gateway %d waited %s, want at most %s (%v)", i%3+1, took, limit, err)
					}
					time.Sleep(s.random(100 * time.Millisecond))
				}
			})
		}
		devices.Wait()
		s.gateways[slow-1].card.SetFlush(time.Millisecond)
		s.close()
	})
}

// All disks are slow, so a partition takes only a few batches per second. If records that keep arriving made more
// batches than that, each would wait longer than the one before.
func TestLatencyIsSteadyOnSlowDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const flush = 1500 * time.Millisecond
		s := newSite(t, 300*time.Microsecond)
		time.Sleep(5 * time.Second)
		for _, g := range s.gateways {
			g.card.SetFlush(flush)
		}
		latencies := make([]time.Duration, 600)
		var devices sync.WaitGroup
		for i := range latencies {
			d := &device{to: s.gateways[0].acc, p: metadata.PartitionID{Stream: "s"}, done: make(chan error, 1)}
			devices.Go(func() {
				var err error
				if latencies[i], err = d.publish(t.Context()); err != nil {
					t.Error(err)
				}
			})
			time.Sleep(200 * time.Millisecond)
		}
		devices.Wait()
		if longest := slices.Max(latencies); longest > 10*flush {
			t.Errorf("a device waited %s, want at most %s", longest, 10*flush)
		}
		s.close()
	})
}
