package replica

import (
	"slices"
	"time"

	"cistern/gossip/metadata"
)

// Role is the role of a gateway for a partition.
type Role uint8

const (
	RoleIdle     Role = iota // has no replica, or no leader to follow
	RoleFollower             // fetches the leader's log
	RoleLeader
)

// String returns the name that logs and the command line show.
func (r Role) String() string {
	switch r {
	case RoleFollower:
		return "follower"
	case RoleLeader:
		return "leader"
	}
	return "idle"
}

// Status is this gateway's view of one partition.
type Status struct {
	Role      Role
	Leader    metadata.NodeID
	Followers []FollowerStatus // only set by the leader
	// MaybeAcked is the number of records above the high watermark that may have been acknowledged: a follower learns it late, and
	// so does a new leader.
	MaybeAcked int64
	Broken     string // why the partition has stopped, or ""
}

// FollowerStatus is a follower's progress, as its leader knows it.
type FollowerStatus struct {
	Node     metadata.NodeID
	Lag      int64         // offsets behind the leader
	CaughtUp time.Duration // when it was last known to be at the leader's end

	// Incarnation is that of the follower's process to which Lag applies, or 0 before its first request. The partition learns of a
	// new one later than the gateway's metadata does.
	Incarnation uint64
}

// Status returns the present status.
func (p *Partition) Status() Status {
	s := Status{Role: p.role, Leader: p.Leader(), Broken: p.broken}
	s.MaybeAcked = p.log.EndOffset() - p.hw
	if p.role == RoleLeader {
		s.MaybeAcked = max(0, p.epochStart-p.hw)
	}
	end := p.log.PlacedOffset()
	for n, f := range p.followers {
		s.Followers = append(s.Followers, FollowerStatus{Node: n, Lag: end - max(f.end, 0), CaughtUp: f.caughtUp, Incarnation: f.incarnation})
	}
	slices.SortFunc(s.Followers, func(a, b FollowerStatus) int { return int(a.Node) - int(b.Node) })
	return s
}

// Role, LeaderEpoch and HighWatermark return the present values.
func (p *Partition) Role() Role           { return p.role }
func (p *Partition) LeaderEpoch() int32   { return p.epoch }
func (p *Partition) HighWatermark() int64 { return p.hw }

// Leader returns the present leader, metadata.NoNode if the partition has no leader.
func (p *Partition) Leader() metadata.NodeID {
	if !p.known {
		return metadata.NoNode
	}
	return p.state.Leader
}

// Producers returns a copy of the table of producers up to the high watermark, to be stored. Later
// batches may still be cut off and replaced before the next copy is stored. After a restart they
// are read from the log.
func (p *Partition) Producers() *Producers {
	t := p.producers.upTo(p.hw)
	t.epoch = epochBefore(p.log, t.end)
	return t
}

// epochBefore returns the epoch of the record before offset, -1 if the log does not have it.
func epochBefore(log Log, offset int64) int32 {
	if offset <= log.StartOffset() {
		return -1
	}
	epoch := log.LastEpoch()
	for {
		older, end := log.EndOffsetForEpoch(epoch - 1)
		if end < offset {
			return epoch
		}
		epoch = older
	}
}
