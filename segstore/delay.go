package segstore

import (
	"slices"
	"time"
)

// CommitDelay implements a group commit delay. It predicts how many submissions are about to arrive so that
// one commit can include all of them rather than just the first. The zero value does not delay the first
// commit.
//
// Typically each source has one submission in flight and sends the next shortly after the previous one
// completes. Without a delay, the commit for the other sources would already have started by then. The
// sources would split into two halves that wait for each other's flush, doubling both latency and the number
// of flushes. To avoid this, a commit waits a fraction of its own duration for the sources that have just
// received a response. A single source never waits.
type CommitDelay struct {
	// Min is a lower bound on the delay, although the delay never exceeds the typical duration of a commit.
	Min time.Duration

	expected int           // number of submissions to wait for
	until    time.Time     // when to stop waiting for them
	typical  time.Duration // average duration of a commit
	skip     int           // number of upcoming commits that will not be delayed
	backoff  int           // value assigned to skip after the last delay; 0 if anything arrived during it
}

const (
	delayDivisor = 4 // the delay is 1/delayDivisor of a commit's duration
	maxDelay     = 5 * time.Millisecond
	delayHistory = 8  // number of commits in the moving average
	maxDelaySkip = 64 // commits
)

// Ended records a completed commit and how long it took. n is the number of submissions that were in the
// commit or were queued while it ran; the next commit expects the same number.
func (c *CommitDelay) Ended(n int, took time.Duration, now time.Time) {
	if c.typical == 0 {
		c.typical = took
	}
	c.typical += (took - c.typical) / delayHistory
	c.expected = n
	c.until = now.Add(min(max(c.typical/delayDivisor, c.Min), c.typical, maxDelay))
	if c.skip > 0 {
		c.skip--
		c.expected = 0
	}
}

// Expected returns the number of submissions that the next commit waits for.
func (c *CommitDelay) Expected() int { return c.expected }

// Wait returns how long to wait for more submissions, given that n are already queued.
func (c *CommitDelay) Wait(n int, now time.Time) time.Duration {
	if n >= c.expected {
		return 0
	}
	return max(c.until.Sub(now), 0)
}

// Waited may be called after a delay with the number of submissions that arrived during it. If none arrived,
// the sources are too slow to be worth waiting for, and the delay is skipped for the next commit, then the
// next 2, 4 and so on.
func (c *CommitDelay) Waited(arrived int) {
	c.backoff = min(max(2*c.backoff, 1), maxDelaySkip)
	if arrived > 0 {
		c.backoff = 0
	}
	c.skip = c.backoff
}

// awaitGroups waits until the expected number of groups is queued or the delay has elapsed. In a site, the
// sources are the partitions this gateway leads plus one fetcher for every other leader. A standalone gateway
// has a single source, whose groups are delayed by package ingest instead.
func (ln *lane) awaitGroups(timer *time.Timer) {
	first, stopped := ln.queued()
	here := first
	waited := false
	for first > 0 && !stopped {
		wait := ln.delay.Wait(here, time.Now())
		if wait == 0 {
			break
		}
		timer.Reset(wait)
		select {
		case <-ln.signal:
		case <-timer.C:
		}
		waited = true
		here, stopped = ln.queued()
	}
	if waited {
		ln.delay.Waited(here - first)
	}
}

func (ln *lane) queued() (groups int, stopped bool) {
	ln.queueMu.Lock()
	defer ln.queueMu.Unlock()
	return len(ln.queue), ln.stopped
}

// severalSources reports whether the groups may come from several sources, which is the case if their logs
// are replicated.
func severalSources(groups []*Group) bool {
	return slices.ContainsFunc(groups, func(g *Group) bool {
		return len(g.Entries) > 0 && g.Entries[0].Log.replicated.Load()
	})
}
