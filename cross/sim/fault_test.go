package sim

import (
	"fmt"
	"time"

	"cistern/gossip/metadata"
)

// fault is a kind of fault or operator action.
type fault int

const (
	kill           fault = iota // a process dies and restarts
	powerCut                    // like kill, but unsynced data is lost
	reboot                      // like power, but too quick for the failure detector
	blackout                    // all gateways lose power at the same time
	pause                       // SIGSTOP, then SIGCONT
	newDisk                     // a gateway's disk is replaced with an empty one
	isolate                     // a gateway is cut off from all others
	oneWay                      // the link between two gateways is cut in one direction
	pair                        // the link between two gateways is cut in both directions
	split                       // the network splits the site in two
	noQuorum                    // a gateway cannot reach the quorum
	falseAlarm                  // the failure detector reports a running gateway as down
	syncError                   // a sync fails
	retention                   // a gateway deletes old batches
	evacuate                    // an operator evacuates a gateway, and later undoes that
	handOver                    // an operator transfers leadership
	leaderPowerCut              // the leader loses power when the ISR grows
	faultKinds     = iota
)

var faultNames = [faultKinds]string{"kill", "power cut", "fast reboot", "blackout", "pause", "new disk", "isolation", "one-way cut",
	"pair cut", "split", "no quorum", "false alarm", "sync error", "retention", "evacuated gateway", "leader moved", "power cut of a leader with a growing ISR"}

func (f fault) String() string { return faultNames[f] }

// schedule injects a fault repeatedly until the fault phase is over.
func (s *Simulation) schedule(f fault) {
	interval := s.Intervals[f]
	if interval == 0 {
		return
	}
	s.after(s.randomTime(interval), func() {
		if s.faultsEnded > 0 {
			return
		}
		if s.inject(f) {
			s.Injected[f]++
		}
		s.schedule(f)
	})
}

// inject injects a fault. It returns false if the fault is not possible right now.
func (s *Simulation) inject(f fault) bool {
	g := s.gateways[s.random.IntN(len(s.gateways))]
	o := s.gateways[s.random.IntN(len(s.gateways))]
	if l := s.leader(); l != nil && s.chance(0.4) {
		g = l // most bugs appear when the leader fails
	}
	s.trace("fault: %s %s", f, g.name)
	switch f {
	case kill:
		return s.restart(g, false, s.randomBetween(50*time.Millisecond, 6*time.Second))
	case powerCut:
		return s.restart(g, true, s.randomBetween(50*time.Millisecond, 6*time.Second))
	case reboot:
		return s.restart(g, true, s.randomBetween(time.Millisecond, 250*time.Millisecond))
	case blackout:
		for _, g := range s.gateways {
			s.restart(g, true, s.randomBetween(10*time.Millisecond, 3*time.Second))
		}
	case pause:
		return g.pause(s.randomTime(1500 * time.Millisecond))
	case newDisk:
		return s.replaceDisk(g)
	case isolate:
		s.cutFor(func(a, b int) bool { return a == g.n || b == g.n })
	case oneWay:
		s.cutFor(func(a, b int) bool { return a == g.n && b == o.n })
	case pair:
		s.cutFor(func(a, b int) bool { return (a == g.n && b == o.n) || (a == o.n && b == g.n) })
	case split:
		half := s.random.IntN(1 << len(s.gateways))
		s.cutFor(func(a, b int) bool { return half>>a&1 != half>>b&1 })
	case noQuorum:
		g.noQuorum = true
		s.after(s.randomTime(4*time.Second), func() { g.noQuorum = false })
	case falseAlarm:
		g.suspectedUntil = s.now + s.randomTime(3*time.Second)
	case syncError:
		g.failNextSync = g.up
		return g.up
	case retention:
		return g.expire()
	case evacuate:
		s.evacuate(g)
	case handOver:
		s.handOverTo(g)
	case leaderPowerCut:
		s.cutPowerWhenISRGrows = true
	}
	return true
}

func (s *Simulation) handOverTo(g *gateway) {
	if p := s.partitionState(); p != nil {
		s.commit(metadata.Change{Elect: &metadata.Elect{Partition: partition, Node: s.nodeID(g), PartitionEpoch: p.PartitionEpoch}})
	}
}

// truncationStarted may make g the leader. Elections at random times would rarely coincide with a truncation.
func (s *Simulation) truncationStarted(g *gateway) {
	if s.chance(s.ElectTruncating) {
		s.handOverTo(g)
	}
}

