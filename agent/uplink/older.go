package uplink

import (
	"maps"
	"slices"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Newer records wait for the orphaned ones of their stream, but only while those make progress. This file asks for
// evidence of that rather than for signs of a failure, because a drain can stall in ways that it does not notice.

const (
	// orphanWaitTimeout is how long newer records wait for older ones that make no progress even though this gateway's
	// uplink works. It is long enough for an election, for a command to resume both, or for moving their drain to a
	// gateway with an uplink.
	orphanWaitTimeout = time.Minute
	// reconnectGrace is what remains of it at least after each outage.
	reconnectGrace = 20 * time.Second
	// maxCheckGap limits the time that counts between two checks. They are a second apart while records are waiting.
	maxCheckGap = 5 * time.Second
)

// ownDrain is this gateway's drain. It is implemented by Upstream.
type ownDrain interface {
	UplinkState() string
	SendingOrphans() []string
}

// AwaitsOlder implements drain.Config.AwaitsOlder. A partition waits for all partitions of older adopted
// streams with the same origin, since the number of partitions may differ.
func (o *Orphans) AwaitsOlder(p metadata.PartitionID) bool {
	return slices.ContainsFunc(o.pendingStreams(), func(older string) bool {
		return drain.IsOlderStream(older, p.Stream) && !o.IsStalled(older)
	})
}

// pendingStreams returns the adopted streams that have a backlog, and the one that is being offered.
func (o *Orphans) pendingStreams() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	if image := o.cfg.Quorum.Image(); image != o.image {
		o.image = image
		pending := map[string]bool{}
		for id, x := range image.Drains {
			if x.Backlog > 0 {
				pending[id.Stream] = true
			}
		}
		o.pending = slices.Sorted(maps.Keys(pending)) // oldest first, since a stream's timer depends on the older ones
	}
	if o.offering == "" {
		return o.pending
	}
	return append(slices.Clip(o.pending), o.offering)
}

// updateTimers must be called every second. The drain does not ask during an outage, but the timers must notice it.
func (o *Orphans) updateTimers() {
	for _, stream := range o.pendingStreams() {
		o.IsStalled(stream)
	}
}

// IsStalled implements drain.Config.IsStalled.
func (o *Orphans) IsStalled(stream string) bool {
	seen := o.observe(stream)
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.timers.isStalled(stream, seen, time.Now())
}

// observation is the state of an orphaned stream's drain, as far as this gateway can see it.
type observation struct {
	backlog  int64 // for an adopted stream, according to a cursor that can be minutes old
	released int64 // the sum over the local logs; followers learn it with each fetch
	// isSending covers the time in which neither figure changes because the uplink is slow or paced.
	isSending bool
	hasUplink bool // this gateway could send newer records
}

func (o *Orphans) observe(stream string) observation {
	seen := observation{hasUplink: o.own.UplinkState() == status.UplinkUp}
	image := o.cfg.Quorum.Image()
	self, _ := o.cfg.Replicas.Self()
	c, _ := o.cfg.Store.Stream(stream)
	adopted := image.Streams[stream]
	if adopted != nil {
		c = adopted.Config
	}
	drainers := map[metadata.NodeID]bool{}
	for n := range c.Partitions {
		id := metadata.PartitionID{Stream: stream, Partition: n}
		log := o.cfg.Store.Log(id)
		if log != nil {
			seen.released += log.Released()
		}
		if backlog := image.Drains[id].Backlog; backlog > 0 {
			drainer, _, _ := image.Drainer(id)
			drainers[drainer] = true
			seen.backlog += backlog
		} else if hasBacklog(log) {
			drainers[self] = true
			seen.backlog += log.EndOffset() - log.Released()
		}
	}
	for drainer := range drainers {
		if drainer == self {
			seen.isSending = seen.isSending || slices.Contains(o.own.SendingOrphans(), stream)
		} else {
			seen.isSending = seen.isSending || o.cfg.Site.PeerSends(drainer, stream)
		}
	}
	return seen
}

// stallTimer measures how long an orphaned stream has held up newer records without making progress.
type stallTimer struct {
	seen      observation
	checkedAt time.Time
	stalled   time.Duration
	outages   int // since the last progress
}

// stallTimers holds the timers by stream.
type stallTimers map[string]stallTimer

// isStalled advances a stream's timer, and reports whether it has expired.
func (timers stallTimers) isStalled(stream string, seen observation, now time.Time) bool {
	t, isKnown := timers[stream]
	gap := now.Sub(t.checkedAt)
	hasProgressed := seen.backlog < t.seen.backlog || seen.released > t.seen.released
	isNewCheck := seen.backlog == 0 && gap > maxCheckGap // whether the upstream has lost records
	isNew := !isKnown || isNewCheck
	switch {
	case isNew || hasProgressed || timers.awaitsOlder(stream, now):
		t = stallTimer{}
	case !seen.hasUplink:
		t.noteOutage()
	case !seen.isSending:
		t.stalled += min(gap, maxCheckGap)
	}
	t.seen = seen
	t.checkedAt = now
	timers[stream] = t
	return t.isExpired()
}

func (t *stallTimer) isExpired() bool { return t.stalled >= orphanWaitTimeout && !t.seen.isSending }

// noteOutage gives the drain time to reconnect. It does not restart the timer each time, or an uplink that works only
// in short windows would keep it from ever expiring.
func (t *stallTimer) noteOutage() {
	if t.seen.hasUplink {
		t.outages++
	}
	if t.outages <= 1 {
		t.stalled = 0
	}
	t.stalled = min(t.stalled, orphanWaitTimeout-reconnectGrace)
}

// awaitsOlder reports whether it is not a stream's turn yet.
func (timers stallTimers) awaitsOlder(stream string, now time.Time) bool {
	for older, t := range timers {
		isAwaited := now.Sub(t.checkedAt) <= maxCheckGap && !t.isExpired()
		if isAwaited && drain.IsOlderStream(older, stream) {
			return true
		}
	}
	return false
}
