package fullstack

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// drill is a single failure on a healthy site. Random faults overlap, so little can be said about how long they may stop
// a device. A drill has limits that are close to what the docs advertise.
type drill struct {
	name   string
	inject func(s *site, victim *gateway, d time.Duration) (end func()) // as in a fault
	lasts  time.Duration                                                // at least, and until the site has dealt with it
	stops  stopped

	// How long the failure may delay a PUBACK, and then the drain, if disks and links take no time. For what it stops, that
	// counts from its end.
	delaysAcks, delaysDrain time.Duration

	warning api.Code // another gateway must show it during the failure
	gossips []string // the fields of gossip.Meta that must then be set for some gateway, as another one sees it

	isIdle        bool // no device publishes until the site should have dealt with the failure
	isHarmless    bool // the site stays healthy
	isPermanent   bool // the site does not become healthy again, but all devices work when it has lasted
	onlyReference bool // it is only for the reference site
	hasSmallDisk  bool // the victim
}

// stopped is what can't work during a failure.
type stopped int

const (
	nothing stopped = iota
	victimsDevices
	allDevices
	allDrains
)

// referenceOptions returns the site of the docs' figures: three wired gateways with healthy disks and default settings. Each
// leads one partition.
func referenceOptions(seed uint64, d drill) options {
	c := metadata.DefaultStreamConfig("drill")
	c.Partitions, c.Replicas, c.MinInsync = 3, 3, 2
	const flush = 5 * time.Millisecond
	return options{isReference: true, drill: &d, hitsRaftLeader: seed%2 == 1, gateways: 3, stream: c, diskBytes: 64 << 20,
		flushTimes: []time.Duration{flush, flush, flush}, delay: time.Millisecond, settleWithin: time.Minute}
}

// addDrill chooses a drill that the site should survive. It has a generator of its own, so the other options don't depend on it.
func (o *options) addDrill(seed uint64) {
	if o.hasBacklog { // its uplink is down until the faults begin
		return
	}
	possible := slices.DeleteFunc(slices.Clone(drills), func(d drill) bool {
		return d.onlyReference || (d.stops == victimsDevices && !o.survivesAnyFailure())
	})
	r := rand.New(rand.NewPCG(seed, 0xd7111))
	o.drill = &possible[r.IntN(len(possible))]
	o.hitsRaftLeader = r.IntN(2) == 0
}

// survivesAnyFailure reports whether a healthy site keeps working without any one of its gateways.
func (o options) survivesAnyFailure() bool {
	hasSpare := o.gateways >= 3 && o.stream.Replicas > o.stream.MinInsync
	needsFollower := o.stream.MinInsync > 1 && o.stream.Acks == metadata.AcksAll
	return hasSpare && (needsFollower || !o.hasSlowDisk()) // slow followers leave the ISR unless they are needed
}

// drillRun is the state of a drill.
type drillRun struct {
	*drill
	s       *site
	victim  *gateway
	failure span
	*witnesses

	// The victim has reported that it withholds PUBACKs from its own devices. It does so once one has used more of its nearly
	// full disk than is left, even if the other replicas have room: see quota.Disk.
	isThrottled bool
}

// idleAfter is how long a site takes to become idle: see cross/bench/README.md.
const idleAfter = 30 * time.Second

// runReferenceDrill is all that a run on the reference site does. If the failure makes devices move, their state is checked too.
func (s *site) runReferenceDrill() {
	working, stopWorking := context.WithCancel(context.Background())
	hasFloor := s.drill.stops == victimsDevices && !s.drill.isIdle && !s.drill.isPermanent
	if hasFloor {
		s.startFloor(working)
	}
	s.runDrill()
	stopWorking()
	s.checkDrilledRecords()
	if hasFloor {
		time.Sleep(willsWithin)
		s.checkState()
	}
}

// runDrill runs the site's drill.
func (s *site) runDrill() {
	r := &drillRun{drill: s.drill, s: s}
	s.count("drills: " + r.name)
	s.await("a healthy site", func() bool { return s.unhealthyErr() == nil })
	if s.isReference { // or else its start would excuse a needless failover
		s.await("the start to be forgotten", func() bool { return !slices.ContainsFunc(s.gateways, (*gateway).hadTrouble) })
	}
	ctx, stopWitnesses := context.WithCancel(context.Background())
	if r.isIdle {
		time.Sleep(idleAfter)
	} else {
		r.witnesses = s.startWitnesses(ctx)
	}
	time.Sleep(2*time.Second + s.upTo(time.Second))

	r.victim = s.chooseVictim()
	s.log.Info("drill", "kind", r.name, "gateway", r.victim.name)
	r.failure.from = time.Now()
	end := r.inject(s, r.victim, max(r.lasts, r.ackLimit()+time.Second))
	if r.isIdle { // its first message would make the gateways probe each other again
		time.Sleep(time.Until(r.failure.from.Add(r.delaysAcks + s.failoverTime())))
		r.witnesses = s.startWitnesses(ctx)
	}
	r.awaitReports()
	time.Sleep(time.Until(r.failure.from.Add(r.lasts)))
	r.awaitProgress()
	if err := s.unhealthyErr(); err != nil && r.isHarmless && s.isReference {
		s.t.Errorf("%s: %v", r.name, err)
	}

	end()
	s.log.Info("the drill's failure ends")
	r.failure.to = time.Now()
	if !r.isPermanent {
		r.awaitRecovery()
	}
	r.awaitProgress()
	r.checkWaits()
	stopWitnesses()
	r.running.Wait() // a later fault may remove their stream
}

