package replica

import (
	"time"

	"cistern/gossip/metadata"
)

// This file finds the records that become readable on this gateway long after their leader appended them, because
// the high watermark stood still or the gateway was cut off. MQTT subscribers don't receive those at QoS 0. Only
// durations are measured, since the gateways' clocks may differ.

const (
	// LateAfter is the delay that makes a record late. It is well above the time that a failover takes.
	LateAfter = 10 * time.Second
	// thawTime is how long a gateway that was frozen needs to process what has piled up in its sockets.
	thawTime = 2 * time.Second
)

// OffsetRange is the offsets from From up to, but excluding, To.
type OffsetRange struct{ From, To int64 }

// recordAges tracks roughly when a replica's latest records were appended. It is guarded by localReplica.mu.
type recordAges struct {
	end      int64       // the end offset at the last update
	recent   []logEndAt  // at most one per second, oldest first
	oldBelow int64       // records below this offset were appended at least LateAfter ago
	lateTo   int64       // records below this offset are late unless they are already committed
	lastLate OffsetRange // the latest run of records that were committed late
}

type logEndAt struct {
	at  time.Duration
	end int64
}

// updateAges notes the records that were appended or truncated since the last call, and those that have become
// old. l.mu must be held.
func (l *localReplica) updateAges() {
	a := &l.ages
	now := l.m.now()
	end := l.log.UnsyncedOffset()
	switch n := len(a.recent); {
	case end == a.end:
	case end < a.end:
		a.truncate(end)
	case n > 0 && now-a.recent[n-1].at < time.Second:
		a.recent[n-1].end = end
	default:
		a.recent = append(a.recent, logEndAt{now, end})
	}
	a.end = end
	for len(a.recent) > 0 && l.isOld(now-a.recent[0].at) {
		a.oldBelow = max(a.oldBelow, a.recent[0].end)
		a.recent = a.recent[1:]
	}
	if l.m.IsThawing() {
		a.oldBelow = end
	}
}

func (a *recordAges) truncate(end int64) {
	for i := range a.recent {
		a.recent[i].end = min(a.recent[i].end, end)
	}
	a.oldBelow = min(a.oldBelow, end)
	a.lateTo = min(a.lateTo, end)
	a.lastLate.To = min(a.lastLate.To, end)
}

// isOld reports whether age exceeds LateAfter, plus the time that a commit takes on the site's slowest disk. l.mu
// must be held.
func (l *localReplica) isOld(age time.Duration) bool {
	if age < LateAfter {
		return false
	}
	var flush time.Duration
	for n := range l.members {
		flush = max(flush, l.p.slowFlush(n))
	}
	return age >= LateAfter+2*min(flush, maxCommitFlush)
}

// noteCommit must be called before readers see a new high watermark. Once the oldest waiting record is late, so
// are all that have piled up behind it. l.mu must be held.
func (l *localReplica) noteCommit(hw int64) {
	a := &l.ages
	from := l.log.HighWatermark()
	if from < a.oldBelow {
		a.lateTo = max(a.lateTo, a.end)
	}
	if from >= a.lateTo {
		return
	}
	if from != a.lastLate.To {
		a.lastLate.From = from
	}
	a.lastLate.To = min(hw, a.lateTo)
}

// oldBelow returns the offset below which the records were appended at least LateAfter ago. It returns 0 if a
// gateway that has reached offset lacks none of them. l.mu must be held.
func (l *localReplica) oldBelow(offset int64) int64 {
	l.updateAges()
	if offset >= l.ages.oldBelow {
		return 0
	}
	return l.ages.oldBelow
}

// LastLate returns the latest run of records that the local replica of a partition committed late. It is empty if
// there is none.
func (m *Manager) LastLate(id metadata.PartitionID) OffsetRange {
	l := m.local(id)
	if l == nil {
		return OffsetRange{}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ages.lastLate
}
