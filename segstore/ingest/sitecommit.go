package ingest

import (
	"sync"
	"time"

	"cistern/gossip/base/chans"
)

// In a site, every gateway has a collector for each lane and leader, and a replica writes the commits of all of them. If
// each shared its commits on its own, the writes would grow with the square of the site's size. So a lane has one shared
// commit for the whole site:
//
//  1. The first collector whose records can't wait any longer starts it, and tells the others, here and on the other
//     gateways ([Interest.AnnounceCommit]).
//  2. Those whose records wait, for others or for the Budget, join it. They announce nothing, so commits can't trigger
//     each other.
//  3. A leader writes the batches gatherTime after the first one has arrived ([Batch.Delay]), or earlier along with a batch
//     that can't wait. The leaders do so at about the same time, so a follower's flushes cover several of them.
//
// A gateway that misses an announcement commits when its own records run out of time. That costs a write, and nothing else.

// gatherTime is how long a leader waits for the batches of a shared commit. It covers the announcement, compressing and
// forwarding on a small board.
const gatherTime = 10 * time.Millisecond

// lane is what the collectors of one lane have in common. mu may be acquired with a collector's lock held.
type lane struct {
	name string

	mu         sync.Mutex
	lastClient string    // the client of the last record
	announced  time.Time // when this gateway last started a shared commit
}

// followsOther is called for each record, and reports whether the previous one came from another client.
func (l *lane) followsOther(client string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	isOther := client != l.lastClient
	l.lastClient = client
	return isOther
}

// start reports whether a shared commit starts now. It does not if another collector has just started one.
func (l *lane) start() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.announced) < gatherTime {
		return false
	}
	l.announced = time.Now()
	return true
}

// gatherTime returns how long the leaders wait for the batches of a shared commit. It is 0 without other gateways.
func (a *Accumulator) gatherTime() time.Duration {
	if !a.sharesWithSite || a.cfg.Budget.gateways() == 1 {
		return 0
	}
	return gatherTime
}

// planSiteCommit decides which part a group has in the site's shared commit. c.mu must be held.
func (c *collector) planSiteCommit(g *group, now time.Time) {
	s := &c.sharing
	g.startsSiteCommit = false
	g.gatherTime = 0
	g.siteFactor = 1
	endsThrottle := s.isThrottled() && (s.isJoining || !now.Before(s.throttledUntil))
	if !s.isWaiting() && !endsThrottle {
		return
	}
	gather := c.acc.gatherTime()
	g.startsSiteCommit = gather > 0 && !s.isJoining
	if gather > 0 && g.isDelayed() {
		g.gatherTime = gather
		g.siteFactor = s.siteShare.factor(c.acc.cfg.Budget.gateways())
		s.gatherUntil = now.Add(gather)
	}
}

// startSiteCommit has the other collectors of a lane join a commit, on all gateways.
func (a *Accumulator) startSiteCommit(l *lane) {
	if l.start() {
		a.cfg.Interest.AnnounceCommit(l.name)
		a.joinSiteCommit(l.name)
	}
}

// joinSiteCommit adds a lane's waiting records to the shared commit that is starting. It does not block.
func (a *Accumulator) joinSiteCommit(lane string) {
	now := time.Now()
	a.forEachCollector(func(c *collector) {
		if c.lane.name == lane {
			c.join(now)
		}
	})
}

// join implements joinSiteCommit. c.mu must be held.
func (c *collector) join(now time.Time) {
	s := &c.sharing
	switch {
	case len(c.queued) == 0:
		c.lastCommit = now // or its next record would count as rare, and start another commit at once
	case c.outstanding > 0: // its batches would arrive too late
	case s.throttledUntil.Sub(now) > now.Sub(c.lastCommit): // a gateway with allowance left must not set the pace for this one
	case s.isWaiting(), s.isThrottled():
		s.isJoining = true
		chans.Wake(c.wake)
	}
}

// interruptsGathering reports whether the queued records must not wait for the previous commit, because its leader has
// not begun to write it. Their batches make the leader write both. c.mu must be held.
func (c *collector) interruptsGathering(now time.Time) bool {
	return now.Before(c.sharing.gatherUntil) && !c.sharing.isWaiting()
}

// siteShare estimates how many records the whole site adds to a collector's partitions for each of this gateway's.
type siteShare struct{ own, all float64 } // moving sums of records

// siteShareMemory is roughly the number of batches that a siteShare averages.
const siteShareMemory = 16

// note is called with the result of a batch. The offsets since the partition's previous one belong to other gateways.
func (e *siteShare) note(s *sentBatch) {
	if s.Err != nil || s.BaseOffset < 0 {
		return
	}
	p := s.partition
	own := int64(s.appended)
	if p.end > 0 && s.BaseOffset >= p.end {
		e.own += float64(own) - e.own/siteShareMemory
		e.all += float64(s.BaseOffset-p.end+own) - e.all/siteShareMemory
	}
	p.end = s.BaseOffset + own
}

// factor returns the estimate, between 1 and gateways. The limit keeps a gateway with few records from compressing them,
// when the others' decide the size of the commit.
func (e *siteShare) factor(gateways int) float64 {
	if e.own == 0 {
		return 1
	}
	return min(e.all/e.own, float64(gateways))
}
