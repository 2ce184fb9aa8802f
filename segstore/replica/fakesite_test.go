package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica/repair"
	"cistern/segstore/vfs"
)

// fakeSite is an in-process site. Its gateways have real managers and stores, but the controller and the
// network are fake.
type fakeSite struct {
	t testing.TB

	mu              sync.Mutex
	image           *metadata.Image
	gateways        []*fakeGateway // indexed by node ID - 1
	noRepairFetches bool           // repair fetches get no response
	segmentBytes    int64          // 0 means the default

	listed    atomic.Int64 // total number of partitions listed in Fetch requests
	loseEvery atomic.Int64 // drop every nth Fetch response; 0 drops none
	responses atomic.Int64
}

type fakeGateway struct {
	site  *fakeSite
	node  metadata.NodeID
	dir   string
	disk  *fakeDisk
	store *segstore.Store
	m     *Manager
	stop  func()
	dead  bool
	// incarnationsLost is added to the store's incarnation. A store restored from an older disk image has a
	// lower incarnation than the one the site knows.
	incarnationsLost uint64
}

func newFakeSite(t testing.TB, gateways, partitions, minInsync int) *fakeSite {
	return newFakeSiteWithSegments(t, 0, gateways, partitions, minInsync)
}

func newFakeSiteWithSegments(t testing.TB, segmentBytes int64, gateways, partitions, minInsync int) *fakeSite {
	site := &fakeSite{t: t, image: metadata.NewImage(), segmentBytes: segmentBytes}
	for i := range gateways {
		g := &fakeGateway{site: site, node: metadata.NodeID(i + 1), dir: t.TempDir(), disk: &fakeDisk{FS: vfs.OS, unblock: make(chan struct{})}}
		site.gateways = append(site.gateways, g)
		g.start()
	}
	c := metadata.DefaultStreamConfig("s")
	c.Partitions, c.MinInsync = int32(partitions), minInsync
	site.propose(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	t.Cleanup(func() {
		for _, g := range site.gateways {
			if !g.dead {
				g.kill()
			}
		}
	})
	return site
}

// newFilledSite returns a site with committed batches of ten records each in testPartition.
func newFilledSite(t testing.TB, gateways, partitions, minInsync, batches int) (site *fakeSite, sent [][]byte) {
	site = newFakeSite(t, gateways, partitions, minInsync)
	sent = site.fill(&fakeProducer{id: 1<<40 + 7}, batches)
	site.awaitEqualLogs(testPartition, int64(10*batches))
	return site, sent
}

// roles selects a gateway by its role for testPartition.
var roles = map[string]func(*fakeSite) *fakeGateway{
	"leader":   func(site *fakeSite) *fakeGateway { return site.leader(testPartition) },
	"follower": (*fakeSite).follower,
}

func (site *fakeSite) follower() *fakeGateway { return site.others(site.leader(testPartition))[0] }

// inBubble runs a test with a fake clock that advances only when all goroutines are blocked, so a slow host
// cannot cause timeouts.
func inBubble(test func(*testing.T)) func(*testing.T) {
	return func(t *testing.T) { synctest.Test(t, test) }
}

// propose applies a change and passes the new metadata to all running gateways.
func (site *fakeSite) propose(c metadata.Change) metadata.Result {
	site.mu.Lock()
	image, r := controller.Apply(site.image, site.image.Index+1, c)
	site.image = image
	var to []*Manager
	for _, g := range site.gateways {
		if !g.dead && g.m != nil {
			to = append(to, g.m)
		}
	}
	site.mu.Unlock()
	for _, m := range to {
		if err := m.Apply(image); err != nil {
			site.t.Error(err)
		}
	}
	return r
}

// change applies a change and fails the test if the controller rejects it.
func (site *fakeSite) change(c metadata.Change) {
	site.t.Helper()
	if r := site.propose(c); r.Err() != nil {
		site.t.Fatal(r.Err())
	}
}

// addStream adds a stream whose records expire after a second, and returns its partition.
func (site *fakeSite) addStream(name string, replicas int) metadata.PartitionID {
	c := metadata.DefaultStreamConfig(name)
	c.RetentionTime, c.Replicas = time.Second, replicas
	site.change(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	return metadata.PartitionID{Stream: name}
}

func (site *fakeSite) state(p metadata.PartitionID) metadata.PartitionState {
	site.mu.Lock()
	defer site.mu.Unlock()
	return site.image.Partition(p).Clone()
}

func (g *fakeGateway) storeConfig() segstore.Config {
	return segstore.Config{Dir: g.dir, FS: g.disk, MaxBytes: 64 << 20, SegmentBytes: g.site.segmentBytes}
}

func (g *fakeGateway) start() {
	t := g.site.t
	store, err := segstore.Open(g.storeConfig())
	if err != nil {
		t.Fatal(err)
	}
	m := NewManager(Config{Store: store, Peers: fakePeers{g.site, g}, Controller: fakeController{g.site}, MinInsync: controller.MinInsync})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); m.Run(ctx) }()
	g.site.mu.Lock()
	g.store, g.m, g.dead = store, m, false
	g.site.mu.Unlock()
	g.stop = func() { cancel(); <-done }
	lost := Unclean(store)
	r := g.site.propose(metadata.Change{Register: &metadata.Register{Name: fmt.Sprint("g", g.node), Address: "x",
		StoreID: fmt.Sprintf("%x", store.ID()), StoreIncarnation: store.Incarnation() + g.incarnationsLost, Unclean: len(lost) > 0}})
	if r.Err() != nil || r.Node != g.node {
		t.Fatalf("register gateway %d: %+v", g.node, r)
	}
	if err := repair.MarkMissing(store, lost); err != nil {
		t.Fatal(err)
	}
	if err := store.ForgetUnclean(); err != nil {
		t.Fatal(err)
	}
	if err := m.Registered(r.Node, r.Incarnation); err != nil {
		t.Fatal(err)
	}
}

