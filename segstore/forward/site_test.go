package forward

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// testSite is a site in one process, with a simulated network and simulated disks. Everything else
// is real. It runs in a synctest bubble, so it measures only the simulated delays and not the speed of the
// host.
type testSite struct {
	t        testing.TB
	delay    time.Duration // average delay of a message between gateways
	mu       sync.Mutex
	image    *metadata.Image
	gateways []*siteGateway
	slow     atomic.Int32 // number of the gateway with a slow disk; 0 for none
	rng      *rand.Rand
	used     int32         // number of partitions that run publishes to
	pause    time.Duration // a device's maximum pause after an acknowledgment

	running sync.WaitGroup
	stop    context.CancelFunc
}

const sitePartitions = 6 // each of three gateways leads two

// siteGateway is one gateway of a testSite.
type siteGateway struct {
	card     *vfstest.SlowDisk
	store    *segstore.Store
	replicas *replica.Manager
	f        *Forwarder
	acc      *ingest.Accumulator

	lastProduce chan struct{} // closed when the latest request to it has arrived; guarded by testSite.mu
}

// propose applies a metadata change on all gateways.
func (s *testSite) propose(c metadata.Change) metadata.Result {
	s.mu.Lock()
	image, r := controller.Apply(s.image, s.image.Index+1, c)
	s.image = image
	s.mu.Unlock()
	for _, g := range s.gateways {
		if err := g.replicas.Apply(image); err != nil {
			s.t.Error(err)
		}
	}
	return r
}

func (s *testSite) Propose(_ context.Context, c metadata.Change) (metadata.Result, error) {
	return s.propose(c), nil
}

// siteSeed is fixed because the results are compared against thresholds.
const siteSeed = 17

// random returns a random duration below d.
func (s *testSite) random(d time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(s.rng.Int64N(int64(d)))
}

// sleepDelay waits for the delay of one message between gateways.
func (s *testSite) sleepDelay() { time.Sleep(s.delay/2 + s.random(s.delay)) }

func (s *testSite) Fetch(ctx context.Context, to metadata.Member, r *replica.FetchRequest) (*replica.FetchResponse, error) {
	s.sleepDelay()
	a := s.gateways[to.ID-1].replicas.Fetch(ctx, r)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	s.sleepDelay()
	return a, nil
}

func (s *testSite) RepairFetch(_ context.Context, to metadata.Member, r *replica.RepairFetchRequest) (*replica.RepairFetchResponse, error) {
	return s.gateways[to.ID-1].replicas.RepairFetch(r), nil
}

func (s *testSite) Read(ctx context.Context, to metadata.Member, r *replica.ReadRequest) (*replica.ReadResponse, error) {
	return s.gateways[to.ID-1].replicas.Read(ctx, r), ctx.Err()
}

func (s *testSite) Produce(to metadata.Member, batches []*replica.Append) {
	arrived := make(chan struct{})
	s.mu.Lock()
	previous := s.gateways[to.ID-1].lastProduce
	s.gateways[to.ID-1].lastProduce = arrived
	s.mu.Unlock()
	go func() {
		defer close(arrived)
		s.sleepDelay()
		if previous != nil { // requests arrive in order
			<-previous
		}
		var received []*replica.Append
		for _, a := range batches {
			received = append(received, &replica.Append{Partition: a.Partition, Batch: a.Batch, Acks: a.Acks, Delay: a.Delay, Done: func(response *replica.Append) {
				go func() {
					s.sleepDelay()
					a.BaseOffset, a.Err = response.BaseOffset, response.Err
					a.Done(a)
				}()
			}})
		}
		s.gateways[to.ID-1].replicas.Produce(received)
	}()
}

func newSite(t testing.TB, delay time.Duration) *testSite { return newSiteOf(t, 3, 0, delay) }

func newSiteOf(t testing.TB, gateways int, window, delay time.Duration) *testSite {
	ctx, stop := context.WithCancel(t.Context())
	s := &testSite{t: t, delay: delay, used: sitePartitions, pause: 1, image: metadata.NewImage(), stop: stop, rng: rand.New(rand.NewPCG(siteSeed, 0))}
	for i := range gateways {
		g := &siteGateway{card: vfstest.NewSlowDisk(vfs.OS)}
		var err error
		if g.store, err = segstore.Open(segstore.Config{Dir: t.TempDir(), FS: g.card, MaxBytes: 64 << 20}); err != nil {
			t.Fatal(err)
		}
		g.replicas = replica.NewManager(replica.Config{Store: g.store, Peers: s, Controller: s, MinInsync: controller.MinInsync,
			SlowFlush: func(n metadata.NodeID) time.Duration {
				if int32(n) == s.slow.Load() {
					return time.Second
				}
				return 0
			}})
		s.running.Go(func() { g.replicas.Run(ctx) })
		s.gateways = append(s.gateways, g)
		r := s.propose(metadata.Change{Register: &metadata.Register{Name: fmt.Sprint("g", i+1), Address: "x",
			StoreID: fmt.Sprintf("%x", g.store.ID()), StoreIncarnation: g.store.Incarnation()}})
		if r.Err() != nil {
			t.Fatal(r.Err())
		}
		if err := g.replicas.Registered(r.Node, r.Incarnation); err != nil {
			t.Fatal(err)
		}
		g.f = New(Config{Leader: g.replicas, Image: g.replicas.Image, MinInsync: controller.MinInsync})
		s.running.Go(func() { g.f.Run(ctx) })
		g.acc = ingest.New(ingest.Config{Store: g.store, Journal: g.f})
	}
	c := metadata.DefaultStreamConfig("s")
	c.Partitions, c.MinInsync, c.CommitWindow, c.Replicas, c.Codec = sitePartitions, 2, window, gateways, metadata.CodecNone // encoders are pooled and can't be shared across bubbles
	if r := s.propose(metadata.Change{PutStream: &metadata.PutStream{Config: c}}); r.Err() != nil {
		t.Fatal(r.Err())
	}
	return s
}

