package sim

import (
	"fmt"
	"slices"
	"time"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
	"cistern/segstore/replica/mutanttest"
)

const stream = "s"

var partition = metadata.PartitionID{Stream: stream}

// gateway is a simulated gateway, with its disk and its current process.
type gateway struct {
	s              *Simulation
	n              int
	name           string
	disk           *disk
	disks          int           // number of disks so far
	suspectedUntil time.Duration // the failure detector reports it as down until this time
	noQuorum       bool          // it cannot reach the quorum
	failNextSync   bool          // the next sync will fail

	// The state of the current process.
	process           int // process number, starting at 1
	up                bool
	paused            bool
	inbox             []func() // messages that arrived while it was paused
	started           time.Duration
	image             *metadata.Image
	id                metadata.NodeID
	incarnation       uint64
	registering       bool
	part              *replica.Partition // nil if it has no replica
	pending           []pendingAppend    // ordered by end offset
	queued            []entry            // for the next commit
	committing        bool
	resetting         bool // the replica has not yet been told that its reset is synced
	fetches           int  // number of fetch requests
	ingress           ingress
	checked           int64 // offset up to which the checker has read its log
	rebuildsProducers bool
	divergedSince     time.Duration // when the leader was first found to lack committed batches of this gateway; 0 if it has them all
}

// ignoresFsync reports whether this is the gateway whose disk does not honor fsync. See Options.IgnoreFsync.
func (g *gateway) ignoresFsync() bool { return g.s.IgnoreFsync && g.n == 0 }

// pendingAppend is an append that is waiting for the high watermark to reach it.
type pendingAppend struct {
	base, end int64
	response  func(base int64, err error)
}

// boot starts a process from the data on disk, unless the gateway must stay dead.
func (g *gateway) boot() {
	s := g.s
	if slices.Contains(s.outage.dead, g) {
		return
	}
	if !s.isDisabled(WithoutIncarnations) || g.disk.starts == 0 {
		g.disk.starts++
	}
	g.process++
	g.up, g.paused, g.inbox, g.started = true, false, nil, s.now
	g.id, g.incarnation, g.registering = metadata.NoNode, 0, false
	g.part, g.pending, g.queued, g.committing, g.checked, g.divergedSince, g.rebuildsProducers = nil, nil, nil, false, 0, 0, false
	g.resetting = false
	g.image = s.quorum.images[s.random.IntN(g.imageIndex()+1)] // the stored metadata may be stale
	s.trace("%s boots: process %d, start %d, log %s", g.name, g.process, g.disk.starts, describeLog(&g.disk.log))
	g.ingress.open(g)
	g.register()
	g.fetch()
	g.tick()
	g.publishLoop()
	g.poll()
}

// imageIndex returns the index of the gateway's metadata.
func (g *gateway) imageIndex() int {
	if g.image == nil {
		return 0
	}
	return int(g.image.Index)
}

// crash stops the process. A power cut loses unsynced writes, whereas they usually survive a kill.
func (g *gateway) crash(powerCut bool) {
	s := g.s
	g.up = false
	if g.disk.log.crash(&s.loop, !powerCut && s.chance(0.7)) {
		s.count("crashes that lost unsynced batches")
	}
	if powerCut && g.ignoresFsync() {
		before := g.disk.log
		g.disk.loseCommits(&s.loop)
		s.check.recordRollback(&before, &g.disk.log)
	}
	s.trace("%s dies, power cut %v: log %s", g.name, powerCut, describeLog(&g.disk.log))
}

// register registers this process with the quorum, retrying until it succeeds.
func (g *gateway) register() {
	if g.registering {
		return
	}
	g.registering = true
	r := &metadata.Register{Name: g.name, Address: g.name + ":1", StoreID: g.disk.storeID, StoreIncarnation: g.disk.starts}
	g.propose(metadata.Change{Register: r}, func(r metadata.Result, err error) {
		g.registering = false
		if err != nil || r.Error != "" {
			g.later(200*time.Millisecond, g.register)
			return
		}
		g.id, g.incarnation = r.Node, r.Incarnation
		g.apply(g.image)
	})
}

// poll periodically fetches the latest metadata, because messages from the quorum may be lost.
func (g *gateway) poll() {
	g.receiveImage(len(g.s.quorum.images) - 1)
	g.later(500*time.Millisecond, g.poll)
}

func (g *gateway) tick() {
	if g.part != nil {
		g.applyEffects(g.part.Tick(g.s.now))
	}
	g.later(g.s.MaxLag/5, g.tick)
}

