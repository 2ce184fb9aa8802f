package fullstack

import (
	"cmp"
	"slices"
	"time"

	"cistern/gossip"
	"cistern/gossip/metadata"
)

// Each failover stops some devices, so it needs a cause. This file notes what has recently been wrong with each gateway, as the
// simulator knows it, and compares the site's decisions with that.

// troubles has the last time at which a gateway had each kind of trouble.
type troubles struct {
	absent    time.Time // it was down, paused, not registered, or out of touch with most voters
	badLink   time.Time // to any other gateway
	badDisk   time.Time // slow, full or failing
	slowDisk  time.Time
	badUplink time.Time
}

// diskMemory is how long a gateway gives up its leaderships after trouble with its disk.
const diskMemory = 2 * time.Minute

// causeLasts is how long after its cause the site may still act. Gossip may have to spread a suspicion and its refutation, and Raft
// to elect a leader.
func (o options) causeLasts() time.Duration { return 10*time.Second + o.restartTime() }

// watchTroubles samples the gateways until the run ends.
func (s *site) watchTroubles() {
	for range time.Tick(faultStep) {
		s.noteTroubles()
		if !s.standalone {
			s.checkRaftLeader()
		}
	}
}

func (s *site) noteTroubles() {
	now := time.Now()
	for _, g := range s.gateways {
		if !s.standalone && g.isAbsent() {
			g.troubles.absent = now
		}
		if g.hasBadLink() {
			g.troubles.badLink = now
		}
		if g.isDiskSlow() {
			g.troubles.slowDisk = now
		}
		if g.outages > 0 {
			g.troubles.badUplink = now
		}
		if g.isDiskSlow() || g.isDiskDamaged() {
			g.troubles.badDisk = now
		}
	}
}

// isResponsive reports whether a gateway's process runs as a member of the site. A hiccup does not count.
func (g *gateway) isResponsive() bool {
	p := g.running()
	if p == nil || !p.isRegistered() {
		return false
	}
	if isStopping := p.ctx.Err() != nil || p.isLosingPower; isStopping {
		return false
	}
	return !p.pause.isActive() || (g.s.isReference && p.pause.length() <= hiccup)
}

func (g *gateway) isAbsent() bool {
	p := g.running()
	if p == nil || !g.isResponsive() {
		return true
	}
	_, voters := p.site.Replicated.Voters()
	inTouch := 0
	for _, name := range voters {
		if other := g.s.gatewayNamed(name); other.isResponsive() && g.s.isLinked(g.ip, other.ip) {
			inTouch++
		}
	}
	return 2*inTouch <= len(voters)
}

func (g *gateway) hasBadLink() bool {
	isCut := func(other *gateway) bool { return g.cut[other] || other.cut[g] }
	return g.blocksSitePort || g.dropsLargePackets || slices.ContainsFunc(g.s.gateways, isCut)
}

func (g *gateway) isDiskSlow() bool {
	p := g.running()
	return g.flushTime > healthyFlushTime || (p != nil && p.stall.isActive())
}

// isDiskDamaged also covers a disk that is full.
func (g *gateway) isDiskDamaged() bool {
	p := g.running()
	hasRot := g == g.s.gateways[0] && g.s.hasCounted(bitRot)
	return p != nil && (hasRot || p.brokenDisks > 0 || p.store.IsFull())
}

func (g *gateway) wasAbsent() bool { return time.Since(g.troubles.absent) <= g.s.causeLasts() }

// hadTrouble reports whether there is a reason to take a leadership from a gateway.
func (g *gateway) hadTrouble() bool {
	lasts := g.s.causeLasts()
	return g.wasAbsent() || time.Since(g.troubles.badLink) <= lasts || time.Since(g.troubles.badDisk) <= diskMemory+lasts
}

func (g *gateway) leadsRaft() bool {
	p := g.running()
	if p == nil {
		return false
	}
	_, self := p.site.Quorum.Leader()
	return self
}