// restart crashes the process and starts it again after down.
func (s *Simulation) restart(g *gateway, powerCut bool, down time.Duration) bool {
	if !g.up {
		return false
	}
	g.crash(powerCut)
	process := g.process
	s.after(down, func() {
		if g.process == process && !g.up {
			g.boot()
		}
	})
	return true
}

func (g *gateway) pause(d time.Duration) bool {
	if !g.up || g.paused {
		return false
	}
	g.paused = true
	process := g.process
	g.s.after(d, func() {
		if g.process == process {
			g.resume()
		}
	})
	return true
}

// resume continues a paused process and delivers the messages that arrived in the meantime.
func (g *gateway) resume() {
	if !g.up || !g.paused {
		return
	}
	g.paused = false
	inbox, process := g.inbox, g.process
	g.inbox = nil
	for _, do := range inbox {
		g.run(process, do)
	}
}

// replaceDisk restarts a gateway with an empty disk. It usually declines to while another replica is out of
// sync, because records could then be lost permanently.
func (s *Simulation) replaceDisk(g *gateway) bool {
	p := s.partitionState()
	if !g.up || p == nil || (s.MinInsync > 1 && len(p.ISR) < 2 && s.chance(0.8)) {
		return false
	}
	g.crash(true)
	s.disksLost = true
	s.check.recordDestroyed(&g.disk.log)
	g.newDisk()
	process := g.process
	s.after(s.randomBetween(100*time.Millisecond, 5*time.Second), func() {
		if g.process == process && !g.up {
			g.boot()
		}
	})
	return true
}

func (g *gateway) newDisk() {
	g.disks++
	g.disk = &disk{storeID: fmt.Sprintf("%s-%d", g.name, g.disks)}
	g.image = nil
}

// cutFor cuts the connections that cut selects, by sender and receiver, for a random duration.
func (s *Simulation) cutFor(cut func(a, b int) bool) {
	var pairs [][2]int
	for a := range s.gateways {
		for b := range s.gateways {
			if a != b && cut(a, b) && !s.cut[a][b] {
				s.cut[a][b] = true
				pairs = append(pairs, [2]int{a, b})
			}
		}
	}
	s.after(s.randomTime(4*time.Second), func() {
		for _, p := range pairs {
			s.cut[p[0]][p[1]] = false
		}
	})
}

// expire deletes old batches from this replica. It keeps batches that are above the high watermark, are not
// covered by the stored producer table, or may be resent. Real retention can't know the last, so a retry of a batch
// that has already expired is not simulated.
func (g *gateway) expire() bool {
	if g.part == nil || !g.up || g.disk.log.before != nil {
		return false
	}
	log := &g.disk.log
	before := log.start
	if to := min(g.part.HighWatermark(), g.disk.producersEnd, g.s.check.resendOffset()); to > log.start {
		log.expire(log.start + g.s.random.Int64N(to-log.start+1))
		g.s.check.recordDrained(log.deleted)
	}
	return log.start > before
}

func (s *Simulation) evacuate(g *gateway) {
	id := s.nodeID(g)
	s.commit(metadata.Change{Evacuate: &metadata.Evacuate{Node: id, On: true}})
	s.after(s.randomTime(3*time.Second), func() {
		if s.faultsEnded == 0 {
			s.commit(metadata.Change{Evacuate: &metadata.Evacuate{Node: id}})
		}
	})
}

// endFaults clears all faults. If s.LeaveOne is set, all gateways but one are evacuated from then on, except
// during an outage.
func (s *Simulation) endFaults() {
	s.faultsEnded = s.now
	s.makeReliable()
	for a := range s.cut {
		clear(s.cut[a])
	}
	for _, g := range s.gateways {
		g.noQuorum, g.suspectedUntil, g.failNextSync = false, 0, false
		evacuate := s.LeaveOne && s.outage.firstUID == 0 && g.n != int(s.Seed/2)%s.Gateways
		if m, ok := s.image().Member(g.name); ok && m.Evacuated != evacuate {
			s.commit(metadata.Change{Evacuate: &metadata.Evacuate{Node: m.ID, On: evacuate}})
		}
		if g.paused {
			g.resume()
		}
		if !g.up {
			g.boot()
		}
	}
	s.trace("faults ended: %s", describePartition(s.image()))
}
