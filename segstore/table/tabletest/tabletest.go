// Package tabletest runs the gateways of a site in one process, for testing tables. Start with [New].
//
// Stores, replication and tables are real. The quorum and the network are replaced by direct function calls.
// Use it with testing/synctest.
package tabletest

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/forward"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
	"cistern/segstore/table"
	"cistern/segstore/vfs/vfstest"
)

// Site is a site with one table.
type Site struct {
	Gateways []*Gateway

	t      testing.TB
	config table.Config
	attach Attach       // may be nil
	flush  atomic.Int64 // see SlowDown

	mu    sync.Mutex
	image *metadata.Image
}

// Gateway is one gateway of a Site. Its fields are replaced each time it starts.
type Gateway struct {
	Name     string
	Table    *table.Table
	Replicas *replica.Manager
	Store    *segstore.Store
	Records  *ingest.Accumulator
	Delays   *vfstest.SlowDisk // of its disk; none at first
	Faults   *vfstest.Faulty   // likewise

	disk *vfstest.PowerCut
	stop func() // nil while the gateway is stopped
	cut  bool   // the gateway can't reach the others
}

// New returns a site with running gateways. c must set the table's Name and may set MaxBytes, Monotonic and Choose.
func New(t testing.TB, gateways int, c table.Config) *Site { return NewWith(t, gateways, c, nil) }

// Attach opens another part of a gateway each time that starts, and returns the function that runs it.
type Attach func(*Site, *Gateway) (run func(context.Context) error)

// NewWith is like New, for gateways with another part.
func NewWith(t testing.TB, gateways int, c table.Config, attach Attach) *Site {
	s := &Site{t: t, config: c, attach: attach, image: metadata.NewImage()}
	for i := range gateways {
		g := &Gateway{Name: fmt.Sprint("g", i+1), disk: vfstest.NewPowerCut()}
		s.Gateways = append(s.Gateways, g)
		s.Start(g)
	}
	stream := table.Stream(c.Name)
	stream.Codec = metadata.CodecNone // encoders are pooled and can't be shared across synctest bubbles
	if r := s.Propose(metadata.Change{PutStream: &metadata.PutStream{Config: stream}}); r.Err() != nil {
		t.Fatal(r.Err())
	}
	return s
}

// Close stops all gateways.
func (s *Site) Close() {
	for _, g := range s.Gateways {
		if g.IsOn() {
			s.Stop(g)
		}
	}
	time.Sleep(time.Minute) // let the last requests finish
}

// IsOn reports whether the gateway is running.
func (g *Gateway) IsOn() bool { return g.stop != nil }

// SlowDown makes each flush of every gateway take the given time, as if gossip had reported it.
func (s *Site) SlowDown(flush time.Duration) {
	s.flush.Store(int64(flush))
	for _, g := range s.Gateways {
		g.Delays.SetFlush(flush)
	}
}

func (s *Site) slowFlush(metadata.NodeID) time.Duration { return time.Duration(s.flush.Load()) }

// Partition returns the ID of the table's partition.
func (s *Site) Partition() metadata.PartitionID {
	return metadata.PartitionID{Stream: metadata.TablePrefix + s.config.Name}
}

// Image returns the metadata of the site.
func (s *Site) Image() *metadata.Image {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.image
}

// Propose changes the site's metadata and applies it on all running gateways that are not cut off.
func (s *Site) Propose(c metadata.Change) metadata.Result {
	s.mu.Lock()
	defer s.mu.Unlock()
	image, r := controller.Apply(s.image, s.image.Index+1, c)
	s.image = image
	for _, g := range s.Gateways {
		if g.IsOn() && !g.cut {
			s.apply(g)
		}
	}
	return r
}

// apply applies the site's metadata on a gateway. s.mu must be held.
func (s *Site) apply(g *Gateway) {
	if err := g.Replicas.Apply(s.image); err != nil {
		s.t.Error(err)
	}
}

// Decide applies the changes that the controller considers due.
func (s *Site) Decide() {
	var live []controller.Liveness
	for _, g := range s.Gateways {
		live = append(live, controller.Liveness{Name: g.Name, Alive: g.IsOn() && !g.cut, For: time.Hour})
	}
	for _, c := range controller.Decide(time.Now(), s.Image(), live, controller.DefaultPolicy()) {
		s.Propose(c)
	}
}

