package fullstack

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	agentsite "cistern/agent/site"
	"cistern/agent/uplink"
	"cistern/bridge/downlink"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/bridge/mqtt"
	"cistern/bridge/status"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/forward"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
	"cistern/segstore/replica/repair"
	"cistern/segstore/replica/sitelog"
	"cistern/segstore/table"
	"cistern/segstore/vfs/vfstest"
)

// gateway holds the state that outlives a process. It is guarded by site.mu.
type gateway struct {
	s           *site
	name        string
	flushTime   time.Duration // the longest flush of its disk
	clockError  atomic.Int64  // how far its wall clock is ahead, in nanoseconds
	hasSlowDisk atomic.Bool   // what it last told the others

	process       *process          // nil while it is down
	disk          *vfstest.PowerCut // the disk of the running process, or of the next one
	disksReplaced int               // number of disk replacements
	starts        uint64
	lastImage     *metadata.Image
	cut           map[*gateway]bool
	outages       int // number of uplink outages in progress
}

func newGateway(s *site, name string, flushTime time.Duration) *gateway {
	return &gateway{s: s, name: name, flushTime: flushTime, disk: vfstest.NewPowerCut(), lastImage: metadata.NewImage(), cut: map[*gateway]bool{}}
}

// running returns the gateway's process, or nil if it is down.
func (g *gateway) running() *process {
	g.s.mu.Lock()
	defer g.s.mu.Unlock()
	return g.process
}

// process holds the components of a gateway, wired together as in package agent.
type process struct {
	s    *site
	g    *gateway
	ctx  context.Context
	stop context.CancelFunc
	log  *slog.Logger

	stopping    atomic.Bool   // the process no longer registers
	hasReplicas atomic.Bool   // the process has registered, and opened its replicas
	done        chan struct{} // closed once the store has been closed

	pause freeze // of all input and output
	stall freeze // of the disk

	failedReads     atomic.Int64
	unsyncedHeaders atomic.Int64              // segments whose first write awaits its flush
	unwritableSince atomic.Pointer[time.Time] // the first failed write since this was last cleared

	faultyFS   *vfstest.Faulty
	duringSync atomic.Pointer[func()] // called once, during the next flush
	store      *segstore.Store
	replicas   *replica.Manager
	forward    forward.Journal
	ingest     *ingest.Accumulator
	table      *table.Table
	cursors    *uplink.Cursors
	orphans    *uplink.Orphans
	retirer    *uplink.Retirer
	drain      *drain.Drainer
	logs       *sitelog.Logs // nil in runs without commands, as are the next three fields
	sessions   *table.Table
	mqtt       *mqtt.Server
	downlink   *downlink.Downlink
	parts      []func(context.Context) error

	config     streamConfig
	storeID    string
	start      uint64
	booted     time.Time
	dialDoneAt time.Time // requests to other gateways are delayed until this time
	lastStop   *metadata.Image
	lost       []metadata.PartitionID // partitions with lost records that the site does not know about yet

	mu       sync.Mutex
	image    *metadata.Image
	watchers []chan struct{}
	arrivals map[*gateway]chan struct{} // closed when the last Produce request has arrived
	uplinks  []net.Conn
}

// boot starts a process on the gateway's disk, unless one is already running.
func (g *gateway) boot() {
	s := g.s
	s.mu.Lock()
	if g.process != nil {
		s.mu.Unlock()
		return
	}
	g.starts++
	p := &process{s: s, g: g, log: s.log.With("gateway", g.name), faultyFS: vfstest.NewFaulty(g.disk), storeID: fmt.Sprint(g.name, g.disksReplaced), start: g.starts,
		lastStop: g.lastImage, image: metadata.NewImage(), arrivals: map[*gateway]chan struct{}{},
		config: s.config, done: make(chan struct{})}
	s.mu.Unlock()
	p.ctx, p.stop = context.WithCancel(context.Background())
	p.booted, p.dialDoneAt = time.Now(), time.Now().Add(s.upTo(2500*time.Millisecond))
	p.log.Info("boots")
	p.openStore()
	p.openReplicas()
	sink := p.openDrain()
	p.parts = []func(context.Context) error{p.store.Run, p.replicas.Run, p.forward.Run, p.table.Run, p.drain.Run, p.cursors.Run, p.orphans.Run, p.retire}
	if !s.standalone {
		p.parts = append(p.parts, p.follow)
	}
	if s.hasCommands {
		p.parts = append(p.parts, p.openDownlink(sink)...)
	}
	s.mu.Lock()
	g.process = p
	s.mu.Unlock()
	s.running.Go(p.run)
}

func (p *process) must(err error) {
	if err != nil && p.ctx.Err() == nil {
		p.s.t.Errorf("gateway %s: %v", p.g.name, err)
	}
}