// chooseVictim returns the Raft leader, or another gateway. Of those, it prefers a partition's leader.
func (s *site) chooseVictim() *gateway {
	if s.drill.hasSmallDisk || s.gateways[0].running().site.IsStandalone() {
		return s.gateways[len(s.gateways)-1]
	}
	image := s.image()
	var candidates []*gateway
	for _, id := range s.partitions() {
		if leader := image.Partition(id).Leader; leader != metadata.NoNode {
			candidates = append(candidates, s.gatewayOf(image.Members[leader]))
		}
	}
	for _, g := range append(candidates, s.shuffled()...) {
		if g.leadsRaft() == s.hitsRaftLeader {
			return g
		}
	}
	return s.anyGateway()
}

// ackLimit is the longest wait for a PUBACK at a gateway that the failure does not stop.
func (r *drillRun) ackLimit() time.Duration {
	if r.isIdle { // the failure has been detected, but new connections are needed
		return r.s.commitTime() + r.s.failoverTime()
	}
	return r.s.commitTime() + r.siteDelay(r.delaysAcks)
}

// drainLimit is the longest time from a PUBACK until the record is upstream.
func (r *drillRun) drainLimit() time.Duration {
	return defaultLinger + r.s.commitTime() + r.siteDelay(r.delaysDrain)
}

// siteDelay adds the site's disks and links to a delay.
func (r *drillRun) siteDelay(d time.Duration) time.Duration {
	switch {
	case r.stops == allDevices:
		return d + r.s.restartTime()
	case !r.s.isReference: // leaderships may move at any time: see site.timings
		return max(d, newDrainer) + r.s.failoverTime()
	case d > 0:
		return d + r.s.failoverTime()
	}
	return 0
}

// outages returns the periods in which a witness can get no PUBACK, and in which its records can't be drained.
func (r *drillRun) outages(w *witness) (acks, drain span) {
	failure := r.failure
	if failure.to.IsZero() {
		failure.to = time.Now()
	}
	switch {
	case r.stops == allDevices:
		return failure, failure
	case r.isThrottled && w.g == r.victim:
		return span{failure.from, failure.to.Add(r.delaysDrain)}, failure // only the drain makes room
	case r.stops == allDrains:
		return span{}, failure
	case r.stops == victimsDevices && w.g == r.victim:
		failure.to = failure.to.Add(rejoin + r.s.restartTime())
		if r.s.stream.Acks != metadata.AcksAll { // it may acknowledge records that it can't replicate
			return failure, failure
		}
		return failure, span{}
	}
	return span{}, span{}
}

// awaitProgress waits until each witness has had a new message acknowledged and drained, as far as the failure allows. It stops
// waiting when checkWaits is sure to fail.
func (r *drillRun) awaitProgress() {
	since := time.Now()
	isOver := !r.failure.to.IsZero()
	isBehind := func(w *witness) bool {
		acks, drain := r.outages(w)
		if !isOver && acks != (span{}) {
			return false
		}
		i := slices.IndexFunc(w.waits, func(wait span) bool { return !wait.from.Before(since) })
		if i < 0 || w.waits[i].to.IsZero() {
			return true
		}
		mayDrain := isOver || drain == span{}
		return mayDrain && r.drainWaits(w)[i].to.IsZero()
	}
	for slices.ContainsFunc(r.all, isBehind) && !slices.ContainsFunc(r.all, r.hasWaitedTooLong) {
		time.Sleep(faultStep)
		if r.hasSmallDisk && !r.isThrottled {
			warnings := r.victim.running().document().Health
			r.isThrottled = slices.ContainsFunc(warnings, func(w api.ActiveWarning) bool { return w.Code == api.QuotaExceeded })
		}
	}
}

