package forward

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// inBubble runs a test in simulated time.
func inBubble(t *testing.T, test func(t *testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// testGateway is a gateway with a real store, Accumulator and Forwarder. All partitions have a fake leader.
type testGateway struct {
	t   *testing.T
	dir string

	mu            sync.Mutex
	leaders       map[metadata.PartitionID]*fakeLeader
	leaderErr     error                          // error returned by the leaders; nil if they are healthy
	partitionErrs map[metadata.PartitionID]error // per-partition overrides of leaderErr
	pending       []*replica.Append              // requests awaiting a response
	image         *metadata.Image
	lagging       *metadata.Image // if not nil, the leaders' metadata is older than image
	changed       chan struct{}
	minInsync     int
	lastBatch     []byte // that a leader has accepted

	othersTopics            []string // of the records that other gateways have stored, by offset
	seenEnd, endBeforeLapse int64    // in othersTopics
	lapsedAt                time.Time
	checks                  int           // calls of findLatest
	checkTime               time.Duration // how long each takes

	store *segstore.Store
	f     *Forwarder
	acc   *ingest.Accumulator
	stop  func()
}

// errNoResponse, when used as leaderErr or in partitionErrs, makes the leaders unresponsive.
var errNoResponse = errors.New("no response")

func newGateway(t *testing.T, minInsync int, streams ...string) *testGateway {
	g := &testGateway{t: t, dir: t.TempDir(), leaders: map[metadata.PartitionID]*fakeLeader{}, partitionErrs: map[metadata.PartitionID]error{},
		changed: make(chan struct{}, 1), minInsync: minInsync, image: metadata.NewImage()}
	for _, name := range streams {
		c := metadata.DefaultStreamConfig(name)
		c.Partitions, c.CommitWindow, c.Codec = 2, 0, metadata.CodecNone // encoders are pooled and can't be shared across bubbles
		g.image.Streams[name] = &metadata.StreamState{Config: c, Partitions: make([]metadata.PartitionState, 2)}
	}
	g.open()
	t.Cleanup(func() { g.close() })
	return g
}

func (g *testGateway) open() {
	var err error
	if g.store, err = segstore.Open(segstore.Config{Dir: g.dir}); err != nil {
		g.t.Fatal(err)
	}
	g.f = New(Config{Leader: g, FindLatest: g.findLatest,
		Image:     func() *metadata.Image { g.mu.Lock(); defer g.mu.Unlock(); return g.image },
		MinInsync: func(metadata.StreamConfig, int) int { return g.minInsync }})
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- g.f.Run(ctx) }()
	g.acc = ingest.New(ingest.Config{Store: g.store, Journal: g.f})
	g.stop = func() {
		cancel()
		if err := <-ended; err != nil {
			g.t.Error(err)
		}
		g.acc.Close()
		if err := g.store.Close(); err != nil {
			g.t.Error(err)
		}
	}
}

func (g *testGateway) close() {
	if g.stop != nil {
		g.stop()
		g.stop = nil
	}
}

// Image implements SiteLeader.
func (g *testGateway) Image() *metadata.Image {
	g.mu.Lock()
	defer g.mu.Unlock()
	return cmp.Or(g.lagging, g.image)
}

// Watch implements SiteLeader.
func (g *testGateway) Watch() (<-chan struct{}, func()) { return g.changed, func() {} }

// LastLapse implements SiteLeader.
func (g *testGateway) LastLapse() (time.Time, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lapsedAt, !g.lapsedAt.IsZero()
}

// SeenEnd implements SiteLeader.
func (g *testGateway) SeenEnd(metadata.PartitionID) (end, beforeLapse int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.seenEnd, g.endBeforeLapse
}

// Deliver implements Leader.
func (g *testGateway) Deliver(batches []*replica.Append) {
	g.mu.Lock()
	var ready []*replica.Append
	for _, a := range batches {
		err := g.leaderErr
		if e, ok := g.partitionErrs[a.Partition]; ok {
			err = e
		}
		a.BaseOffset, a.Err = -1, err
		if err == errNoResponse {
			g.pending = append(g.pending, a)
			continue
		}
		if err == nil {
			a.Err = g.leader(a.Partition).accept(a.Batch)
			g.lastBatch = slices.Clone(a.Batch)
		}
		ready = append(ready, a)
	}
	g.mu.Unlock()
	for _, a := range ready {
		a.Done(a)
	}
}

func (g *testGateway) leader(p metadata.PartitionID) *fakeLeader {
	l := g.leaders[p]
	if l == nil {
		l = &fakeLeader{producers: map[int64]int32{}}
		g.leaders[p] = l
	}
	return l
}

// setLeaderError sets the error returned by all leaders. nil makes them healthy.
func (g *testGateway) setLeaderError(err error) {
	g.mu.Lock()
	g.leaderErr = err
	g.mu.Unlock()
}

// elect makes another gateway the leader of all partitions.
func (g *testGateway) elect() {
	g.mu.Lock()
	g.image = g.image.Clone()
	for name, x := range g.image.Streams {
		x = x.Clone()
		for i := range x.Partitions {
			x.Partitions[i].LeaderEpoch++
			x.Partitions[i].Leader = 2
		}
		g.image.Streams[name] = x
	}
	g.mu.Unlock()
	g.changed <- struct{}{}
}

// failPending fails the outstanding requests with ErrUnreachable.
func (g *testGateway) failPending() {
	g.mu.Lock()
	pending := g.pending
	g.pending = nil
	g.mu.Unlock()
	for _, a := range pending {
		a.Err = replica.ErrUnreachable
		a.Done(a)
	}
}

// recordsOf returns the numbers of the records that the leader of p has.
func (g *testGateway) recordsOf(p metadata.PartitionID) []int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.leader(p).log)
}