// apply applies new metadata to the replica and the ingress.
func (g *gateway) apply(img *metadata.Image) {
	g.image = img
	if g.incarnation == 0 {
		return
	}
	m, ok := img.Member(g.name)
	if ok && m.StoreID == g.disk.storeID && m.StoreIncarnation == g.disk.starts {
		g.incarnation = max(g.incarnation, m.Incarnation)
		if m.Fenced {
			g.register()
		}
	} else if ok && g.incarnation > 0 && m.Incarnation > g.incarnation && m.Fenced {
		g.register() // a registration from a previous disk arrived late
	}
	p := img.Partition(partition)
	if p != nil && !p.IsReplica(g.id) {
		p = nil
	}
	if p != nil && g.s.isDisabled(WithoutUncleanEpoch) {
		p = new(p.Clone())
		p.UncleanEpoch = 0
	}
	if g.part == nil && p != nil {
		g.open()
	}
	if g.part != nil {
		minInsync := 0
		if p != nil {
			minInsync = controller.MinInsync(img.Streams[stream].Config, p.Settled())
		}
		g.part.Registered(g.incarnation)
		was, epoch := g.part.Role(), g.part.LeaderEpoch()
		fx := g.part.ApplyImage(g.s.now, p, img.Incarnation, minInsync)
		if g.part.Role() == replica.RoleLeader && (was != replica.RoleLeader || g.part.LeaderEpoch() != epoch) {
			g.s.check.leaderChanged(g)
		}
		g.applyEffects(fx)
	}
	g.ingress.metadataChanged(img)
}

// open creates the replica from the data on disk.
func (g *gateway) open() {
	c := g.disk
	options := replica.Options{Self: g.id, MaxReplicaLag: g.s.MaxLag, CannotLead: g.isUnreachable}
	mutanttest.Disable(&options, g.s.Rules)
	g.part = replica.NewPartition(partition, &c.log, c.highWatermark, options)
	producers := replica.NewProducers()
	if c.producers != nil {
		var err error
		if producers, err = replica.DecodeProducers(c.producers); err != nil {
			panic("sim: " + err.Error())
		}
		if !producers.Matches(&c.log) {
			g.part.ResetHighWatermark()
		}
		producers.ClearIfStale(&c.log)
	}
	if producers.IsIncomplete() {
		producers = replica.NewProducers()
	}
	g.part.SetProducers(g.observe(producers))
	if g.s.check.unclean || c.log.LastEpoch() < g.s.check.uncleanEpoch {
		g.checked = g.part.HighWatermark() // batches below it may have been lost
	}
}

// observe adds the log's newer batches to a producer table.
func (g *gateway) observe(table *replica.Producers) *replica.Producers {
	for _, b := range g.disk.log.batches {
		if b.base >= table.End() {
			h, _ := batch.ParseHeader(b.bytes)
			table.Observe(&h, b.base)
		}
	}
	return table
}

// applyEffects carries out the effects that a method of the replica returned.
func (g *gateway) applyEffects(fx replica.Effects) {
	s := g.s
	if g.part.HasIncompleteProducers() && !g.rebuildsProducers {
		s.count("producer tables rebuilt from the log")
		g.rebuildsProducers = true
		part, epoch := g.part, g.part.LeaderEpoch()
		g.later(s.randomTime(100*time.Millisecond), func() {
			g.rebuildsProducers = false
			part.RestoreProducers(g.observe(replica.NewProducers()), epoch)
		})
	}
	if fx.Broken != "" {
		s.violate("assertion", "%s: %s", g.name, fx.Broken)
	}
	s.check.checkHighWatermark(g)
	if fx.Resigned {
		s.count("resigned leaders")
		failed := g.pending
		g.pending = nil
		for _, w := range failed {
			w.response(-1, replica.ErrNotLeader)
		}
	}
	if a := fx.Alter; a != nil {
		s.count("requested ISR changes")
		part := g.part
		g.propose(metadata.Change{AlterPartition: a}, func(r metadata.Result, err error) {
			if g.part == part {
				g.applyEffects(part.Altered(s.now, a, r, err))
			}
		})
	}
	if fx.Elect != nil {
		s.count("elections requested by leaders")
		g.propose(metadata.Change{Elect: fx.Elect}, func(metadata.Result, error) {})
	}
	if g.part.Role() == replica.RoleLeader {
		g.ackCommitted()
	}
}

// ackCommitted acknowledges the appends that are below the high watermark.
func (g *gateway) ackCommitted() {
	n := 0
	for n < len(g.pending) && g.pending[n].end <= g.part.HighWatermark() {
		n++
	}
	done := g.pending[:n:n]
	g.pending = slices.Clone(g.pending[n:])
	for _, w := range done {
		w.response(w.base, nil)
	}
}

// describeLog describes a log for traces: its offsets, and the first offset of each leader epoch.
func describeLog(j *journal) string {
	out := fmt.Sprintf("[%d..%d", j.start, j.UnsyncedOffset())
	epoch := int32(-1)
	for _, b := range j.batches {
		if b.epoch != epoch {
			out += fmt.Sprintf(" %d@%d", b.base, b.epoch)
			epoch = b.epoch
		}
	}
	return out + fmt.Sprintf("] synced %d", j.end)
}
