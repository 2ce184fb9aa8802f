package replica

import (
	"sync/atomic"
	"time"

	"cistern/gossip/metadata"
)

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
	Mended     int64 `json:"mended_records"`     // lost by flash here, and fetched from another replica
	Scrubbed   int64 `json:"scrubbed_bytes"`     // of records read to check that flash still has them
}

// Stats returns the current values.
func (m *Manager) Stats() Stats {
	repaired, scrubbed := m.repairer.Counts()
	return Stats{ISRChanges: m.counts.alters.Load(), Elections: m.counts.elections.Load(), Broken: m.counts.broken.Load(), Mended: repaired, Scrubbed: scrubbed}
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