// startEmpty starts a gateway with an empty disk.
func (g *fakeGateway) startEmpty() {
	g.site.t.Helper()
	g.dir = g.site.t.TempDir()
	g.start()
}

// kill stops a gateway. The controller does not notice until fence is called.
func (g *fakeGateway) kill() {
	g.stopProcess()
	g.store.Close()
}

// fail kills and fences a gateway.
func (g *fakeGateway) fail() {
	g.kill()
	g.site.fence(g)
}

func (g *fakeGateway) stopProcess() {
	g.site.mu.Lock()
	g.dead = true
	g.site.mu.Unlock()
	g.stop()
}

func (site *fakeSite) fence(g *fakeGateway) {
	site.mu.Lock()
	incarnation := site.image.Incarnation(g.node)
	site.mu.Unlock()
	site.change(metadata.Change{Fence: &metadata.Fence{Node: g.node, Incarnation: incarnation}})
}

// leader returns the gateway that leads p, or nil if p has no leader.
func (site *fakeSite) leader(p metadata.PartitionID) *fakeGateway {
	site.mu.Lock()
	defer site.mu.Unlock()
	if n := site.image.Partition(p).Leader; n != metadata.NoNode {
		return site.gateways[n-1]
	}
	return nil
}

// others returns all gateways except g.
func (site *fakeSite) others(g *fakeGateway) (all []*fakeGateway) {
	for _, o := range site.gateways {
		if o != g {
			all = append(all, o)
		}
	}
	return all
}

// fakeController applies changes immediately.
type fakeController struct{ site *fakeSite }

func (c fakeController) Propose(_ context.Context, change metadata.Change) (metadata.Result, error) {
	return c.site.propose(change), nil
}

// fakePeers calls the managers of other gateways.
type fakePeers struct {
	site *fakeSite
	from *fakeGateway
}

var errNoConnection = errors.New("no connection")

// manager returns a gateway's manager, or nil if either gateway is down.
func (p fakePeers) manager(n metadata.NodeID) *Manager {
	p.site.mu.Lock()
	defer p.site.mu.Unlock()
	if g := p.site.gateways[n-1]; !g.dead && !p.from.dead {
		return g.m
	}
	return nil
}

func (p fakePeers) Fetch(ctx context.Context, to metadata.Member, r *FetchRequest) (*FetchResponse, error) {
	m := p.manager(to.ID)
	if m == nil {
		return nil, errNoConnection
	}
	p.site.listed.Add(int64(len(r.Partitions)))
	a := m.Fetch(ctx, r)
	if p.site.losesResponse() {
		return nil, errNoConnection
	}
	for i := range a.Partitions {
		if part := &a.Partitions[i]; part.Err != nil { // like bridge/kafka/peer
			part.Err = fmt.Errorf("gateway %d: %w", to.ID, part.Err)
		}
	}
	return a, nil
}

func (site *fakeSite) losesResponse() bool {
	n := site.loseEvery.Load()
	return n > 0 && site.responses.Add(1)%n == 0
}

func (p fakePeers) RepairFetch(_ context.Context, to metadata.Member, r *RepairFetchRequest) (*RepairFetchResponse, error) {
	p.site.mu.Lock()
	noRepairFetches := p.site.noRepairFetches
	p.site.mu.Unlock()
	if m := p.manager(to.ID); m != nil && !noRepairFetches {
		return m.RepairFetch(r), nil
	}
	return nil, errNoConnection
}

func (fakePeers) Read(context.Context, metadata.Member, *ReadRequest) (*ReadResponse, error) {
	return nil, errNoConnection // tested in package sitelog
}

func (p fakePeers) Produce(to metadata.Member, batches []*Append) {
	if m := p.manager(to.ID); m != nil {
		m.Produce(batches)
		return
	}
	for _, a := range batches {
		a.fail(ErrUnreachable)
	}
}

func (site *fakeSite) setNoRepairFetches(on bool) {
	site.mu.Lock()
	defer site.mu.Unlock()
	site.noRepairFetches = on
}

