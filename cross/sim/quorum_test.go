package sim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// quorum simulates the Raft group by applying all changes in a single order. Requests and responses may be
// lost or late, and gateways receive new metadata at different times.
type quorum struct {
	images []*metadata.Image        // by index
	down   map[string]bool          // the failure detector's view, by gateway
	since  map[string]time.Duration // when each entry of down last changed
}

var errNoResponse = errors.New("no response from the controller")

// propose sends a change to the quorum. It calls done once, if this process is still running. After
// errNoResponse, the change may or may not have been applied.
func (g *gateway) propose(c metadata.Change, done func(metadata.Result, error)) {
	s := g.s
	responded := false
	response := func(r metadata.Result, err error) {
		if !responded {
			responded = true
			done(r, err)
		}
	}
	g.later(s.randomBetween(time.Second, 3*time.Second), func() { response(metadata.Result{}, errNoResponse) })
	if !s.reachesQuorum(g) || s.chance(s.Loss) {
		return
	}
	d := s.randomTime(s.Delay) + 5*time.Millisecond
	if s.chance(s.Lost / 5) {
		d = s.randomBetween(0, 15*time.Second)
		s.count("late proposals")
	}
	process := g.process
	s.after(d, func() {
		if len(s.outage.dead) > 0 && !s.hasMajority() {
			return
		}
		r := s.commit(c)
		if s.chance(s.Lost) {
			s.count("lost responses from the controller")
			return
		}
		s.after(s.randomTime(s.Delay), func() {
			if s.reachesQuorum(g) {
				g.run(process, func() { response(r, nil) })
			}
		})
	})
}

// commit applies a change to the metadata and sends the result to all gateways.
func (s *Simulation) commit(c metadata.Change) metadata.Result {
	before := s.image()
	if a := c.AlterPartition; a != nil && s.isDisabled(WithoutIncarnations) {
		b := *a
		b.Incarnations = slices.Clone(a.Incarnations)
		for i, n := range b.ISR {
			b.Incarnations[i] = before.Incarnation(n)
		}
		c.AlterPartition = &b
	}
	after, r := controller.Apply(before, before.Index+1, c)
	s.quorum.images = append(s.quorum.images, after)
	if err := errors.Join(controller.ValidateImage(after), controller.ValidateStep(before, after)); err != nil {
		s.violate("controller", "%+v: %v", c, err)
	}
	s.recordElections(before, after)
	index := len(s.quorum.images) - 1
	for _, g := range s.gateways {
		g.later(s.randomTime(s.MetadataDelay), func() { g.receiveImage(index) })
	}
	if s.tracing() {
		s.trace("committed %d: %s -> %s %s", after.Index, describe(c), r.Error, describePartition(after))
	}
	return r
}

// image returns the latest metadata.
func (s *Simulation) image() *metadata.Image { return s.quorum.images[len(s.quorum.images)-1] }

// partitionState returns the partition's state in the latest metadata, or nil if the stream has not been
// created yet.
func (s *Simulation) partitionState() *metadata.PartitionState { return s.image().Partition(partition) }

// recordElections updates the counters and the checker after a change, and triggers leaderPowerCut.
func (s *Simulation) recordElections(before, after *metadata.Image) {
	now, was := after.Partition(partition), before.Partition(partition)
	if now != nil {
		s.trackCompleteDisks(was, now)
	}
	if now == nil || was == nil {
		return
	}
	s.check.excuseLostSyncs()
	if now.LeaderEpoch != was.LeaderEpoch {
		s.count("elections")
	}
	if now.Unclean != was.Unclean {
		s.count("unclean elections")
		s.check.unclean = true
	}
	if l := s.byID(was.Leader); len(now.ISR) > len(was.ISR) && s.cutPowerWhenISRGrows && l != nil && s.faultsEnded == 0 {
		s.cutPowerWhenISRGrows = false
		s.restart(l, true, s.randomBetween(50*time.Millisecond, 6*time.Second))
	}
}

