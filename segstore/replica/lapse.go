package replica

import (
	"context"
	"sync"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// A lapse is a period in which this gateway was out of touch with its site: it was frozen, cut off or fenced. Its
// clients may have moved to other gateways meanwhile, so what it holds for them may be outdated. This file detects
// lapses. Their cost is a check against the site (see readindex.go), so a false alarm does little harm.

const (
	// MaxGap is the longest silence that is not a lapse. Devices that give up on a gateway wait at least this long.
	MaxGap = 500 * time.Millisecond

	// A device's TCP stack keeps retransmitting what it sent during a lapse, even if the device has closed the
	// connection. Its backoff doubles, so that data arrives within the lapse's own length, up to maxRetransmit.
	maxRetransmit = 2 * time.Minute
	// lapseMargin is added to that. It covers the time until gossip notices a cut.
	lapseMargin = 3 * time.Second
)

// lapses tracks the latest lapse. Its times are those of Manager.now.
type lapses struct {
	mu       sync.Mutex    // no other lock is acquired while it is held
	awakeAt  time.Duration // when the process last ran; 0 if detectFreezes is not running
	thawedAt time.Duration // see IsThawing
	isCutOff bool
	isFenced bool

	number     int           // of the latest lapse; 0 if there was none
	from       time.Duration // when it began
	noticedAt  time.Duration // when the latest sign of it was noticed
	quietAfter time.Duration // by then, everything that clients sent during it has arrived
}

// note records a sign of a lapse that began at from. If the last lapse has not died down, it continues that one.
func (l *lapses) note(from, now time.Duration) {
	if !l.isRecent(now) {
		l.number++
		l.from = from
	}
	l.noticedAt = now
	l.extend(now)
}

func (l *lapses) extend(now time.Duration) {
	l.quietAfter = now + min(now-l.from, maxRetransmit) + lapseMargin
}

func (l *lapses) isRecent(now time.Duration) bool { return l.isCutOff || now < l.quietAfter }

// lockLapses locks m.lapses and returns the time. After a freeze, any goroutine may be the first to run, so each
// checks for one.
func (m *Manager) lockLapses() (now time.Duration) {
	l := &m.lapses
	l.mu.Lock()
	now = m.now()
	if l.awakeAt == 0 {
		return now
	}
	gap := now - l.awakeAt
	if gap >= MaxGap {
		l.note(l.awakeAt, now)
	}
	if gap >= LateAfter {
		l.thawedAt = now + thawTime
	}
	l.awakeAt = now
	return now
}

// detectFreezes shows that the process is running, until ctx is canceled. It has its own goroutine because the periodic
// checks may wait for the disk.
func (m *Manager) detectFreezes(ctx context.Context) {
	for retry.Sleep(ctx, retry.UntilNext(MaxGap/2)) == nil {
		m.setAwake(true)
	}
	m.setAwake(false)
}

func (m *Manager) setAwake(isWatched bool) {
	now := m.lockLapses()
	defer m.lapses.mu.Unlock()
	m.lapses.awakeAt = 0
	if isWatched {
		m.lapses.awakeAt = now
	}
}

// SetCutOff tells the Manager whether the failure detector has lost the majority of the site.
func (m *Manager) SetCutOff(isCutOff bool) {
	l := &m.lapses
	now := m.lockLapses()
	defer l.mu.Unlock()
	switch {
	case isCutOff && !l.isCutOff:
		l.note(now, now)
	case !isCutOff && l.isCutOff:
		l.extend(now)
	}
	l.isCutOff = isCutOff
}

// IsCutOff returns what was last passed to SetCutOff.
func (m *Manager) IsCutOff() bool {
	m.lapses.mu.Lock()
	defer m.lapses.mu.Unlock()
	return m.lapses.isCutOff
}

// noteFenced must be called before a new image takes effect, so that no batch reaches a new leader unchecked. m.mu
// must be held.
func (m *Manager) noteFenced(image *metadata.Image) {
	isFenced := image.Members[m.self].Fenced
	l := &m.lapses
	now := m.lockLapses()
	defer l.mu.Unlock()
	if isFenced && !l.isFenced {
		l.note(now, now)
	}
	l.isFenced = isFenced
}

// LastLapse returns when this gateway last noticed that it was out of touch with its site, or the zero time if it never
// was. isRecent reports whether data that clients sent in that lapse may still arrive.
func (m *Manager) LastLapse() (noticedAt time.Time, isRecent bool) {
	l := &m.lapses
	now := m.lockLapses()
	defer l.mu.Unlock()
	if l.number == 0 {
		return time.Time{}, false
	}
	return m.start.Add(l.noticedAt), l.isRecent(now)
}

// IsThawing reports whether this process has just been frozen for LateAfter or longer. What it receives now may have
// been sent long ago.
func (m *Manager) IsThawing() bool {
	now := m.lockLapses()
	defer m.lapses.mu.Unlock()
	return now < m.lapses.thawedAt
}

// seenEnds is how far a replica's log had come. It is guarded by localReplica.mu.
type seenEnds struct {
	current     int64
	beforeLapse int64 // current, when the lapse with that number began
	lapse       int
}

// updateSeenEnds must be called after the log or the role has changed. l.mu must be held.
func (l *localReplica) updateSeenEnds() {
	l.m.lockLapses()
	number := l.m.lapses.number
	l.m.lapses.mu.Unlock()

	e := &l.seenEnds
	if e.lapse != number {
		e.lapse = number
		e.beforeLapse = e.current
	}
	e.current = l.log.EndOffset()
	if l.p.role == RoleLeader { // a successor may give the offsets of its uncommitted records to others
		e.current = max(l.p.hw, l.p.epochStart)
	}
}

// SeenEnd returns the offset below which a partition's records are older than whatever a client sends from now on.
// beforeLapse is the same for what it may have sent in a recent lapse. Both are -1 without a local replica.
func (m *Manager) SeenEnd(id metadata.PartitionID) (end, beforeLapse int64) {
	l := m.local(id)
	if l == nil {
		return -1, -1
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.p.HasReplica() {
		return -1, -1
	}
	l.updateSeenEnds()
	if _, isRecent := m.LastLapse(); !isRecent {
		return l.seenEnds.current, l.seenEnds.current
	}
	return l.seenEnds.current, l.seenEnds.beforeLapse
}
