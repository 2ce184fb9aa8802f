package sim

import (
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/replica/mutanttest"
)

// WithoutLinkReports stops gateways from reporting the peers that they can't connect to.
const WithoutLinkReports Mutation = -1

// linkFault is a failure of one gateway's site port: all connections to it fail, although gossip still
// considers it alive. Its proposals and the metadata still get through, as small packets would.
type linkFault struct {
	victim   *gateway // nil if there is no fault
	oneWay   bool     // the victim can still fetch from others
	reported time.Duration
}

// The timing of a linkFault.
const (
	linkFaultTime   = 40 * time.Second
	linkSettledFrom = 25 * time.Second // from this point on, batches must be acknowledged and the leader must not change
)

// blocks reports whether a gateway can't connect to another one.
func (f *linkFault) blocks(from, to *gateway) bool {
	return from != to && (to == f.victim || (from == f.victim && !f.oneWay))
}

// request is like send, for a message on a connection that the sender opened.
func (s *Simulation) request(from, to *gateway, do func()) {
	if !s.link.blocks(from, to) {
		s.send(from, to, do)
	}
}

// unreached returns the gateways that g reports as unreachable.
func (s *Simulation) unreached(g *gateway) (names []string) {
	for _, o := range s.gateways {
		if s.link.blocks(g, o) && s.now >= s.link.reported && !s.isDisabled(WithoutLinkReports) {
			names = append(names, o.name)
		}
	}
	return names
}

// isUnreachable implements replica.Options.CannotLead.
func (g *gateway) isUnreachable(n metadata.NodeID) bool {
	return g.s.link.blocks(g, g.s.byID(n)) && len(g.s.unreached(g)) > 0
}

// breakLinks cuts off the leader after all other faults have ended. If there are enough other replicas for
// min_insync, the partition must keep working under a stable leader.
func (s *Simulation) breakLinks() {
	p := s.partitionState()
	if !s.BreakLinks || s.Violation != nil || s.LeaveOne || len(p.Replicas) <= s.MinInsync {
		return
	}
	s.count("leaders with broken links")
	committed := int64(len(s.check.committed))
	isBehind := func(n metadata.NodeID) bool { // a gateway with a new disk stays in the ISR until it is fenced
		g := s.byID(n)
		return g.incarnation == 0 || g.disk.log.EndOffset() < committed
	}
	s.until(s.now+insyncWithin, func() bool {
		return s.Violation != nil || (s.insync() && !slices.ContainsFunc(s.partitionState().ISR, isBehind))
	})
	if s.chance(0.5) { // a leader that has just started, with followers that are also still recovering
		for _, g := range s.gateways {
			s.restart(g, true, 10*time.Millisecond)
		}
		s.until(s.now+insyncWithin, func() bool { return s.Violation != nil || (s.gateways[0].up && s.insync()) })
	}
	began, hasViolation := s.now, func() bool { return s.Violation != nil }
	s.link = linkFault{victim: s.leader(), oneWay: s.chance(0.5), reported: s.now + s.randomBetween(time.Second, 12*time.Second)}
	s.trace("links to %s break, one way: %v", s.link.victim.name, s.link.oneWay)
	s.until(began+linkSettledFrom, hasViolation)
	committedBefore, epoch := len(s.check.committed), s.partitionState().LeaderEpoch
	s.until(began+linkFaultTime, hasViolation)
	switch {
	case hasViolation():
	case len(s.check.committed) == committedBefore:
		s.violate("L", "nothing is acknowledged while %s is cut off: %s", s.link.victim.name, s.describeState())
	case s.partitionState().LeaderEpoch != epoch:
		s.violate("L", "the leader keeps changing while %s is cut off: %s", s.link.victim.name, s.describeState())
	}
	s.link = linkFault{}
}

// A leader whose links carry no traffic is replaced without losing records. This depends on the other
// gateways' reports, and on in-sync replicas that the leader has not removed.
func TestLeaderWithBrokenLinks(t *testing.T) {
	t.Parallel()
	for _, seed := range seedNumbers(t, env(t, "CISTERN_SIM_SEEDS", 200)/10) {
		if v := Run(seed, brokenLinks(seed), nil).Violation; v != nil {
			t.Errorf("seed %d: %s", seed, v)
		}
	}
	t.Run("without reports", func(t *testing.T) { wantStuckLeader(t, 0, WithoutLinkReports) })
}

func brokenLinks(seed uint64) Options {
	o := RandomOptions(seed)
	o.BreakLinks = true
	o.LeaveOne = false
	o.StayDead = false
	o.FaultTime /= 4
	return o
}

// wantStuckLeader checks that a leader with broken links is not always replaced if the given rules are disabled.
func wantStuckLeader(t *testing.T, rules mutanttest.Rules, mutation Mutation) {
	var v *Violation
	for seed := uint64(0); v == nil && seed < 100; seed++ {
		o := brokenLinks(seed)
		o.Rules = rules
		o.Mutation = mutation
		v = Run(seed, o, nil).Violation
	}
	if v == nil || v.Invariant != "L" {
		t.Errorf("got %v, want a partition that acknowledges nothing", v)
	}
}
