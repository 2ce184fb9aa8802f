package fullstack

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/retry"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

const (
	proposeTimeout  = 2 * time.Second
	controlInterval = 200 * time.Millisecond
	rebalanceAfter  = 5 * time.Second
	// stallDuration is how long a gateway that is unable to lead is excluded from elections. Real sites use
	// RebalanceAfter. A drain needs a stable leader for drain.QuietTime to get past a gap.
	stallDuration = 2 * drain.QuietTime
)

// quorum stands in for Raft by applying all changes in a single order.
type quorum struct {
	mu      sync.Mutex
	image   *metadata.Image
	history []datedImage // oldest first
}

type datedImage struct {
	*metadata.Image
	since time.Time
}

// imageAt returns the metadata as it was at the given time.
func (q *quorum) imageAt(at time.Time) *metadata.Image {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, image := range slices.Backward(q.history) {
		if !image.since.After(at) {
			return image.Image
		}
	}
	return q.image // a standalone gateway has no history
}

// offlineFor returns how long a partition had been without a leader at the given time.
func (q *quorum) offlineFor(id metadata.PartitionID, at time.Time) (d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, image := range slices.Backward(q.history) {
		if image.since.After(at) {
			continue
		}
		if p := image.Partition(id); p == nil || p.Leader != metadata.NoNode {
			break
		}
		d = at.Sub(image.since)
	}
	return d
}

func (s *site) image() *metadata.Image {
	s.quorum.mu.Lock()
	defer s.quorum.mu.Unlock()
	return s.quorum.image
}

// commit applies a change. Each gateway receives the new metadata after its own delay.
func (s *site) commit(c metadata.Change) metadata.Result {
	if s.standalone {
		return metadata.Result{} // a standalone gateway has no elections, generations or registrations
	}
	s.quorum.mu.Lock()
	before := s.quorum.image
	after, r := controller.Apply(before, before.Index+1, c)
	s.quorum.image = after
	s.quorum.history = append(s.quorum.history, datedImage{after, time.Now()})
	s.quorum.mu.Unlock()
	if err := errors.Join(controller.ValidateImage(after), controller.ValidateStep(before, after)); err != nil {
		s.t.Errorf("%+v: %v", c, err)
	}
	for _, g := range s.gateways {
		if p := g.running(); p != nil {
			time.AfterFunc(s.upTo(3*s.delay), func() { p.receive(after) })
		}
	}
	s.tracePartitions(before, after)
	s.updateFsyncLosses(after)
	return r
}

// tracePartitions logs the changes to the partitions of the main stream. The gateways' own logs lack the ISR.
func (s *site) tracePartitions(before, after *metadata.Image) {
	for _, id := range s.partitions() {
		if was, p := before.Partition(id), after.Partition(id); was != nil && p.PartitionEpoch != was.PartitionEpoch {
			s.log.Info("committed", "partition", id, "leader", after.NameOf(p.Leader), "epoch", p.LeaderEpoch, "isr", after.NamesOf(p.ISR), "elr", after.NamesOf(p.ELR))
		}
	}
}

// control runs the failure detector and the controller.
func (s *site) control(ctx context.Context) {
	policy := controller.DefaultPolicy()
	policy.FenceAfter, policy.RegisterWithin, policy.RebalanceAfter, policy.ReplaceAfter = time.Second, 2*time.Second, rebalanceAfter, 8*time.Second
	policy.RegisterWithin += s.slowestCommit() // a gateway writes before it registers; the slowest disks get the default of 10 s
	policy.DrainAfter, policy.DrainBackAfter = 2*time.Second, 3*time.Second
	live := make([]controller.Liveness, len(s.gateways))
	for retry.Sleep(ctx, controlInterval) == nil {
		hasMajority := false
		for i, g := range s.gateways {
			live[i] = g.liveness(live[i])
			hasMajority = hasMajority || live[i].Alive
		}
		if !hasMajority {
			continue
		}
		for _, c := range controller.Decide(time.Now(), s.image(), live, policy) {
			s.commit(c)
		}
	}
}

// liveness returns the gateway's state as the controller sees it. before is the state from controlInterval ago.
func (g *gateway) liveness(before controller.Liveness) controller.Liveness {
	p := g.running()
	now := controller.Liveness{Name: g.name, Alive: p != nil && p.hasQuorum(), Uplink: controller.UplinkDown}
	if now.Alive {
		g.hasSlowDisk.Store(p.store.Stats().FlushSeconds >= 1 && !g.s.isSettling.Load())
	}
	switch {
	case now.Alive && p.store.WritesFail():
		now.Disk = controller.DiskFailing
	case now.Alive && g.hasSlowDisk.Load():
		now.Disk = controller.DiskSlow
	case now.Alive && p.replicas.IsUnfitToLead(stallDuration):
		now.Disk = controller.DiskStalling
	}
	if now.Alive && p.drain.Status().Uplink.State == status.UplinkUp {
		now.Uplink = controller.UplinkUp
	}
	if now.Alive == before.Alive && (p == nil || time.Since(p.booted) > controlInterval) {
		now.For = before.For + controlInterval
	}
	if now.Uplink == before.Uplink {
		now.UplinkFor = before.UplinkFor + controlInterval
	}
	if m, ok := g.s.image().Member(g.name); ok && now.Alive && !p.isRegisteredAs(m) {
		now.Unregistered = before.Unregistered + controlInterval
	}
	return now
}

// voters returns the gateways that vote. In a two-node site that is only the first, the primary.
func (s *site) voters() []*gateway {
	if len(s.gateways) == 2 {
		return s.gateways[:1]
	}
	return s.gateways
}

// hasQuorum reports whether the process is connected to more than half of the voters, counting itself.
func (p *process) hasQuorum() bool {
	n := 0
	for _, g := range p.s.voters() {
		if p.reach(g) != nil {
			n++
		}
	}
	return 2*n > len(p.s.voters())
}

// receive delivers newer metadata to the process if it has a quorum.
func (p *process) receive(image *metadata.Image) {
	if !p.hasQuorum() {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if image.Index <= p.image.Index {
		return
	}
	p.image = image
	for _, changed := range p.watchers {
		retry.Wake(changed)
	}
}

// Image, Watch, Leader and Propose implement metadata.Quorum.
func (p *process) Image() *metadata.Image {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.image
}

func (p *process) Watch() (<-chan struct{}, func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	changed := make(chan struct{}, 1)
	p.watchers = append(p.watchers, changed)
	return changed, func() {}
}

func (p *process) Leader() (name string, self bool) {
	if p.hasQuorum() {
		name = "raft"
	}
	return name, false
}

// Propose implements replica.Controller. If it returns an error, the change may still have been applied.
func (p *process) Propose(ctx context.Context, c metadata.Change) (r metadata.Result, err error) {
	p.pause.wait()
	if p.hasQuorum() {
		time.Sleep(p.s.upTo(p.s.delay))
		r = p.s.commit(c)
		time.Sleep(p.s.upTo(p.s.delay))
		if p.hasQuorum() {
			p.receive(p.s.image())
			return r, nil
		}
	}
	_ = retry.Sleep(ctx, proposeTimeout)
	return metadata.Result{}, errors.New("no response from the quorum")
}

// proposeChecked is like Propose, but also returns an error if the change was rejected.
func (p *process) proposeChecked(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	r, err := p.Propose(ctx, c)
	if err == nil {
		err = r.Err()
	}
	return r, err
}
