package replica

import (
	"slices"
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
)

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
	end := p.log.UnsyncedOffset()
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

// counts has the counters of Stats.
type counts struct {
	alters    atomic.Int64
	elections atomic.Int64
	broken    atomic.Int64
}

// Stats are counters since the process started. `cistern status --json` shows them.
type Stats struct {
	ISRChanges int64 `json:"isr_changes"`        // requested by this gateway
	Elections  int64 `json:"elections"`          // won by this gateway
	Broken     int64 `json:"partitions_stopped"` // because an invariant did not hold
	Repaired   int64 `json:"records_repaired"`   // lost by flash here, and fetched from another replica
	Scrubbed   int64 `json:"scrubbed_bytes"`     // of records read to check that flash still has them
}

// Stats returns the current values.
func (m *Manager) Stats() Stats {
	repaired, scrubbed := m.repairer.Counts()
	return Stats{ISRChanges: m.counts.alters.Load(), Elections: m.counts.elections.Load(), Broken: m.counts.broken.Load(), Repaired: repaired, Scrubbed: scrubbed}
}

// View is one partition's state at this gateway.
type View struct {
	Partition metadata.PartitionID
	Status
	Truncated  int64    // records that truncations and restarts have removed
	Diverged   int64    // undrained records of a log that is about to be orphaned: see ErrDiverged
	Starved    *Starved // records that no replica has and that a follower waits for; nil: none
	FetchError string   // why this follower gets no records from its leader, "" if it does
}

// Views returns the state of every partition kept here.
func (m *Manager) Views() []View {
	var out []View
	for _, l := range m.all() {
		l.mu.Lock()
		v := View{Partition: l.id, Status: l.p.Status(), Starved: l.starving(), FetchError: l.fetchError}
		l.mu.Unlock()
		if v.Role != RoleFollower {
			v.FetchError = ""
		} else if v.FetchError == "" {
			v.FetchError = m.fetcher(v.Leader).failure()
		}
		v.Truncated = l.log.Truncated()
		if l.hasDivergedFor(0) {
			v.Diverged = l.log.EndOffset() - max(l.log.StartOffset(), l.log.Released())
		}
		out = append(out, v)
	}
	return out
}

// Leads reports whether this gateway leads p, and in which epoch.
func (m *Manager) Leads(p metadata.PartitionID) (epoch int32, ok bool) {
	epoch, role := m.RoleOf(p)
	return epoch, role == RoleLeader
}

// Since returns how long ago a moment of the protocol's clock was.
func (m *Manager) Since(moment time.Duration) time.Duration { return m.now() - moment }

// RoleOf returns this gateway's role for p, and the leader epoch.
func (m *Manager) RoleOf(p metadata.PartitionID) (epoch int32, role Role) {
	l := m.local(p)
	if l == nil {
		return 0, RoleIdle
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.p.LeaderEpoch(), l.p.Role()
}
