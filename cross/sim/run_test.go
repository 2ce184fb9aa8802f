package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// Mutation identifies a rule that the simulator can disable. The rules of replica.Partition have their own
// type, mutanttest.Rules.
type Mutation int

// WithoutIncarnations disables incarnations: a restart does not change them, and ISR change requests do not
// check them (as before KIP-380 and KIP-903).
const WithoutIncarnations Mutation = 1

// Time limits that apply once all faults have been repaired.
const (
	insyncWithin   = 20 * time.Second // until all replicas are in sync
	progressWithin = 40 * time.Second // until the log grows
)

// Simulation is the state of one run.
type Simulation struct {
	loop
	Options
	Report

	gateways    []*gateway
	cut         [][]bool          // connections that are cut, by sender and receiver
	lastArrival [][]time.Duration // arrival time of the last message that was not late, by sender and receiver
	link        linkFault
	outage      outage
	quorum      quorum
	check       *checker
	uids        int64 // the last batch uid assigned
	producers   int64 // the last producer ID assigned

	producing            bool
	faultsEnded          time.Duration // when the fault phase ended; 0 until then
	leaderSeen           time.Duration // when the partition last had a leader
	disksLost            bool
	completeDisks        map[metadata.NodeID]string // store IDs; see trackCompleteDisks
	rotten               []int64                    // offsets of the batches that a disk has lost
	cutPowerWhenISRGrows bool                       // see leaderPowerCut
	traced               func(string)
}

// Report is the result of a run.
type Report struct {
	Seed           uint64
	Violation      *Violation      // nil if there was none
	Injected       [faultKinds]int // number of faults of each kind
	Counts         map[string]int  // number of other events, by name
	UntilInSync    time.Duration   // time from the end of the faults until all replicas were in sync
	UntilAcked     time.Duration   // time from the end of the faults until all batches were acknowledged
	UntilAvailable time.Duration   // time from the death of a minority until the others acknowledged batches again; 0 if they did not
	Events         int
}

// Run simulates one seed. If traced is not nil, it is called with a line of text for every step.
func Run(seed uint64, o Options, traced func(string)) Report {
	s := &Simulation{Options: o, Report: Report{Seed: seed, Counts: map[string]int{}}, traced: traced, producing: true}
	s.random = rand.New(rand.NewPCG(seed, 0x51a7e))
	s.check = newChecker(s)
	hasViolation := func() bool { return s.Violation != nil }
	s.begin()
	for f := range fault(faultKinds) {
		s.schedule(f)
	}
	if o.Rot.Interval > 0 {
		s.loseBatches(s.now + o.FaultTime)
	}
	s.until(s.now+o.FaultTime, hasViolation)
	if o.Rot.Disks > 0 {
		s.loseDisks()
	}
	s.stayDead()
	if !hasViolation() {
		s.end()
	}
	s.Events = s.loop.count
	return s.Report
}

// begin forms the site, without faults.
func (s *Simulation) begin() {
	options := s.Options
	s.makeReliable()
	s.quorum = quorum{images: []*metadata.Image{metadata.NewImage()}, down: map[string]bool{}, since: map[string]time.Duration{}}
	for n := range s.Gateways {
		g := &gateway{s: s, n: n, name: string(rune('A' + n))}
		g.newDisk()
		s.gateways = append(s.gateways, g)
		s.cut = append(s.cut, make([]bool, s.Gateways))
		s.lastArrival = append(s.lastArrival, make([]time.Duration, s.Gateways))
	}
	for _, g := range s.gateways {
		g.boot()
	}
	s.decide()
	s.createStream()
	s.until(10*time.Second, func() bool { return s.Violation != nil || s.insync() })
	s.Options = options
}

// makeReliable configures short delays and no message loss.
func (s *Simulation) makeReliable() {
	s.Loss, s.Duplicate, s.Late, s.Lost = 0, 0, 0, 0
	s.CompletionDelay, s.ElectTruncating = 0, 0
	s.Sync, s.Delay, s.MetadataDelay = min(s.Sync, 10*time.Millisecond), min(s.Delay, 5*time.Millisecond), min(s.MetadataDelay, 20*time.Millisecond)
}

