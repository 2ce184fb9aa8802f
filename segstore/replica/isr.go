package replica

import (
	"slices"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// Back-off of ISR changes that were refused or got no answer.
const (
	alterRetryMin      = 100 * time.Millisecond
	alterRetryMax      = 5 * time.Second
	alterAnswerTimeout = 10 * time.Second // after which a request counts as unanswered
)

// alter is a leader's request for another ISR, until the controller's answer is known. The
// controller may grant a request whose answer got lost. So the replicas that it names count as in
// sync (KIP-497) until the partition epoch has moved, or the request was refused. A refusal is also
// final for earlier requests with the same content, since epochs and incarnations only rise.
type alter struct {
	request  *metadata.AlterPartition // nil: no request
	inFlight bool                     // sent, and an answer is expected
	sent     time.Duration
	backoff  retry.Backoff
	retryAt  time.Duration // the next request is not sent before
}

// clearAlter clears the request. The partition epoch has moved, so the request was granted, or never
// will be.
func (p *Partition) clearAlter() { p.alter = alter{} }

// nextAlter returns the request to send now, or nil.
func (p *Partition) nextAlter(now time.Duration) *metadata.AlterPartition {
	a := &p.alter
	if a.inFlight && now-a.sent > alterAnswerTimeout {
		a.inFlight = false
	}
	if a.inFlight || now < a.retryAt {
		return nil
	}
	if a.request == nil {
		isr := p.wantedISR(now)
		if slices.Equal(isr, p.state.ISR) {
			return nil
		}
		a.request = p.newAlter(isr)
	}
	a.inFlight, a.sent = true, now
	return a.request
}

func (p *Partition) newAlter(isr []metadata.NodeID) *metadata.AlterPartition {
	r := &metadata.AlterPartition{Partition: p.id, Leader: p.opt.Self, LeaderEpoch: p.epoch,
		PartitionEpoch: p.state.PartitionEpoch, ISR: isr, Incarnations: make([]uint64, len(isr))}
	for i, n := range isr {
		r.Incarnations[i] = p.incarnations[n]
		if f := p.followers[n]; f != nil && f.incarnation != 0 {
			r.Incarnations[i] = f.incarnation // the incarnation that caught up
		}
	}
	for _, n := range p.state.ISR {
		if f := p.followers[n]; f != nil && p.lost(f) {
			r.Incomplete = append(r.Incomplete, n)
		}
	}
	return r
}

// wantedISR returns the replicas that should be in sync. Members leave if they have lagged for too
// long or have lost confirmed records. Replicas that have caught up join.
func (p *Partition) wantedISR(now time.Duration) []metadata.NodeID {
	var isr, joining []metadata.NodeID
	for _, n := range p.state.Replicas {
		if f := p.followers[n]; f != nil && !p.state.InISR(n) && p.mayJoin(now, n, f) {
			joining = append(joining, n)
		}
	}
	for _, n := range p.state.ISR {
		f := p.followers[n]
		if f == nil || !p.lost(f) && (!p.late(now, f) || p.waitsForRead(now, f)) {
			isr = append(isr, n)
		}
	}
	if len(isr)+len(joining) < p.minInsync && p.keepsSuccessors() {
		isr = slices.DeleteFunc(slices.Clone(p.state.ISR), func(n metadata.NodeID) bool { return n != p.opt.Self && p.lost(p.followers[n]) })
	}
	return append(isr, joining...)
}

// lost reports whether a follower lacks records that it had confirmed.
func (p *Partition) lost(f *follower) bool { return f.end >= 0 && f.end < p.hw }

// late reports whether a follower has been behind for too long.
func (p *Partition) late(now time.Duration, f *follower) bool {
	lagMax := p.opt.ReplicaLagMax
	if p.unsure && p.hasNoFetches() && !p.without(WithoutSuccession) {
		lagMax *= unsureLagFactor
	}
	return f.end < p.log.PlacedOffset() && now-f.caughtUp > lagMax
}

// mayJoin reports whether a follower may join the ISR. Its end must have reached the high watermark
// and the start of the epoch: a new leader's high watermark may be older than the last confirmed
// record, but its log had all confirmed records when the epoch began.
func (p *Partition) mayJoin(now time.Duration, n metadata.NodeID, f *follower) bool {
	from := max(p.hw, p.epochStart)
	if p.without(WithoutEpochStart) {
		from = p.hw
	}
	return f.end >= from && now-f.lastFetch <= p.opt.ReplicaLagMax && f.incarnation == p.incarnations[n] && !p.staysOut(n)
}

// staysOut reports whether a follower is better left out of sync. A fenced one may still fetch, but the controller would reject
// the whole request, and so the other followers too. One with a slow card stays out if there are enough others: on a quiet
// partition it would catch up after each record, join, and delay the next one.
func (p *Partition) staysOut(n metadata.NodeID) bool {
	if p.opt.IsFenced != nil && p.opt.IsFenced(n) {
		return true
	}
	return len(p.state.ISR) >= max(p.minInsync, 2) && p.opt.Slow != nil && p.opt.Slow(n)
}

// Tick is called a few times per ReplicaLagMax: it shrinks the ISR, requests another leader if
// this gateway can't lead, and repeats requests that got no answer.
func (p *Partition) Tick(now time.Duration) Effects {
	p.noteCaughtUp(now)
	fx := p.act(now, Effects{})
	if p.cantLead(now) {
		fx.Elect = p.electOther(now, metadata.NoNode)
	}
	return fx
}

// noteCaughtUp notes that followers with nothing to fetch do not lag.
func (p *Partition) noteCaughtUp(now time.Duration) {
	for _, f := range p.followers {
		if f.end >= p.log.PlacedOffset() {
			f.caughtUp = now
		}
	}
}

// isQuiet reports whether Tick would only call noteCaughtUp, until another method is called.
func (p *Partition) isQuiet(now time.Duration) bool {
	if p.role != RoleLeader {
		return p.state.Leader != p.opt.Self
	}
	for n, f := range p.followers {
		isBehind, mayJoin := f.end < p.log.PlacedOffset(), now-f.lastFetch <= p.opt.ReplicaLagMax
		if isInSync := p.state.InISR(n); isInSync && isBehind || !isInSync && mayJoin {
			return false
		}
	}
	return p.alter.request == nil && !p.unsure
}

// Altered handles the controller's answer to a request from Effects. With an err it is unknown
// whether the request was granted.
func (p *Partition) Altered(now time.Duration, r *metadata.AlterPartition, answer metadata.Result, err error) Effects {
	a := &p.alter
	current := p.role == RoleLeader && r.LeaderEpoch == p.epoch && r == a.request
	if s := answer.Partition; err == nil && s != nil && p.known {
		if s.LeaderEpoch > p.state.LeaderEpoch {
			// The answer has no incarnations, so it is unknown whether this process leads in the new
			// epoch. The next image has them.
			p.resigned, p.electAfter = max(p.resigned, p.state.LeaderEpoch), now+electRetry
		} else {
			// min_insync may have risen since the last image. The controller relies on it for the eligible replicas.
			if s.PartitionEpoch > p.state.PartitionEpoch {
				p.minInsync = max(p.minInsync, answer.MinInsync)
			}
			p.adopt(s)
		}
	}
	if !current || a.request == nil {
		return p.takeRole(now)
	}
	a.inFlight = false
	a.backoff.Min, a.backoff.Max = alterRetryMin, alterRetryMax // set here, so that the zero alter is valid
	a.retryAt = now + a.backoff.NextExact()
	if err == nil && answer.Err() != nil {
		a.request = nil
	}
	return p.takeRole(now)
}
