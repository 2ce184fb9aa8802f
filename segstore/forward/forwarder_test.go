package forward

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

var p0 = metadata.PartitionID{Stream: "s"}

func TestWorkingLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		c := &responses{}
		g.publish(p0, 1, 500, c)
		g.await("responses", c.reached(500))
		g.wantRecords(p0, 500)
		if _, failed := c.count(); failed != 0 || !slices.IsSorted(c.seqs) {
			t.Errorf("%d records failed, want 0; responses in order: %t", failed, slices.IsSorted(c.seqs))
		}
	})
}

// Records wait in memory until the leader responds. Another partition in the same lane is not delayed.
func TestWaitInMemoryForLeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		other := metadata.PartitionID{Stream: "s", Partition: 1}
		g.mu.Lock()
		g.partitionErrs[p0] = errNoResponse
		g.mu.Unlock()
		c, d := &responses{}, &responses{}
		g.publish(p0, 1, 50, c)
		g.await("50 held records in the status", func() bool {
			st := g.f.Status()
			return len(st.Partitions) == 1 && st.Partitions[0].Held == 50
		})
		if all, _ := c.count(); all != 0 {
			t.Fatalf("%d records acknowledged without the leader, want 0", all)
		}
		g.publish(other, 1, 100, d)
		g.await("responses for the other partition", d.reached(100))

		g.mu.Lock()
		delete(g.partitionErrs, p0)
		g.mu.Unlock()
		g.elect() // the old requests are still outstanding
		g.await("responses", c.reached(50))
		g.wantRecords(p0, 50)
		if _, failed := c.count(); failed != 0 || !slices.IsSorted(c.seqs) {
			t.Errorf("failed records: %v, want none; responses in order: %t", c.failed, slices.IsSorted(c.seqs))
		}
		g.failPending()
		g.wantRecords(p0, 50)
	})
}

// The site's metadata has a new leader before the replicas have applied it. A batch that is resent in between reaches the
// previous leader, whose disk may hang.
func TestResendFollowsReplicas(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		g.setLeaderError(errNoResponse)
		c := &responses{}
		g.publish(p0, 1, 1, c)
		synctest.Wait()
		g.mu.Lock()
		g.lagging = g.image
		g.mu.Unlock()
		g.elect()
		synctest.Wait()

		g.mu.Lock()
		g.lagging = nil
		g.leaderErr = nil
		g.mu.Unlock()
		g.changed <- struct{}{}
		g.await("the response of the new leader", c.reached(1))
		g.failPending()
		g.wantRecords(p0, 1)
	})
}

// Even if one copy is enough, only the leader acknowledges. It gets each record once when it works again.
func TestNoAckWithoutLeader(t *testing.T) {
	for _, err := range []error{replica.ErrNoLeader, replica.ErrNotEnoughReplicas, errNoResponse} {
		t.Run(err.Error(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				g := newGateway(t, 1, "s")
				c := &responses{}
				g.setLeaderError(err)
				g.publish(p0, 1, 20, c)
				time.Sleep(time.Hour)
				if all, _ := c.count(); all != 0 {
					t.Fatalf("%d responses without a leader, want none", all)
				}
				g.setLeaderError(nil)
				g.failPending()
				g.await("responses", c.reached(20))
				g.wantRecords(p0, 20)
				if _, failed := c.count(); failed > 0 {
					t.Errorf("failed records: %v, want none", c.failed)
				}
			})
		})
	}
}

// When the gateway stops, all pending records are completed, even if the leader has not responded.
func TestStopWithoutResponses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 2, "s")
		g.setLeaderError(errNoResponse)
		c := &responses{}
		g.publish(p0, 1, 10, c)
		g.close()
		if all, failed := c.count(); all != 10 || failed != 10 {
			t.Errorf("%d responses with %d errors, want 10 with 10", all, failed)
		}
		g.failPending() // late responses have no effect
	})
}