func (p *process) openStore() {
	var err error
	p.store, err = segstore.Open(segstore.Config{Dir: "store", FS: slowFS{p.faultyFS, p}, MaxBytes: p.s.diskBytes, SegmentBytes: p.s.segmentBytes(),
		Clock: segstore.Clock{Wall: p.g.wallClock, Sleep: func(time.Duration) {}}, Logger: p.log})
	if err != nil {
		panic(fmt.Sprintf("%s, gateway %s: %v", p.s.stream.Name, p.g.name, err))
	}
	p.lost = slices.DeleteFunc(replica.Unclean(p.store), func(id metadata.PartitionID) bool { return metadata.IsGatewayLocal(id.Stream) })
	if _, ignoresFsync := p.s.intervals[ignoredFsync]; len(p.lost) > 0 && !ignoresFsync && !p.s.hasCounted(bitRot) {
		p.s.t.Errorf("gateway %s lost acknowledged records of %v, although its disk kept all synced writes", p.g.name, p.lost)
	}
}

func (p *process) openReplicas() {
	p.replicas = replica.NewManager(replica.Config{Store: p.store, Peers: p, Controller: p, MinInsync: controller.MinInsync, Slow: p.isSlow,
		Standalone: p.s.standalone, Logger: p.log})
	p.forward = forward.New(forward.Config{Leader: p.replicas, Image: p.latestImage, Changed: p.replicas.Watch, MinInsync: controller.MinInsync, Logger: p.log})
	if p.s.standalone {
		p.forward = forward.NewDirect(p.store, p.replicas, p.latestImage)
		p.openStandalone()
	}
	p.ingest = ingest.New(ingest.Config{Store: p.store, Journal: p.forward, Logger: p.log})
	p.table = table.New(table.Config{Name: tableName, Store: p.store, Records: p.ingest, Replicas: p.replicas, Logger: p.log})
}

// latestImage returns the process's metadata, or the metadata from the last shutdown if that is newer.
func (p *process) latestImage() *metadata.Image {
	if image := p.Image(); image.Index >= p.lastStop.Index {
		return image
	}
	return p.lastStop
}

func (p *process) upstreamConfig() kafka.Config {
	return kafka.Config{Brokers: p.s.upstream.cluster.ListenAddrs(), ClientID: p.g.name, Dial: p.dialUpstream}
}

// batchBytes returns the size of the process's merged batches. It varies between gateways and between
// restarts, so that a drainer splits its batches at different boundaries than its predecessor did.
func (p *process) batchBytes() int {
	sizes := []int{math.MaxInt32, 200, 500}
	return sizes[(slices.Index(p.s.gateways, p.g)+int(p.start))%len(sizes)]
}

func (p *process) openDrain() *kafkasink.Sink {
	now := p.g.steadyClock()
	sink, err := kafkasink.New(kafkasink.Config{Client: p.upstreamConfig(), Site: "site", StreamTopic: p.topicOf, Now: now, Logger: p.log})
	p.must(err)
	cursors := uplink.CursorsConfig{Store: p.store, Replicas: p.replicas, Quorum: p, Propose: p.proposeChecked, Standalone: p.s.standalone, Logger: p.log,
		EffectiveConfig: func(c metadata.StreamConfig) metadata.StreamConfig { return c },
		Add:             func(log drain.Log, session drain.ProducerSession) error { return p.drain.Add(log, session) },
		Remove:          func(id metadata.PartitionID) <-chan struct{} { return p.drain.Remove(id) }}
	p.cursors = uplink.NewCursors(cursors)
	p.retirer = uplink.NewRetirer(p.cursors, p.latestImage, p.declares)
	p.drain = drain.New(drain.Config{Sink: sinktest.Preferring(sink, p.batchBytes()), AddsIDs: true, State: p.cursors, DLQ: &sinktest.DLQ{}, CutOff: p.cursors.IsCutOff, Repairer: p.replicas.Repairer(), Now: now, Logger: p.log,
		IsUndeclared:         p.retirer.IsUndeclaredHere,
		OnPossibleDuplicates: p.markPossibleDuplicates,
		AwaitsOlder:          func(id metadata.PartitionID) bool { return p.orphans.AwaitsOlder(id) },
		OnCursor:             func(id metadata.PartitionID, offset int64) { p.replicas.SetCursor(p.store.Log(id), offset) }})
	for _, log := range p.store.Logs() {
		if c, _ := p.store.Stream(log.Partition().Stream); c.Drains() {
			p.must(uplink.RestoreReleased(p.store, log))
		}
	}
	if p.s.standalone {
		p.must(p.store.SetWithoutReplicas())
	}
	p.orphans = uplink.NewOrphans(uplink.OrphansConfig{CursorsConfig: cursors, Cursors: p.cursors, Drain: p.drain, PeerDrain: p.drainOf})
	p.must(p.orphans.Update(p.ctx))
	return sink
}