// contestLasts is how long a new leader may yet lose its role to one with a longer log. Its election had a cause, which was checked.
func (o options) contestLasts() time.Duration { return 2*time.Second + o.failoverTime() }

// checkRaftLeader checks that a Raft leader loses its role only for a cause.
func (s *site) checkRaftLeader() {
	for _, g := range s.gateways {
		if g.leadsRaft() {
			g.leadsRaftSince = cmp.Or(g.leadsRaftSince, time.Now())
			continue
		}
		wasEstablished := !g.leadsRaftSince.IsZero() && time.Since(g.leadsRaftSince) > s.contestLasts()
		if wasEstablished && !g.hadTrouble() {
			s.reportNeedless(g, "has stopped leading Raft")
		}
		g.leadsRaftSince = time.Time{}
	}
}

// checkCauses checks that a change of the metadata takes nothing from a healthy gateway.
func (s *site) checkCauses(before, after *metadata.Image) {
	s.noteTroubles()
	for id, was := range before.Members {
		if g := s.gatewayOf(was); !was.Fenced && after.Members[id].Fenced && !g.wasAbsent() {
			s.reportNeedless(g, "is fenced")
		}
	}
	for name, stream := range before.Streams {
		for n, was := range stream.Partitions {
			id := metadata.PartitionID{Stream: name, Partition: int32(n)}
			if p := after.Partition(id); p != nil && was.Leader != metadata.NoNode {
				s.checkPartitionChange(id, was, *p)
				s.checkDrainerChange(id, before, after)
			}
		}
	}
}

func (s *site) checkPartitionChange(id metadata.PartitionID, was, p metadata.PartitionState) {
	leader := s.gatewayOf(s.image().Members[was.Leader])
	if leader.hadTrouble() {
		return
	}
	earlier := s.quorum.imageAt(time.Now().Add(-s.contestLasts())).Partition(id)
	wasEstablished := earlier != nil && earlier.LeaderEpoch == was.LeaderEpoch
	isRebalanced := p.Leader == p.Replicas[0] || !p.IsReplica(was.Leader)
	mayRebalance := !s.isReference // by default, that takes longer than a drill
	isPlanned := (isRebalanced && mayRebalance) || s.elected[election{id, p.Leader}]
	if p.Leader != was.Leader && wasEstablished && !isPlanned {
		s.reportNeedless(leader, "has stopped leading "+id.String())
	}
	for _, n := range was.ISR {
		isDropped := p.IsReplica(n) && !p.InISR(n)
		g := s.gatewayOf(s.image().Members[n])
		mayLag := g.flushTime >= healthyFlushTime // five such flushes in a row take longer than a follower may lag
		if isDropped && !mayLag && !g.hadTrouble() {
			s.reportNeedless(g, "has left the ISR of "+id.String())
		}
	}
}

// checkDrainerChange checks that the drain is given to a follower only if its gateway has had trouble.
func (s *site) checkDrainerChange(id metadata.PartitionID, before, after *metadata.Image) {
	was, _, _ := before.Drainer(id)
	next, _, _ := after.Drainer(id)
	if next == was || next == after.Partition(id).Leader {
		return
	}
	g := s.gatewayOf(before.Members[was])
	hadOutage := time.Since(g.troubles.badUplink) <= s.causeLasts()
	if !hadOutage && !g.hadTrouble() {
		s.reportNeedless(g, "has stopped draining "+id.String())
	}
}

func (s *site) reportNeedless(g *gateway, what string) {
	members := g.process.site.Replicated.Gossip.Members()
	self := members[slices.IndexFunc(members, func(m gossip.Member) bool { return m.Name == g.name })]
	s.t.Errorf("at %s, gateway %s %s without a cause; it gossips %+v", formatClock(time.Now()), g.name, what, self.Meta)
}

// election is one that the operator has requested.
type election struct {
	partition metadata.PartitionID
	leader    metadata.NodeID
}