// createStream creates the stream once all gateways have registered.
func (s *Simulation) createStream() {
	if len(s.image().Members) < s.Gateways {
		s.after(10*time.Millisecond, s.createStream)
		return
	}
	c := metadata.DefaultStreamConfig(stream)
	c.Replicas, c.MinInsync = s.Replicas, s.MinInsync
	if r := s.commit(metadata.Change{PutStream: &metadata.PutStream{Config: c}}); r.Error != "" {
		s.violate("setup", "%s: %s", r.Error, r.Detail)
	}
}

// end repairs all faults, waits until all batches are acknowledged, and checks the result.
func (s *Simulation) end() {
	s.endFaults()
	inSync := s.until(s.now+insyncWithin, func() bool { return s.Violation != nil || s.insync() })
	s.UntilInSync = s.now - s.faultsEnded
	if !inSync && s.Violation == nil {
		s.violate("L", "%v after the last repair: %s", s.UntilInSync, s.describeState())
	}
	s.breakLinks()
	s.producing = false
	s.awaitAllAcked()
	s.UntilAcked = s.now - s.faultsEnded
	if s.Violation == nil {
		s.check.finish()
	}
	s.Counts["records lost by unclean elections"] += int(s.check.lostOffsets)
}

// awaitAllAcked waits until all batches are acknowledged.
func (s *Simulation) awaitAllAcked() {
	if !s.until(s.now+progressWithin, func() bool { return s.Violation != nil || s.allAcked() }) {
		s.violate("L", "some batches were never acknowledged: %s", s.describeState())
	}
}

// insync reports whether the partition has a leader and all replicas are in the ISR.
func (s *Simulation) insync() bool {
	p := s.partitionState()
	if p == nil || p.Leader == metadata.NoNode || len(p.ISR) != len(p.Replicas) || len(p.Adding)+len(p.Removing) > 0 {
		return false
	}
	l := s.byID(p.Leader)
	return l.part != nil && l.part.Role() == replica.RoleLeader && l.part.LeaderEpoch() == p.LeaderEpoch
}

// allAcked reports whether no gateway has pending batches and every replica has every batch.
func (s *Simulation) allAcked() bool {
	if !s.insync() {
		return false
	}
	for _, g := range s.gateways {
		if !g.ingress.queue.Idle() || g.committing {
			return false
		}
		if g.part != nil && s.partitionState().IsReplica(g.id) && g.part.HighWatermark() != int64(len(s.check.committed)) {
			return false
		}
		if g.disk.log.UnsyncedOffset() != int64(len(s.check.committed)) && s.partitionState().IsReplica(g.id) {
			return false
		}
	}
	return true
}

// describeState describes the state of the site, for use in a violation's message.
func (s *Simulation) describeState() string {
	out := fmt.Sprintf("%s; committed up to %d", describePartition(s.image()), len(s.check.committed))
	for _, g := range s.gateways {
		out += fmt.Sprintf("\n%s: node %d incarnation %d, %s, queue idle %v", g.name, g.id, g.incarnation, describeLog(&g.disk.log), g.ingress.queue.Idle())
		if g.part != nil {
			out += fmt.Sprintf(", %+v", g.part.Status())
		}
	}
	return out
}

// leader returns the leader according to the latest metadata, or nil.
func (s *Simulation) leader() *gateway {
	if p := s.partitionState(); p != nil {
		return s.byID(p.Leader)
	}
	return nil
}

// byID returns the gateway with the given node ID, or nil.
func (s *Simulation) byID(n metadata.NodeID) *gateway {
	m, ok := s.image().Members[n]
	if !ok {
		return nil
	}
	i := slices.IndexFunc(s.gateways, func(g *gateway) bool { return g.name == m.Name })
	return s.gateways[i]
}

func (s *Simulation) nodeID(g *gateway) metadata.NodeID {
	m, _ := s.image().Member(g.name)
	return m.ID
}

func (s *Simulation) isDisabled(f Mutation) bool { return s.Mutation == f }

func (s *Simulation) count(event string) { s.Counts[event]++ }

func (s *Simulation) tracing() bool { return s.traced != nil }

func (s *Simulation) trace(format string, args ...any) {
	if s.traced != nil {
		s.traced(fmt.Sprintf("%12v ", s.now) + fmt.Sprintf(format, args...))
	}
}
