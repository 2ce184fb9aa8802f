package replica

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/storestatus"
)

// Status is this gateway's view of one partition.
type Status struct {
	Role      Role
	Leader    metadata.NodeID
	Followers []FollowerStatus // set only on the leader
	// MaybeAcked is the number of records above the high watermark that may already have been acknowledged.
	// Followers and new leaders learn the true high watermark with a delay.
	MaybeAcked int64
	Broken     string // why the partition has stopped, or "" if it has not
}

// FollowerStatus is a follower's progress as seen by the leader.
type FollowerStatus struct {
	Node metadata.NodeID
	// Lag is the number of offsets by which it trails the leader, or -1 if that is unknown. It is exact once
	// the follower has fetched in this leader epoch. Until then it is at best an upper bound.
	Lag        int64
	LagIsBound bool
	CaughtUp   time.Duration // when it was last known to have reached the leader's end; 0 if it has not fetched

	// Incarnation identifies the follower process that Lag refers to. The partition learns of a new
	// incarnation later than the gateway's metadata does.
	Incarnation uint64
}

// Status returns the partition's current status.
func (p *Partition) Status() Status {
	s := Status{Role: p.role, Leader: p.Leader(), Broken: p.broken}
	s.MaybeAcked = p.log.EndOffset() - p.hw
	if p.role == RoleLeader {
		s.MaybeAcked = max(0, p.epochStart-p.hw)
	}
	for _, n := range slices.Sorted(maps.Keys(p.followers)) {
		s.Followers = append(s.Followers, p.followerStatus(n, p.followers[n]))
	}
	return s
}

func (p *Partition) followerStatus(n metadata.NodeID, f *followerProgress) FollowerStatus {
	end := p.log.UnsyncedOffset()
	if f.end >= 0 {
		return FollowerStatus{Node: n, Lag: end - f.end, CaughtUp: f.lastCaughtUp, Incarnation: f.incarnation}
	}
	s := FollowerStatus{Node: n, Lag: -1, Incarnation: p.incarnations[n]}
	if known, ok := p.knownEnds[n]; ok && known.incarnation == s.Incarnation { // a new process may have an empty disk
		s.Lag = max(0, end-known.end)
		s.LagIsBound = s.Lag > 0
	}
	return s
}

// knownEnd is an offset below which one incarnation of another replica is known to have every record.
type knownEnd struct {
	incarnation uint64
	end         int64
}

// rememberEnds saves what this gateway knows about the logs of the other replicas, before an election discards
// it. A dead replica never tells a new leader where its log ends.
//
// A leader knows the ends of its followers, and a follower knows that its leader has the committed records. A
// follower knows nothing about other followers: its copy of the ISR can be older than its high watermark.
func (p *Partition) rememberEnds() {
	maps.DeleteFunc(p.knownEnds, func(n metadata.NodeID, _ knownEnd) bool {
		advancesUnseen := p.role == RoleFollower && p.state.InISR(n)
		return advancesUnseen || !p.state.IsReplica(n)
	})
	remember := func(n metadata.NodeID, incarnation uint64, end int64) {
		if p.knownEnds == nil {
			p.knownEnds = map[metadata.NodeID]knownEnd{}
		}
		p.knownEnds[n] = knownEnd{incarnation, min(end, p.hw)} // later records may be truncated
	}
	if p.role == RoleFollower {
		remember(p.state.Leader, p.incarnations[p.state.Leader], p.hw)
	}
	for n, f := range p.followers {
		if f.end >= 0 {
			remember(n, f.incarnation, f.end)
		}
	}
}

// Role, LeaderEpoch and HighWatermark return the partition's current values.
func (p *Partition) Role() Role           { return p.role }
func (p *Partition) LeaderEpoch() int32   { return p.epoch }
func (p *Partition) HighWatermark() int64 { return p.hw }

// Leader returns the current leader, or metadata.NoNode if the partition has none.
func (p *Partition) Leader() metadata.NodeID {
	if !p.hasState {
		return metadata.NoNode
	}
	return p.state.Leader
}

// Producers returns a copy of the producer table up to the high watermark, for use in a checkpoint. Later
// batches are left out because they could be truncated and replaced before the next checkpoint. After a
// restart they are read back from the log.
func (p *Partition) Producers() *Producers {
	t := p.producers.upTo(p.hw)
	t.epoch = epochBefore(p.log, t.end)
	return t
}

// counts holds the counters that Stats reports.
type counts struct {
	alters    atomic.Int64
	elections atomic.Int64
	broken    atomic.Int64
}

// Stats holds counters since the process started, as shown by `cistern status --json`.
type Stats = storestatus.ReplicaStats

// Stats returns the current values of the counters.
func (m *Manager) Stats() Stats {
	repaired, scrubbed := m.repairer.Counts()
	return Stats{ISRChanges: m.counts.alters.Load(), Elections: m.counts.elections.Load(), Broken: m.counts.broken.Load(), Repaired: repaired, Scrubbed: scrubbed}
}

// View is the state of one partition on this gateway.
type View struct {
	Partition metadata.PartitionID
	Status
	Truncated  int64         // number of records removed by truncations and resets
	Diverged   int64         // number of undrained records in a log that is about to be orphaned; see ErrDiverged
	Starved    *StarvedRange // unrecoverable records that a follower is blocked on, or nil
	FetchError string        // why this follower cannot fetch from its leader, or "" if it can
}

// Views returns the state of every partition that has a replica on this gateway.
func (m *Manager) Views() []View {
	var out []View
	for _, l := range m.all() {
		l.mu.Lock()
		v := View{Partition: l.id, Status: l.p.Status(), Starved: l.starvedRange(), FetchError: l.fetchError}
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

// Since returns the time elapsed since moment, which is a reading of the protocol's clock.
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
