package replica

import (
	"fmt"
	"slices"
	"time"

	"cistern/gossip/metadata"
)

const (
	// electRetry is how long to wait for another leader before the request is repeated.
	electRetry = 2 * time.Second
	// unsureLagFactor multiplies ReplicaLagMax while no in-sync follower of an unsure leader has sent
	// a request. They may have more records, and may still be starting.
	unsureLagFactor = 5
)

// electOther returns a request for another leader: node, or with NoNode any in-sync replica.
// It returns nil if no other is in sync, or if one was requested just now.
func (p *Partition) electOther(now time.Duration, node metadata.NodeID) *metadata.Elect {
	if now < p.electAfter || len(p.state.ISR) < 2 {
		return nil
	}
	p.electAfter = now + electRetry
	return &metadata.Elect{Partition: p.id, Node: node, PartitionEpoch: p.state.PartitionEpoch}
}

// cantLead reports whether the site's leader is this gateway, but it can't lead: it has resigned,
// or it can't read the records that an in-sync follower needs.
func (p *Partition) cantLead(now time.Duration) bool {
	if !p.known || p.state.Leader != p.opt.Self {
		return false
	}
	if p.role != RoleLeader {
		return p.broken != "" || p.state.LeaderEpoch <= p.resigned
	}
	for _, n := range p.state.ISR {
		if f := p.followers[n]; f != nil && p.waitsForRead(now, f) && p.late(now, f) {
			return true
		}
	}
	return false
}

// keepsSuccessors reports whether late followers stay in the ISR if it would fall below min_insync without them. No record
// is confirmed either way. But the fault may be in this leader's network, and only an in-sync replica can replace it.
// That needs min_insync replicas besides this one.
//
// An unsure leader lets no replica catch up while it waits. So it gives up the silent followers if another one asks.
func (p *Partition) keepsSuccessors() bool {
	for n, f := range p.followers {
		if f.incarnation != 0 && !p.state.InISR(n) && p.mustWait() {
			return false
		}
	}
	return len(p.state.Replicas) > p.minInsync && !p.without(WithoutSuccessors)
}

// Serving is the state of reading the records that a follower requested.
type Serving uint8

const (
	Served     Serving = iota // read, or none were requested
	Reading                   // being read now
	Unreadable                // not readable
)

// Serve sets the state of reading records for a follower.
func (p *Partition) Serve(node metadata.NodeID, s Serving) {
	if f := p.followers[node]; f != nil {
		f.serving = s
	}
}

// waitsForRead reports whether a follower waits for records that this leader can't read, or not in
// time. The follower's lag is then the leader's fault.
func (p *Partition) waitsForRead(now time.Duration, f *follower) bool {
	isFetching := now-f.lastFetch <= max(p.opt.ReplicaLagMax, 2*fetchRetryMax)
	return (f.serving == Reading || f.serving == Unreadable && isFetching) && !p.without(WithoutSuccession)
}

// hasMore reports whether an in-sync follower has a more complete log than this unsure leader had when
// its epoch began. The leader's log has lost its end if the card reported a flush too early before a
// power cut, or if the card was restored from an older image. The longer log may have records that were
// never confirmed. They do no harm.
func (p *Partition) hasMore(node metadata.NodeID, r *FetchPartition) bool {
	if !p.unsure || !p.state.InISR(node) || r.LastEpoch >= p.epoch || p.without(WithoutSuccession) {
		return false
	}
	return r.LastEpoch > p.prevEpoch && p.prevEpoch >= 0 || r.LastEpoch >= p.prevEpoch && r.Offset > p.epochStart
}

// mustWait reports whether an unsure leader still waits for the first request of an in-sync follower,
// which may have more records. Until then the leader appends no batch, since a record of its epoch would
// count as proof that its log is complete. It also makes no follower truncate its log.
func (p *Partition) mustWait() bool {
	return p.unsure && !p.without(WithoutSuccession) && p.followerMayDiffer()
}

// followerMayDiffer reports whether an in-sync follower may still have batches that this leader lacks. They would be
// confirmed if that follower led next. So until then, a gap in a producer's sequence does not prove that its batch can
// get a new number.
func (p *Partition) followerMayDiffer() bool {
	return slices.ContainsFunc(p.state.ISR, func(n metadata.NodeID) bool { return n != p.opt.Self && !p.hasFetched(n) })
}

// hasNoFetches reports whether no in-sync follower has sent a request in this epoch.
func (p *Partition) hasNoFetches() bool { return !slices.ContainsFunc(p.state.ISR, p.hasFetched) }

func (p *Partition) hasFetched(n metadata.NodeID) bool {
	f := p.followers[n]
	return f != nil && f.end >= 0
}

func (p *Partition) errStarting() error {
	return fmt.Errorf("%s: the leader has just started and waits for the in-sync replicas: %w", p.id, ErrNoLeader)
}

// clearUnsure clears unsure once the log is known to have all confirmed records. For a leader, that is
// when every in-sync follower has sent a request. For a follower, it is when a record of the present
// epoch is confirmed here, since all records confirmed earlier are before it.
func (p *Partition) clearUnsure() {
	switch {
	case !p.unsure:
	case p.role == RoleLeader:
		p.unsure = p.mustWait()
	case p.role == RoleFollower && p.bound > 0 && p.hw >= p.bound:
		p.unsure = epochBefore(p.log, p.hw) != p.epoch
	}
}
