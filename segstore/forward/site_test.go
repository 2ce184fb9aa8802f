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

// testSite is a site of three gateways in one process, with a simulated network and simulated cards. Everything else is
// real. It runs in a synctest bubble, so it measures the simulated delays only, not the speed of the computer.
type testSite struct {
	t        testing.TB
	delay    time.Duration // of one message between gateways, on average
	mu       sync.Mutex
	image    *metadata.Image
	gateways []*siteGateway
	slow     atomic.Int32 // number of the gateway whose card is slow, 0 for none
	rng      *rand.Rand
	used     int32         // number of partitions to which run publishes
	pause    time.Duration // of a device after a confirmation, at most

	running sync.WaitGroup
	stop    context.CancelFunc
}

const sitePartitions = 6 // each gateway leads two

// siteGateway is one gateway of a testSite.
type siteGateway struct {
	card     *vfstest.SlowCard
	store    *segstore.Store
	replicas *replica.Manager
	f        *Forwarder
	acc      *ingest.Accumulator
}

// propose makes a change of the metadata, and applies it on all gateways.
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

// siteSeed is always the same, since the results are compared with limits.
const siteSeed = 17

// random returns a random duration below d.
func (s *testSite) random(d time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(s.rng.Int64N(int64(d)))
}

// sleepDelay waits for the delay of one message between gateways.
func (s *testSite) sleepDelay() { time.Sleep(s.delay/2 + s.random(s.delay)) }

func (s *testSite) Fetch(ctx context.Context, to metadata.Member, r *replica.FetchRequest) (*replica.FetchAnswer, error) {
	s.sleepDelay()
	a := s.gateways[to.ID-1].replicas.Fetch(ctx, r)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	s.sleepDelay()
	return a, nil
}

func (s *testSite) Recall(_ context.Context, to metadata.Member, r *replica.RecallRequest) (*replica.RecallAnswer, error) {
	return s.gateways[to.ID-1].replicas.Recall(r), nil
}

func (s *testSite) Read(ctx context.Context, to metadata.Member, r *replica.ReadRequest) (*replica.ReadAnswer, error) {
	return s.gateways[to.ID-1].replicas.Read(ctx, r), ctx.Err()
}

func (s *testSite) Produce(to metadata.Member, batches []*replica.Append) {
	go func() {
		s.sleepDelay()
		var received []*replica.Append
		for _, a := range batches {
			received = append(received, &replica.Append{Partition: a.Partition, Batch: a.Batch, Acks: a.Acks, Done: func(answer *replica.Append) {
				go func() {
					s.sleepDelay()
					a.BaseOffset, a.Err = answer.BaseOffset, answer.Err
					a.Done(a)
				}()
			}})
		}
		s.gateways[to.ID-1].replicas.Produce(received)
	}()
}

func newSite(t testing.TB, delay time.Duration) *testSite {
	ctx, stop := context.WithCancel(t.Context())
	s := &testSite{t: t, delay: delay, used: sitePartitions, pause: 1, image: metadata.NewImage(), stop: stop, rng: rand.New(rand.NewPCG(siteSeed, 0))}
	for i := range 3 {
		g := &siteGateway{card: vfstest.NewSlowCard(vfs.OS)}
		var err error
		if g.store, err = segstore.Open(segstore.Config{Dir: t.TempDir(), FS: g.card, MaxBytes: 64 << 20}); err != nil {
			t.Fatal(err)
		}
		g.replicas = replica.NewManager(replica.Config{Store: g.store, Peers: s, Controller: s, MinInsync: controller.MinInsync,
			Slow: func(n metadata.NodeID) bool { return int32(n) == s.slow.Load() }})
		s.running.Go(func() { g.replicas.Run(ctx) })
		s.gateways = append(s.gateways, g)
		r := s.propose(metadata.Change{Register: &metadata.Register{Name: fmt.Sprint("g", i+1), Address: "x", Weight: 1,
			StoreID: fmt.Sprintf("%x", g.store.ID()), StoreIncarnation: g.store.Incarnation()}})
		if r.Err() != nil {
			t.Fatal(r.Err())
		}
		if err := g.replicas.Registered(r.Node, r.Incarnation); err != nil {
			t.Fatal(err)
		}
		g.f = New(Config{Store: g.store, Leader: g.replicas, Image: g.replicas.Image, Changed: g.replicas.Watch, MinInsync: func(metadata.PartitionID) int { return 2 }})
		s.running.Go(func() { g.f.Run(ctx) })
		g.acc = ingest.New(ingest.Config{Store: g.store, Journal: g.f})
	}
	c := metadata.DefaultStreamConfig("s")
	c.Partitions, c.MinInsync, c.CommitWindow, c.Replicas, c.Codec = sitePartitions, 2, 0, 3, metadata.CodecNone // encoders are pooled, and can't be used in another bubble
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

// commits returns the number of commits of all gateways.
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

// run publishes with this number of devices. After the duration warmUp it measures for the duration span. It returns the
// sorted latencies of the messages, and the number of commits of all gateways.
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

// The latency and the number of commits of a site whose cards take 4.3 ms for a commit. A single device waits for one
// commit and the network. Several devices share commits. Without the group-commit delay (segstore), 16 devices need 0.75
// commits per message, with a median latency of 17 ms. With it they need 0.43 to 0.48, and 10.5 to 12.9 ms, depending on
// the order of the goroutines. With one partition, all share a round (replica): without rounds they need 0.4, and 9.3 ms.
func TestLatencyAndCommits(t *testing.T) {
	for _, r := range []struct {
		devices    int
		partitions int32
		median     time.Duration // at most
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
		t.Fatal("no message was confirmed")
	}
	return sorted[len(sorted)/2]
}

// The cards stall once, so the partition is late. Records arrive faster than its leader takes single ones. The latency returns
// to that of a few commits. Without deferred batches (ingest) it stays at 190 ms.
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