// decide runs the failure detector and the controller every 100 ms.
func (s *Simulation) decide() {
	defer s.after(100*time.Millisecond, s.decide)
	var live []controller.Liveness
	count := 0
	for _, g := range s.gateways {
		alive := s.reachesQuorum(g) && g.suspectedUntil < s.now
		if alive && slices.Contains(s.voters(), g) {
			count++
		}
		if down, known := s.quorum.down[g.name]; !known || down == alive {
			s.quorum.down[g.name], s.quorum.since[g.name] = !alive, s.now
		}
		l := controller.Liveness{Name: g.name, Alive: alive, For: s.now - s.quorum.since[g.name], Unreachable: s.unreached(g)}
		if m, ok := s.image().Member(g.name); ok && alive && (m.StoreID != g.disk.storeID || m.StoreIncarnation != g.disk.starts) {
			l.Unregistered = s.now - g.started
		}
		live = append(live, l)
	}
	if 2*count <= len(s.voters()) {
		return
	}
	p := controller.DefaultPolicy()
	p.FenceAfter, p.RegisterWithin, p.RebalanceAfter, p.ReplaceAfter = s.Detect, s.Detect, 5*time.Second, time.Hour
	if s.Replace > 0 {
		p.ReplaceAfter = s.Replace
	}
	if s.isDisabled(WithoutRescue) {
		p.RescueAfter = p.ReplaceAfter
	}
	for _, c := range controller.Decide(time.UnixMilli(s.now.Milliseconds()), s.image(), live, p) {
		if c.Resume != nil && c.Resume.Incarnation != 0 {
			if s.isDisabled(WithoutELR) {
				continue
			}
			s.count("elections of eligible replicas")
		}
		s.commit(c)
	}
	s.electUncleanly()
}

// electUncleanly simulates an operator who forces an unclean election once the partition has been leaderless
// for a while, provided that the options allow it or a disk was lost. After the faults, that would hide a partition
// that is stuck, so the operator then acts only if no complete replica is left.
func (s *Simulation) electUncleanly() {
	p := s.partitionState()
	if p == nil || p.Leader != metadata.NoNode || s.outage.firstUID > 0 {
		s.leaderSeen = s.now
		return
	}
	timeout := 2 * time.Second
	if s.faultsEnded > 0 {
		timeout = 6 * time.Second
	}
	if (!s.Unclean && !s.disksLost) || s.now-s.leaderSeen <= timeout {
		return
	}
	if s.faultsEnded > 0 && s.hasCompleteSurvivor() {
		return
	}
	ends := map[metadata.NodeID]metadata.LogEnd{}
	for _, n := range p.Replicas {
		if g := s.byID(n); g.up && !s.image().Members[n].Fenced {
			ends[n] = metadata.LogEnd{Epoch: g.disk.log.LastEpoch(), Offset: g.disk.log.EndOffset()}
		}
	}
	if n := controller.MostComplete(p, ends); n != metadata.NoNode {
		s.commit(metadata.Change{Elect: &metadata.Elect{Partition: partition, Node: n, PartitionEpoch: p.PartitionEpoch, Unclean: true}})
	}
}

// receiveImage applies the metadata with the given index if the gateway can reach the quorum.
func (g *gateway) receiveImage(index int) {
	if img := g.s.quorum.images[index]; img.Index > g.image.Index && g.s.reachesQuorum(g) {
		g.apply(img)
	}
}

func describe(c metadata.Change) string {
	switch {
	case c.Register != nil:
		return fmt.Sprintf("register %s %s/%d unclean=%v", c.Register.Name, c.Register.StoreID, c.Register.StoreIncarnation, c.Register.Unclean)
	case c.Fence != nil:
		return fmt.Sprintf("fence %+v", *c.Fence)
	case c.AlterPartition != nil:
		return fmt.Sprintf("alter %+v", *c.AlterPartition)
	case c.Elect != nil:
		return fmt.Sprintf("elect %+v", *c.Elect)
	case c.Resume != nil:
		return fmt.Sprintf("resume %+v", *c.Resume)
	case c.Reassign != nil:
		return fmt.Sprintf("reassign %+v", *c.Reassign)
	case c.Evacuate != nil:
		return fmt.Sprintf("evacuate %+v", *c.Evacuate)
	}
	return "change"
}

func describePartition(img *metadata.Image) string {
	if p := img.Partition(partition); p != nil {
		return fmt.Sprintf("%+v", *p)
	}
	return ""
}
