package fullstack

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/vfs/vfstest"
)

// Names of the faults that the checks refer to.
const (
	ignoredFsync     = "blackout with fsync ignored"
	stalledDisk      = "stalled disk"
	paused           = "pause"
	pulledCable      = "pulled cable"
	newDisk          = "new disk"
	bitRot           = "bit rot in a packed file"
	commandsRestored = "commands from a backup"
	wrongClock       = "wrong clock"
	upstreamLost     = "topic recreated"
	topicChanged     = "topic changed"
	streamRemoved    = "stream removed"
)

// fault is a kind of fault. Its inject function returns a function that clears the fault after d, or nil if the
// fault is not possible right now.
type fault struct {
	name        string
	maxDuration time.Duration
	inject      func(s *site, g *gateway, d time.Duration) (end func())
}

var faults = []fault{
	{"kill", 5 * time.Second, func(_ *site, g *gateway, _ time.Duration) func() { g.crash(false); return g.boot }},
	{"power cut", 12 * time.Second, func(_ *site, g *gateway, _ time.Duration) func() { g.crash(true); return g.boot }},
	{"power cut during a flush", 2 * time.Second, (*site).cutPowerDuringFlush},
	{"blackout", 3 * time.Second, func(s *site, _ *gateway, _ time.Duration) func() { return s.blackout() }},
	{ignoredFsync, 3 * time.Second, (*site).blackoutIgnoringFsync},
	{newDisk, 3 * time.Second, (*site).replaceDisk},
	{"isolation", 8 * time.Second, func(s *site, g *gateway, _ time.Duration) func() { return s.cut(g, s.gateways...) }},
	{"pair cut", 8 * time.Second, func(s *site, g *gateway, _ time.Duration) func() { return s.cut(g, s.anyGateway()) }},
	{"uplink of a gateway", 15 * time.Second, func(s *site, g *gateway, _ time.Duration) func() { return s.cutUplinks(g) }},
	{"uplink of the site", 15 * time.Second, func(s *site, _ *gateway, _ time.Duration) func() { return s.cutUplinks(s.gateways...) }},
	{"unreadable disk", 25 * time.Second, func(s *site, g *gateway, _ time.Duration) func() {
		return g.breakDisk(vfstest.Rule{Op: vfstest.OpRead})
	}},
	{"failed flush", time.Second, func(s *site, g *gateway, _ time.Duration) func() {
		return g.breakDisk(vfstest.Rule{Op: vfstest.OpSync, Fail: 1})
	}},
	{"leader moved", time.Second, (*site).moveLeader},
	{upstreamLost, 15 * time.Second, (*site).loseUpstream},
	{commandsRestored, 10 * time.Second, (*site).restoreCommands},
	{bitRot, time.Second, (*site).rot},
	{"clean stop", 8 * time.Second, func(_ *site, g *gateway, _ time.Duration) func() { g.shutDown(); return g.boot }},
	{stalledDisk, 25 * time.Second, (*site).stallDisk},
	{paused, 15 * time.Second, (*site).pause},
	{wrongClock, time.Second, (*site).setClockWrong},
	{topicChanged, time.Second, (*site).changeTopic},
	{streamRemoved, time.Second, (*site).removeStream},
	{pulledCable, 30 * time.Second, (*site).pullCable},
}

const (
	faultStep       = 100 * time.Millisecond
	summaryInterval = 4 * time.Second // on average
)

// plannedFault is an entry in the schedule of a run.
type plannedFault struct {
	fault
	at       time.Duration // since the faults began
	gateway  int
	duration time.Duration
}

// planFaults returns the schedule of a seed. It has generators of its own, so it stays the same when the code changes.
func planFaults(seed uint64, o options) []plannedFault {
	plan := o.schedule(faults, rand.New(rand.NewPCG(seed, 0xfa17)))
	plan = append(plan, o.schedule(budgetFaults, rand.New(rand.NewPCG(seed, 0xfa18)))...)
	slices.SortStableFunc(plan, func(a, b plannedFault) int { return cmp.Compare(a.at, b.at) })
	return plan
}

func (o options) schedule(kinds []fault, r *rand.Rand) (plan []plannedFault) {
	upTo := func(d time.Duration) time.Duration { return 1 + time.Duration(r.Int64N(int64(d))) }
	for at := time.Duration(0); at < o.faultTime; at += faultStep {
		for _, f := range kinds {
			if interval := o.intervals[f.name]; interval > 0 && upTo(interval) <= faultStep {
				plan = append(plan, plannedFault{f, at, r.IntN(o.gateways), upTo(f.maxDuration)})
			}
		}
	}
	return plan
}