// publish appends the records numbered first to last to a partition.
func (g *testGateway) publish(p metadata.PartitionID, first, last int64, c ingest.Completion) {
	g.t.Helper()
	for n := first; n <= last; n++ {
		if err := g.append(p, n, c); err != nil {
			g.t.Fatalf("record %d: %v", n, err)
		}
	}
}

// append appends record n to a partition.
func (g *testGateway) append(p metadata.PartitionID, n int64, c ingest.Completion) error {
	var from ingest.Sender
	from.Reviewer, _ = c.(ingest.Reviewer)
	return g.acc.AppendFrom(g.t.Context(), from, p, &batch.Record{Value: binary.BigEndian.AppendUint64(nil, uint64(n))}, c, uint64(n))
}

// await waits until ok returns true. name describes the condition.
func (g *testGateway) await(name string, ok func() bool) {
	g.t.Helper()
	if !await.Until(ok) {
		g.t.Fatalf("waiting for %s took too long; status: %+v", name, g.f.Status())
	}
}

// wantRecords waits until the leader of p has records 1 to last, and checks that it has each exactly once and
// in order.
func (g *testGateway) wantRecords(p metadata.PartitionID, last int64) {
	g.t.Helper()
	g.await(fmt.Sprintf("%d records at the leader of %s", last, p), func() bool { return int64(len(g.recordsOf(p))) >= last })
	for i, n := range g.recordsOf(p) {
		if n != int64(i+1) {
			g.t.Fatalf("%s: got record %d at position %d, want %d; all: %v", p, n, i, i+1, g.recordsOf(p))
		}
	}
}

// responses is a Completion that records all responses.
type responses struct {
	mu     sync.Mutex
	seqs   []uint64
	failed map[uint64]error
}

func (r *responses) Complete(seq uint64, _ int64, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seqs = append(r.seqs, seq)
	if err != nil {
		if r.failed == nil {
			r.failed = map[uint64]error{}
		}
		r.failed[seq] = err
	}
	return true
}

func (r *responses) Flush() {}

func (r *responses) count() (all, failed int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.seqs), len(r.failed)
}

// reached returns a condition for await that holds once there are at least n responses.
func (r *responses) reached(n int) func() bool {
	return func() bool { all, _ := r.count(); return all >= n }
}