// fakeProducer creates batches with consecutive sequence numbers.
type fakeProducer struct {
	id   int64
	next int32
}

func (f *fakeProducer) batch(t testing.TB, records int) []byte {
	b := batch.NewBuilder(metadata.CodecNone)
	for range records {
		if _, err := b.Append(&batch.Record{Value: fmt.Appendf(nil, "%d/%d", f.id, f.next)}); err != nil {
			t.Fatal(err)
		}
	}
	one, err := b.AppendTo(nil, batch.Producer{ID: f.id, Sequence: f.next})
	if err != nil {
		t.Fatal(err)
	}
	f.next += int32(records)
	return one
}

// deliver sends one batch from a gateway and returns the result.
func (g *fakeGateway) deliver(one []byte, p metadata.PartitionID) error {
	done := make(chan *Append, 1)
	g.m.Deliver([]*Append{{Partition: p, Batch: one, Acks: metadata.AcksAll, Done: func(a *Append) { done <- a }}})
	return await.Value(g.site.t, done, "a response to a batch").Err
}

// produce sends a batch from each running gateway in turn until it is acknowledged.
func (site *fakeSite) produce(one []byte, p metadata.PartitionID) {
	site.t.Helper()
	i := -1
	await.True(site.t, func() bool {
		i = (i + 1) % len(site.gateways)
		return !site.gateways[i].dead && site.gateways[i].deliver(one, p) == nil
	}, "a batch of %s to be acknowledged", p)
}

// fill stores batches of ten records each in testPartition and returns them.
func (site *fakeSite) fill(d *fakeProducer, batches int) (all [][]byte) {
	for range batches {
		one := d.batch(site.t, 10)
		site.produce(one, testPartition)
		all = append(all, one)
	}
	return all
}

// awaitEqualLogs waits until the logs of all running gateways are committed up to end, and then compares
// their bytes.
func (site *fakeSite) awaitEqualLogs(p metadata.PartitionID, end int64) {
	site.t.Helper()
	var first []byte
	for _, g := range site.gateways {
		if g.dead {
			continue
		}
		g.awaitEnd(p, end)
		all := readLog(site.t, g.store.Log(p))
		if first == nil {
			first = all
		} else if !bytes.Equal(first, all) {
			site.t.Fatalf("gateway %d has %d bytes that differ from the %d bytes of the first gateway", g.node, len(all), len(first))
		}
	}
}

// awaitEnd waits until a gateway's high watermark is end.
func (g *fakeGateway) awaitEnd(p metadata.PartitionID, end int64) {
	g.site.t.Helper()
	await.True(g.site.t, func() bool { return g.store.Log(p).HighWatermark() == end }, "the high watermark %d at gateway %d", end, g.node)
}

func (site *fakeSite) isInSync(g *fakeGateway) bool {
	state := site.state(testPartition)
	return state.InISR(g.node)
}

func (site *fakeSite) awaitInSync(g *fakeGateway) {
	site.t.Helper()
	await.True(site.t, func() bool { return site.isInSync(g) }, "gateway %d to be in sync", g.node)
}

// readLog returns all committed batches in a log.
func readLog(t testing.TB, log *segstore.Log) (all []byte) {
	for at := log.StartOffset(); at < log.HighWatermark(); {
		var err error
		n := len(all)
		if all, err = log.Read(at, all, 1<<20); err != nil {
			t.Fatal(err)
		}
		for rest := all[n:]; len(rest) > 0; {
			h := must(batch.ParseHeader(rest))
			at, rest = h.NextOffset(), rest[h.Size():]
		}
	}
	return all
}

func must(h batch.Header, err error) batch.Header {
	if err != nil {
		panic(err)
	}
	return h
}

// readAll returns all committed batches in testPartition.
func (g *fakeGateway) readAll() []byte { return readLog(g.site.t, g.store.Log(testPartition)) }

func (g *fakeGateway) wantLog(want []byte) {
	g.site.t.Helper()
	if got := g.readAll(); !bytes.Equal(got, want) {
		g.site.t.Errorf("gateway %d has %d bytes that differ from the expected %d", g.node, len(got), len(want))
	}
}

// damage flips a bit in each of the given batches on the gateway's disk.
func (g *fakeGateway) damage(batches ...[]byte) {
	t := g.site.t
	t.Helper()
	files, _ := filepath.Glob(filepath.Join(g.dir, "segments", "*"))
	for _, one := range batches {
		found := 0
		for _, path := range files {
			b, _ := os.ReadFile(path) // unreadable files are not counted
			if i := bytes.Index(b, one[batch.HeaderLen:]); i >= 0 {
				f, err := os.OpenFile(path, os.O_WRONLY, 0)
				if err == nil {
					_, err = f.WriteAt([]byte{b[i+5] ^ 0x10}, int64(i+5))
				}
				if err = errors.Join(err, f.Close()); err != nil {
					t.Fatal(err)
				}
				found++
			}
		}
		if found != 1 {
			t.Fatalf("found the batch in %d files of gateway %d, want 1", found, g.node)
		}
	}
}