// longestWaits returns a witness's longest wait for a PUBACK, and for the drain.
func (r *drillRun) longestWaits(w *witness) (ack, drain span) {
	ackOutage, drainOutage := r.outages(w)
	return longest(w.waits, ackOutage), longest(r.drainWaits(w), drainOutage)
}

func (r *drillRun) hasWaitedTooLong(w *witness) bool {
	ack, drain := r.longestWaits(w)
	return ack.length() > r.ackLimit() || drain.length() > r.drainLimit()
}

func (r *drillRun) checkWaits() {
	for _, w := range r.all {
		ack, drain := r.longestWaits(w)
		r.checkTime("a PUBACK for "+w.String(), ack, r.ackLimit())
		r.checkTime("the drain of "+w.partition.String(), drain, r.drainLimit())
	}
}

func (r *drillRun) checkTime(what string, took span, limit time.Duration) {
	if took.length() > limit {
		r.s.t.Errorf("%s (gateway %s, at %s): %s took %s from %s, want %s at most",
			r.name, r.victim.name, formatClock(r.failure.from), what, took.length(), formatClock(took.from), limit)
	}
}

// reportedWithin is how long a failure may go unreported. A disk that hangs takes longest, since it may be collecting garbage.
const reportedWithin = 30 * time.Second

// awaitReports waits until the other gateways know of the failure.
func (r *drillRun) awaitReports() {
	missing := map[string]bool{}
	for _, field := range r.gossips {
		missing[field] = r.s.isReference
	}
	missing[string(r.warning)] = r.warning != ""
	maps.DeleteFunc(missing, func(_ string, isExpected bool) bool { return !isExpected })
	for limit := time.Now().Add(reportedWithin); len(missing) > 0; time.Sleep(5 * faultStep) {
		if time.Now().After(limit) {
			r.s.t.Errorf("%s (gateway %s): after %s, the other gateways lack %v", r.name, r.victim.name, reportedWithin, slices.Sorted(maps.Keys(missing)))
			return
		}
		for _, report := range r.reports() {
			delete(missing, report)
		}
	}
}

// reports returns the warnings of the gateways, and the names of the fields that are set in what they have heard by gossip.
func (r *drillRun) reports() (all []string) {
	for _, g := range r.s.gateways {
		p := g.running()
		if p == nil || p.pause.isActive() || p.stall.isActive() {
			continue
		}
		d := p.document()
		for _, w := range d.Health {
			if g != r.victim || len(r.s.gateways) == 1 {
				all = append(all, string(w.Code))
			}
		}
		if d.Site == nil {
			continue
		}
		isAlone := len(p.site.Replicated.Alive()) == 1 // only a new gateway would hear it
		for _, m := range p.site.Replicated.Gossip.Members() {
			for field, value := range reflect.ValueOf(m.Meta).Fields() {
				if (m.Name != g.name || isAlone) && !value.IsZero() {
					all = append(all, field.Name)
				}
			}
		}
	}
	return all
}

// awaitRecovery waits until the site is healthy again.
func (r *drillRun) awaitRecovery() {
	limit := greenWithin + r.s.restartTime()
	for err := r.s.unhealthyErr(); err != nil; err = r.s.unhealthyErr() {
		if time.Since(r.failure.to) > limit {
			r.s.t.Errorf("%s (gateway %s) ended %s ago: %v", r.name, r.victim.name, limit, err)
			return
		}
		time.Sleep(5 * faultStep)
	}
}

// unhealthyErr returns an error unless all gateways serve devices, are in sync, and show no warning. Slow disks stay out of the ISR,
// so the warnings about that are true.
func (s *site) unhealthyErr() error {
	for _, g := range s.gateways {
		if g.serving() == nil {
			return fmt.Errorf("gateway %s serves no devices", g.name)
		}
		if !g.isDiskSlow() && !s.isInAllISRs(g) {
			return fmt.Errorf("gateway %s is not in sync", g.name)
		}
	}
	isHealthy := func(name string) bool { return !s.gatewayNamed(name).isDiskSlow() }
	for _, w := range s.alarms() {
		isAboutSlowDisks := s.hasSlowDisk() && !slices.ContainsFunc(w.About, isHealthy)
		if !isAboutSlowDisks || (w.Code != api.DiskFailing && w.Code != api.UnderReplicated) {
			return fmt.Errorf("the site warns: %s, %s", w.Code, w.Detail)
		}
	}
	return nil
}

func (s *site) isInAllISRs(g *gateway) bool {
	image := s.image()
	m, _ := image.Member(g.name)
	isBehind := func(p metadata.PartitionState) bool { return p.IsReplica(m.ID) && !p.InISR(m.ID) }
	for _, stream := range image.Streams {
		if slices.ContainsFunc(stream.Partitions, isBehind) {
			return false
		}
	}
	return true
}