// isSlow and drainOf stand in for gossip.
func (p *process) isSlow(n metadata.NodeID) bool {
	m, isMember := p.Image().Members[n]
	return isMember && p.s.gatewayOf(m).hasSlowDisk.Load()
}

func (p *process) drainOf(n metadata.NodeID) (uplink string, stopped bool) {
	m, isMember := p.Image().Members[n]
	if !isMember {
		return status.UplinkDown, false
	}
	g := p.s.gatewayOf(m)
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	if g.process == nil || g.outages > 0 {
		return status.UplinkDown, false
	}
	return status.UplinkUp, false
}

// run runs all components until the process stops.
func (p *process) run() {
	var parts sync.WaitGroup
	for _, part := range p.parts {
		parts.Go(func() { p.must(part(p.ctx)) })
	}
	parts.Wait()
	p.ingest.Close()
	_ = p.store.Close() // fails after a crash, because the disk has no power
	close(p.done)
}

// follow registers the process and applies the site's metadata.
func (p *process) follow(ctx context.Context) error {
	changed, _ := p.Watch()
	var node metadata.NodeID
	var incarnation, storeIncarnation uint64
	saved := metadata.NewImage()
	for before := p.Image(); ctx.Err() == nil; {
		p.receive(p.s.image())
		image := p.Image()
		if err := p.replicas.Apply(image); err != nil {
			p.log.Warn("cannot open replica", "error", err)
		} else if incarnation > 0 {
			p.hasReplicas.Store(true)
		}
		p.cursors.UpdateReleased(before, image)
		if image != before {
			_ = uplink.SaveCursors(p.store, p.g.name, saved, image) // on error, the values are saved with a later commit
			saved = image
		}
		before = image
		m, r := image.Members[node], p.registration()
		due := r.StoreIncarnation != storeIncarnation || m.Incarnation > incarnation || m.Incarnation == incarnation && m.Fenced
		healthy := !p.store.Stats().Failed && !p.stopping.Load()
		if due && healthy && image.Index > 0 {
			if result, err := p.register(ctx, r); err == nil {
				node, incarnation, storeIncarnation = result.Node, result.Incarnation, r.StoreIncarnation
				continue
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(500 * time.Millisecond):
		}
	}
	return nil
}

func (p *process) registration() metadata.Register {
	return metadata.Register{Name: p.g.name, Address: p.g.name, StoreID: p.storeID, StoreIncarnation: p.start*metadata.StartStep + uint64(p.store.Stats().Failures)}
}

func (p *process) isRegisteredAs(m metadata.Member) bool {
	r := p.registration()
	return m.StoreID == r.StoreID && m.StoreIncarnation == r.StoreIncarnation
}

func (p *process) register(ctx context.Context, r metadata.Register) (metadata.Result, error) {
	if p.declares(p.s.stream.Name) {
		r.Streams = []string{p.s.stream.Name}
	}
	r.Unclean = len(p.lost) > 0
	r.Unreplicated = agentsite.UnadoptedBacklog(p.store, p.Image())
	result, err := p.proposeChecked(ctx, metadata.Change{Register: &r})
	if err == nil && r.Unclean {
		p.s.count("unclean starts")
		if err = repair.MarkMissing(p.store, p.lost); err == nil {
			p.lost, err = nil, p.store.ForgetUnclean()
		}
	}
	if err == nil {
		_ = p.replicas.Registered(result.Node, result.Incarnation) // follow will call Apply again
	}
	return result, err
}

// crash crashes the gateway's process, if it is running.
func (g *gateway) crash(isPowerCut bool) bool {
	p := g.running()
	return p != nil && p.crash(isPowerCut)
}

// crash stops the process abruptly: from now on, its goroutines can reach neither the disk nor the network. A
// power cut may lose unsynced writes.
func (p *process) crash(isPowerCut bool) bool {
	p.log.Info("dies", "power_cut", isPowerCut)
	tear := vfstest.Tear{Unsynced: vfstest.Kept}
	if isPowerCut {
		tear.Unsynced = vfstest.Mixed
	}
	image, g := p.latestImage(), p.g
	p.s.mu.Lock()
	running := g.process == p
	if running {
		if isPowerCut && p.unsyncedHeaders.Load() > 0 {
			p.s.counts[cutDuringRoll]++
		}
		g.disk.CutAfter(0)
		g.process, g.disk, g.lastImage = nil, g.disk.Crash(p.s.rng.Uint64(), tear), image
	}
	p.s.mu.Unlock()
	p.stop()
	p.closeUplinks()
	return running
}