// close stops all gateways.
func (s *testSite) close() {
	for _, g := range s.gateways {
		g.acc.Close()
	}
	s.stop()
	s.running.Wait()
	time.Sleep(time.Second) // until the last messages have arrived
	for _, g := range s.gateways {
		if err := g.store.Close(); err != nil {
			s.t.Error(err)
		}
	}
}

// commits returns the total number of commits on all gateways.
func (s *testSite) commits() (n int64) {
	for _, g := range s.gateways {
		n += g.store.Stats().Commits
	}
	return n
}

// device publishes one message at a time.
type device struct {
	to   *ingest.Accumulator
	p    metadata.PartitionID
	done chan error
}

func (d *device) Complete(_ uint64, _ int64, err error) bool { d.done <- err; return false }
func (d *device) Flush()                                     {}

func (d *device) publish(ctx context.Context) (took time.Duration, err error) {
	began := time.Now()
	if err := d.to.Append(ctx, d.p, &batch.Record{Value: make([]byte, 256)}, d, 0); err != nil {
		return 0, err
	}
	select {
	case err = <-d.done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	return time.Since(began), err
}

// run publishes from the given number of devices, measuring for span after an initial warmUp. It returns the
// sorted message latencies and the total number of commits on all gateways.
func (s *testSite) run(devices int, warmUp, span time.Duration) (latencies []time.Duration, commits int64) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var mu sync.Mutex
	var all sync.WaitGroup
	measuring := false
	for i := range devices {
		d := &device{to: s.gateways[i%3].acc, p: metadata.PartitionID{Stream: "s", Partition: int32(i/3*5+i) % s.used}, done: make(chan error, 1)}
		all.Go(func() {
			time.Sleep(s.random(10 * time.Millisecond))
			for {
				s.sleepDelay()
				time.Sleep(s.random(s.pause))
				latency, err := d.publish(ctx)
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					s.t.Error(err)
					return
				}
				mu.Lock()
				if measuring {
					latencies = append(latencies, latency)
				}
				mu.Unlock()
			}
		})
	}
	setMeasuring := func(on bool) (commits int64) {
		mu.Lock()
		defer mu.Unlock()
		measuring = on
		return s.commits()
	}
	time.Sleep(warmUp)
	before := setMeasuring(true)
	time.Sleep(span)
	commits = setMeasuring(false) - before
	cancel()
	all.Wait()
	slices.Sort(latencies)
	return latencies, commits
}

// This measures the latency and number of commits of a site whose disks take 4.3 ms per commit. A single
// device waits for one commit plus the network, and several devices share commits. Without segstore's group
// commit delay, 16 devices need 0.75 commits per message at a median latency of 17 ms. With it, they need
// 0.43 to 0.48 at 10.5 to 12.9 ms, depending on goroutine scheduling. With one partition, all devices share
// the leader's group commit (package replica); without that they need 0.4 at 9.3 ms.
func TestLatencyAndCommits(t *testing.T) {
	for _, r := range []struct {
		devices    int
		partitions int32
		median     time.Duration // maximum
		commits    float64       // per message
	}{
		{1, sitePartitions, 6500 * time.Microsecond, 3.1},
		{16, sitePartitions, 16 * time.Millisecond, 0.6},
		{16, 1, 7500 * time.Microsecond, 0.3},
	} {
		t.Run(fmt.Sprint(r.devices, " devices, ", r.partitions, " partitions"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const warmUp, span = 500 * time.Millisecond, time.Second
				s := newSite(t, 300*time.Microsecond)
				s.used = r.partitions
				latencies, commits := s.run(r.devices, warmUp, span)
				s.close()
				median, perMessage := medianOf(t, latencies), float64(commits)/float64(len(latencies))
				t.Logf("seed %d: %.0f/s, median %s, %.3f commits per message", siteSeed, float64(len(latencies))/span.Seconds(), median, perMessage)
				if median > r.median || perMessage > r.commits {
					t.Errorf("median %s, %.2f commits per message; want at most %s, %.2f", median, perMessage, r.median, r.commits)
				}
			})
		})
	}
}

func medianOf(t *testing.T, sorted []time.Duration) time.Duration {
	if len(sorted) == 0 {
		t.Fatal("no message was acknowledged")
	}
	return sorted[len(sorted)/2]
}

// The disks stall once, which makes the partition late, and records arrive faster than its leader can accept
// them one by one. Latency must return to that of a few commits. Without deferred batches (package ingest),
// it stays at 190 ms.
func TestSpeedReturnsAfterAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2*time.Millisecond)
		s.used, s.pause = 1, 100*time.Millisecond
		setFlush := func(d time.Duration) {
			for _, g := range s.gateways {
				g.card.SetFlush(d)
			}
		}
		time.AfterFunc(300*time.Millisecond, func() { setFlush(200 * time.Millisecond) })
		time.AfterFunc(400*time.Millisecond, func() { setFlush(4 * time.Millisecond) })
		latencies, _ := s.run(400, 2*time.Second, 500*time.Millisecond)
		s.close()
		if median := medianOf(t, latencies); median > 60*time.Millisecond {
			t.Errorf("median latency %s after the stall, want at most 60 ms", median)
		}
	})
}