// injectFaults injects and clears the planned faults. One that takes time to inject or to clear delays those after it.
func (s *site) injectFaults(plan []plannedFault) {
	type active struct {
		until time.Time
		end   func()
	}
	var all []active
	for at := time.Duration(0); at < s.faultTime; at += faultStep {
		for ; len(plan) > 0 && plan[0].at == at; plan = plan[1:] {
			f := plan[0]
			g := s.gateways[f.gateway]
			s.log.Info("fault", "kind", f.name, "gateway", g.name, "for", f.duration.Round(time.Millisecond))
			if end := f.inject(s, g, f.duration); end != nil {
				s.count(f.name)
				all = append(all, active{time.Now().Add(f.duration), end})
			}
		}
		if s.upTo(summaryInterval) <= faultStep {
			s.checkSummary()
		}
		all = slices.DeleteFunc(all, func(a active) bool {
			expired := time.Now().After(a.until)
			if expired {
				a.end()
			}
			return expired
		})
		synctest.Wait()
		s.checkDrained()
		time.Sleep(faultStep)
	}
	for _, a := range all {
		a.end()
	}
}

// repair starts all gateways that are down.
func (s *site) repair() {
	for _, g := range s.gateways {
		g.boot()
	}
}

func (s *site) cutPowerDuringFlush(g *gateway, _ time.Duration) func() {
	p := g.running()
	if p == nil {
		return nil
	}
	p.duringSync = func() { p.crash(true) }
	return func() {
		p.duringSync = nil
		synctest.Wait() // a flush may be about to call it
		g.boot()
	}
}

// blackout cuts the power to all gateways. They come back one at a time.
func (s *site) blackout() func() {
	for _, g := range s.gateways {
		g.crash(true)
	}
	return func() {
		for first, i := s.pick(len(s.gateways)), 0; i < len(s.gateways); i++ {
			s.gateways[(first+i)%len(s.gateways)].boot()
			time.Sleep(s.upTo(300 * time.Millisecond))
		}
	}
}

// blackoutIgnoringFsync is a blackout in which the first gateway's disk loses its most recent commits,
// although it had reported them as flushed.
func (s *site) blackoutIgnoringFsync(*gateway, time.Duration) func() {
	g := s.gateways[0]
	p := g.running()
	if p == nil || s.stream.MinInsync < 2 || !s.isInSync() {
		return nil
	}
	flushed := g.disk.Crash(0, vfstest.Tear{})
	cut := s.beginFsyncLoss()
	time.Sleep(s.upTo(time.Second))
	end := s.blackout()
	cut()
	g.disk = flushed
	return end
}

// replaceDisk gives a gateway an empty disk, provided that two others have all acknowledged records and can
// continue without it.
func (s *site) replaceDisk(g *gateway, _ time.Duration) func() {
	_, ignoresFsync := s.intervals[ignoredFsync]
	isOffline := func(g *gateway) bool {
		p := g.running()
		if p == nil || s.hasUnknownOrphan(g) {
			return true
		}
		return !p.hasQuorum() || !p.isRegistered()
	}
	isRedundant := s.stream.Replicas >= 3 && s.stream.MinInsync >= 2
	if ignoresFsync || !isRedundant || s.hasCounted(newDisk) {
		return nil
	}
	if !s.isInSync() || slices.ContainsFunc(s.gateways, isOffline) {
		return nil
	}
	g.crash(true)
	time.Sleep(5*time.Second + s.slowestCommit()) // wait until it is fenced
	if s.isInISR(g) {
		return g.boot // it is now the last in-sync replica, so with a new disk only an operator could elect a leader
	}
	g.disk = newJournalDisk()
	g.isEmpty = true
	if err := os.RemoveAll(g.dataDir()); err != nil {
		s.t.Fatal(err)
	}
	return g.boot
}

