package forward

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

var p0 = metadata.PartitionID{Stream: "s"}

// Nothing is parked while the leader is responding.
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
		if logs := g.store.Logs(); len(logs) != 0 {
			t.Errorf("the store has %d parked logs, want 0", len(logs))
		}
	})
}

// With min_insync 1, records are parked and acknowledged while the leader is not accepting them. They are
// later handed over exactly once and in order.
func TestParking(t *testing.T) {
	for _, err := range []error{replica.ErrNoLeader, replica.ErrNotEnoughReplicas, errNoResponse} {
		t.Run(err.Error(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) { parkWhileLeaderFails(t, err) })
		})
	}
}

// A batch waits longer for a distant leader. A round-trip time measured later also applies to partitions
// already in use.
func TestParkAfterRoundTrips(t *testing.T) {
	const ms = time.Millisecond
	for roundTrip, want := range map[time.Duration]time.Duration{0: 250 * ms, 50 * ms: 250 * ms, 400 * ms: 1200 * ms, time.Minute: 2000 * ms} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				g, c := newGateway(t, 1, "s"), &responses{}
				g.publish(p0, 1, 1, c)
				g.await("the first response", c.reached(1))
				g.f.SetRoundTrip(roundTrip)
				g.setLeaderError(errNoResponse)
				g.publish(p0, 2, 2, c)
				time.Sleep(want - ms)
				if c.reached(2)() {
					t.Fatalf("the record was parked before %s", want)
				}
				time.Sleep(2 * ms)
				if !c.reached(2)() {
					t.Errorf("the record was not parked after %s", want)
				}
			})
		})
	}
}

func parkWhileLeaderFails(t *testing.T, err error) {
	g := newGateway(t, 1, "s")
	c := &responses{}
	g.publish(p0, 1, 20, c)
	g.await("responses", c.reached(20))
	g.setLeaderError(err)
	g.publish(p0, 21, 40, c)
	g.await("responses while the leader fails", c.reached(40))
	g.publish(p0, 41, 60, c)
	g.await("responses while parking", c.reached(60))
	if st := g.f.Status(); len(st.Partitions) != 1 || st.Partitions[0].Parked != 40 || st.Counts.Acked != 40 {
		t.Errorf("40 records are parked; got status %+v", st)
	}
	g.setLeaderError(nil)
	g.failPending()
	g.wantRecords(p0, 60)
	g.publish(p0, 61, 80, c)
	g.wantRecords(p0, 80)
	g.awaitHandedOver()
	if _, failed := c.count(); failed > 0 {
		t.Errorf("failed records: %v, want none", c.failed)
	}
}

// With min_insync 2, records are not parked but wait in memory until the leader responds. Another partition
// in the same lane is not delayed.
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
		if all, _ := c.count(); all != 0 || len(g.store.Logs()) != 0 {
			t.Fatalf("%d records acknowledged without the leader, %d parked logs; want 0", all, len(g.store.Logs()))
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

// After a restart, the batches parked by the previous process are handed over, whether or not the leader has
// forgotten their producer.
func TestRestartWithParkedBatches(t *testing.T) {
	for _, forget := range []bool{false, true} {
		t.Run(fmt.Sprintf("forgotten=%t", forget), func(t *testing.T) {
			inBubble(t, func(t *testing.T) { restartWithParkedBatches(t, forget) })
		})
	}
}

func restartWithParkedBatches(t *testing.T, forget bool) {
	g := newGateway(t, 1, "s")
	c := &responses{}
	g.publish(p0, 1, 30, c)
	g.wantRecords(p0, 30)
	g.await("responses", c.reached(30))
	g.setLeaderError(replica.ErrNoLeader)
	for n := int64(31); n <= 90; n++ { // in many batches
		g.publish(p0, n, n, c)
		if n%5 == 0 {
			g.await("responses", c.reached(int(n)))
		}
	}
	g.close()
	g.mu.Lock()
	if forget {
		clear(g.leader(p0).producers)
	}
	g.mu.Unlock()
	g.open()
	st := g.f.Status()
	if len(st.Partitions) != 1 || st.Partitions[0].Parked != 60 {
		t.Errorf("60 records are parked; got status %+v after the restart", st)
	}
	g.publish(p0, 91, 100, c)
	g.await("responses", c.reached(100))
	g.setLeaderError(nil)
	g.wantRecords(p0, 100)
	if renewed := g.awaitHandedOver().Renewed; (renewed > 0) != forget {
		t.Errorf("%d new producer ids, forgotten: %t", renewed, forget)
	}

	g.close() // after another restart, nothing is handed over twice
	g.open()
	if st := g.f.Status(); len(st.Partitions) != 0 {
		t.Errorf("nothing is parked; got status %+v after another restart", st)
	}
	g.publish(p0, 101, 110, c)
	g.wantRecords(p0, 110)
}

// Records that cannot be parked are eventually rejected. Once the leader responds again, new ones are
// accepted.
func TestParkingImpossible(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := newGateway(t, 1, "s")
		p := metadata.PartitionID{Stream: "s", Partition: 1}
		parked := metadata.DefaultStreamConfig(ParkedPrefix + "s")
		parked.Lane = "alarm" // differs from the stream's lane, so creating the parked log fails
		if err := g.store.PutStream(parked); err != nil {
			t.Fatal(err)
		}
		g.setLeaderError(replica.ErrNoLeader)
		c := &responses{}
		g.publish(p, 1, 10, c)
		g.await("rejections", c.reached(10))
		if _, failed := c.count(); failed != 10 {
			t.Errorf("%d records were rejected, want 10", failed)
		}
		if err := g.append(p, 0, nil); !errors.Is(err, ingest.ErrUnavailable) {
			t.Errorf("Append after that: %v, want ErrUnavailable", err)
		}
		g.setLeaderError(nil)
		d := &responses{}
		g.await("a successful Append", func() bool { return g.append(p, 11, d) == nil })
		g.await("a response", d.reached(1))
		if _, failed := d.count(); failed > 0 {
			t.Errorf("after the leader recovered: failed records %v, want none", d.failed)
		}
	})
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

// At most MaxReaders partitions read their parked logs at the same time.
func TestReadersLimit(t *testing.T) {
	var d readers
	f := &Forwarder{}
	f.jobs.init()
	var routes []*route
	for range 2*MaxReaders + 1 {
		r := &route{f: f}
		routes = append(routes, r)
		d.request(r)
	}
	if len(f.jobs.list) != MaxReaders || d.active != MaxReaders {
		t.Fatalf("%d reads, %d active; want %d", len(f.jobs.list), d.active, MaxReaders)
	}
	d.release()
	d.request(routes[0]) // this partition's second read queues behind the others' first reads
	if len(f.jobs.list) != MaxReaders+1 || d.waiting[0] != routes[MaxReaders+1] || d.waiting[len(d.waiting)-1] != routes[0] {
		t.Error("wrong order: want the next waiting partition to read, and the first one at the end of the queue")
	}
	for range routes {
		d.release()
	}
	if len(f.jobs.list) != len(routes)+1 || d.active != 0 {
		t.Errorf("%d reads, %d active; want %d, 0", len(f.jobs.list), d.active, len(routes)+1)
	}
}