// Start starts and registers a gateway.
func (s *Site) Start(g *Gateway) {
	must := func(err error) {
		if err != nil {
			s.t.Fatal(err)
		}
	}
	g.Faults = vfstest.NewFaulty(g.disk)
	g.Delays = &vfstest.SlowDisk{FS: g.Faults}
	var err error
	g.Store, err = segstore.Open(segstore.Config{Dir: "store", FS: g.Delays, SegmentBytes: segstore.MinSegmentBytes, MaxBytes: 1000 * segstore.MinSegmentBytes})
	must(err)
	p := &peers{s, g}
	g.Replicas = replica.NewManager(replica.Config{Store: g.Store, Peers: p, Controller: p, MinInsync: controller.MinInsync, SlowFlush: s.slowFlush})
	f := forward.New(forward.Config{Leader: g.Replicas, Image: g.Replicas.Image, MinInsync: controller.MinInsync})
	records := ingest.New(ingest.Config{Store: g.Store, Journal: f})
	c := s.config
	c.Store = g.Store
	c.Records = records
	c.Replicas = g.Replicas
	g.Records = records
	g.Table = table.New(c)
	parts := []func(context.Context) error{g.Replicas.Run, f.Run, g.Table.Run}
	if s.attach != nil {
		parts = append(parts, s.attach(s, g))
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range parts {
		running.Go(func() { must(run(ctx)) })
	}
	store := g.Store
	s.mu.Lock()
	g.cut = false
	g.stop = func() {
		records.Close()
		cancel()
		running.Wait()
		must(store.Close())
	}
	s.mu.Unlock()
	s.register(g)
}

func (s *Site) register(g *Gateway) {
	r := s.Propose(metadata.Change{Register: &metadata.Register{Name: g.Name, Address: "x",
		StoreID: fmt.Sprintf("%x", g.Store.ID()), StoreIncarnation: g.Store.Incarnation()}})
	if r.Err() != nil {
		s.t.Fatal(r.Err())
	}
	if err := g.Replicas.Registered(r.Node, r.Incarnation); err != nil {
		s.t.Fatal(err)
	}
}

// Stop stops a gateway.
func (s *Site) Stop(g *Gateway) { s.end(g, g.disk) }

// Crash cuts a gateway's power. seed selects which unsynced writes survive on its disk.
func (s *Site) Crash(g *Gateway, seed uint64) {
	s.end(g, g.disk.Crash(seed, vfstest.Tear{Unsynced: vfstest.Mixed}))
}

// end stops a gateway and replaces its disk.
func (s *Site) end(g *Gateway, after *vfstest.PowerCut) {
	s.mu.Lock()
	stop := g.stop
	g.stop = nil
	s.mu.Unlock()
	stop()
	g.disk = after
	s.fence(g)
}

func (s *Site) fence(g *Gateway) {
	m, _ := s.Image().Member(g.Name)
	s.Propose(metadata.Change{Fence: &metadata.Fence{Node: m.ID, Incarnation: m.Incarnation}})
}

// Cut disconnects a gateway from the others and fences it.
func (s *Site) Cut(g *Gateway) {
	s.CutSilently(g)
	s.fence(g)
}

// CutSilently disconnects a gateway from the others without fencing it, as in a site that has no quorum.
func (s *Site) CutSilently(g *Gateway) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.cut = true
}

// Reconnect reverses CutSilently.
func (s *Site) Reconnect(g *Gateway) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.cut = false
	s.apply(g)
}

// ReconnectUninformed is like Reconnect, but leaves the gateway with its old metadata until the next change.
func (s *Site) ReconnectUninformed(g *Gateway) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.cut = false
}

// Heal reverses a Cut.
func (s *Site) Heal(g *Gateway) {
	s.Reconnect(g)
	s.register(g)
}

// peers sends one gateway's requests to the others.
type peers struct {
	s    *Site
	from *Gateway
}

// at returns a gateway's replica manager, or nil if the gateway is unreachable.
func (p *peers) at(to metadata.NodeID) *replica.Manager {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	g := p.s.Gateways[to-1]
	partitioned := g != p.from && (g.cut || p.from.cut)
	if !g.IsOn() || partitioned {
		return nil
	}
	return g.Replicas
}

// Propose implements replica.Controller.
func (p *peers) Propose(_ context.Context, c metadata.Change) (metadata.Result, error) {
	p.s.mu.Lock()
	cut := p.from.cut
	p.s.mu.Unlock()
	if cut {
		return metadata.Result{}, replica.ErrNoLeader
	}
	return p.s.Propose(c), nil
}

// Fetch and the methods that follow implement replica.Peers.
func (p *peers) Fetch(ctx context.Context, to metadata.Member, r *replica.FetchRequest) (*replica.FetchResponse, error) {
	m := p.at(to.ID)
	if m == nil {
		return nil, replica.ErrNoLeader
	}
	a := m.Fetch(ctx, r)
	return a, ctx.Err()
}

func (p *peers) RepairFetch(_ context.Context, to metadata.Member, r *replica.RepairFetchRequest) (*replica.RepairFetchResponse, error) {
	m := p.at(to.ID)
	if m == nil {
		return nil, replica.ErrNoLeader
	}
	return m.RepairFetch(r), nil
}

func (p *peers) Read(ctx context.Context, to metadata.Member, r *replica.ReadRequest) (*replica.ReadResponse, error) {
	m := p.at(to.ID)
	if m == nil {
		return nil, replica.ErrNoLeader
	}
	return m.Read(ctx, r), ctx.Err()
}

func (p *peers) Produce(to metadata.Member, batches []*replica.Append) {
	go func() {
		if m := p.at(to.ID); m != nil {
			m.Produce(batches)
			return
		}
		for _, a := range batches {
			a.BaseOffset = -1
			a.Err = replica.ErrNoLeader
			a.Done(a)
		}
	}()
}