// rot corrupts the packed files on the first gateway's disk: all of them, because most have been replaced and are never
// read again. The other gateways' copies stay intact.
func (s *site) rot(*gateway, time.Duration) func() {
	_, ignoresFsync := s.intervals[ignoredFsync]
	_, replaces := s.intervals[newDisk]
	hasOtherDiskFault := ignoresFsync || replaces
	isRedundant := s.stream.MinInsync >= 2 && s.stream.Acks == metadata.AcksAll
	if hasOtherDiskFault || !isRedundant || !s.isInSync() {
		return nil
	}
	disk := s.gateways[0].disk
	dir := s.gateways[0].dataDir() + "/segments/"
	names, _ := disk.List(dir)
	if names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".pack") }); len(names) == 0 {
		return nil
	}
	for _, name := range names {
		f, err := disk.Open(dir + name)
		if err != nil {
			continue // the file was removed in the meantime
		}
		if size, err := f.Size(); err == nil { // these calls fail only after a power cut
			_, _ = f.WriteAt([]byte("rot"), int64(s.pick(int(size)-3)))
			_ = f.Sync()
		}
		f.Close()
	}
	return func() {}
}

func (s *site) isInSync() bool { return s.outOfSyncErr() == nil }

// outOfSyncErr returns an error unless each partition has a leader, and all its replicas are in sync.
func (s *site) outOfSyncErr() error {
	for name, stream := range s.image().Streams {
		for n, p := range stream.Partitions {
			if p.Leader == metadata.NoNode || len(p.ISR) < len(p.Replicas) || len(p.Adding)+len(p.Removing) > 0 {
				return fmt.Errorf("the replicas of %s/%d are not in sync: %+v", name, n, p)
			}
		}
	}
	return nil
}

func (s *site) isInISR(g *gateway) bool {
	image := s.image()
	m, _ := image.Member(g.name)
	for _, stream := range image.Streams {
		if slices.ContainsFunc(stream.Partitions, func(p metadata.PartitionState) bool { return p.InISR(m.ID) }) {
			return true
		}
	}
	return false
}

// cut cuts the connections between g and others.
func (s *site) cut(g *gateway, others ...*gateway) func() {
	set := func(cut bool) {
		for _, o := range others {
			g.cut[o] = cut && o != g
		}
	}
	set(true)
	return func() { set(false) }
}

// pullCable cuts a gateway off from the others, and from the floor.
func (s *site) pullCable(g *gateway, _ time.Duration) func() {
	reconnect := s.cut(g, s.gateways...)
	g.isUnplugged = true
	return func() {
		reconnect()
		g.isUnplugged = false
	}
}

// cutUplinks starts an uplink outage and returns a function that ends it. An uplink stays down until all of
// its outages have ended, which the faults that modify a topic rely on.
func (s *site) cutUplinks(gateways ...*gateway) func() {
	add := func(outages int) {
		for _, g := range gateways {
			g.outages += outages
			g.troubles.badUplink = time.Now()
		}
	}
	add(1)
	for _, g := range gateways {
		if p := g.process; p != nil {
			p.closeUplinks()
		}
	}
	return func() { add(-1) }
}

func (g *gateway) breakDisk(rule vfstest.Rule) func() {
	p := g.running()
	if p == nil {
		return nil
	}
	rule.Path = "0*" // segments and packed files
	p.hadBrokenDisk = true
	p.faultyFS.Inject(rule)
	p.brokenDisks++
	g.troubles.badDisk = time.Now()
	return func() {
		p.brokenDisks--
		p.faultyFS.Clear()
	}
}

func (s *site) moveLeader(g *gateway, _ time.Duration) func() {
	id, image := s.anyPartition(), s.image()
	m, _ := image.Member(g.name)
	p := g.running()
	if p == nil || s.standalone {
		return nil
	}
	elect := metadata.Elect{Partition: id, Node: m.ID, PartitionEpoch: image.Partition(id).PartitionEpoch}
	s.elected[election{id, m.ID}] = true
	p.Go(func() { _, _ = p.site.Propose(p.ctx, metadata.Change{Elect: &elect}) }) // the site may refuse
	return func() {}
}

// loseUpstream makes the upstream lose all records while the uplinks are down. Soon after the gateways
// notice, the uplinks fail again. Retention must keep the records throughout.
func (s *site) loseUpstream(*gateway, time.Duration) func() {
	reconnect := s.cutUplinks(s.gateways...)
	time.Sleep(time.Second) // let requests in flight arrive
	lost := s.upstream.read(s.stream.Name)
	for _, r := range lost {
		s.ledger.records[indexOf(r.Value)].lostUpstream = true
	}
	s.upstream.recreate(s.stream.Name)
	reconnect()
	time.Sleep(s.upTo(2 * time.Second))
	return s.cutUplinks(s.gateways...)
}
