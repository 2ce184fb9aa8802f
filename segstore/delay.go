package segstore

import (
	"slices"
	"time"
)

// CommitDelay is a group-commit delay: it predicts how many submissions are about to arrive, so that one commit takes all
// of them and not only the first. The zero value has no delay before the first commit.
//
// As a rule each source has one submission under way, and makes the next shortly after the last was answered. Without a
// delay the commit of the other sources would have begun by then. The sources would split into two halves that wait for each
// other's flush: latency and the number of flushes double. So a commit waits a small part of its own duration for the sources
// that were just answered. A single source never waits.
type CommitDelay struct {
	// Min is the delay if the usual share of a commit's duration is shorter. The delay never exceeds that duration.
	Min time.Duration

	expected int           // submissions
	until    time.Time     // when the wait for them is over
	typical  time.Duration // average duration of a commit
	skip     int           // commits without a wait
	backoff  int           // skip after the last wait in which nothing arrived; 0 after another wait
}

const (
	delayShare   = 4 // the delay is this part of a commit's duration
	delayMax     = 5 * time.Millisecond
	delayHistory = 8  // number of commits in the average
	delaySkipMax = 64 // commits
)

// Ended is called after a commit. took is its duration. n is the number of submissions that were in the
// commit or were queued meanwhile: as many are expected at the next one.
func (c *CommitDelay) Ended(n int, took time.Duration, now time.Time) {
	if c.typical == 0 {
		c.typical = took
	}
	c.typical += (took - c.typical) / delayHistory
	c.expected, c.until = n, now.Add(min(max(c.typical/delayShare, c.Min), c.typical, delayMax))
	if c.skip > 0 {
		c.skip--
		c.expected = 0
	}
}

// Expected returns the number of submissions that the next commit waits for.
func (c *CommitDelay) Expected() int { return c.expected }

// Wait returns how long to wait for more submissions. n is the number of queued ones.
func (c *CommitDelay) Wait(n int, now time.Time) time.Duration {
	if n >= c.expected {
		return 0
	}
	return max(c.until.Sub(now), 0)
}

// Waited may be called after a delay, with the number of submissions that arrived during it. If none did, the sources
// are too slow, and the next commits are not delayed: 1, then 2, 4 and so on.
func (c *CommitDelay) Waited(arrived int) {
	c.backoff = min(max(2*c.backoff, 1), delaySkipMax)
	if arrived > 0 {
		c.backoff = 0
	}
	c.skip = c.backoff
}

// awaitGroups waits until the expected groups are queued, or the delay is over. On a site the sources are the partitions led
// here, and a fetcher for each other leader. A gateway on its own has one source, whose groups package ingest delays.
func (l *lane) awaitGroups(timer *time.Timer) {
	first, stopped := l.queued()
	here, waited := first, false
	for first > 0 && !stopped {
		wait := l.delay.Wait(here, time.Now())
		if wait == 0 {
			break
		}
		timer.Reset(wait)
		select {
		case <-l.signal:
		case <-timer.C:
		}
		waited = true
		here, stopped = l.queued()
	}
	if waited {
		l.delay.Waited(here - first)
	}
}

func (l *lane) queued() (groups int, stopped bool) {
	l.queueMu.Lock()
	defer l.queueMu.Unlock()
	return len(l.queue), l.stopped
}

// severalSources reports whether groups may come from several sources. That is so if their logs are replicated.
func severalSources(groups []*Group) bool {
	return slices.ContainsFunc(groups, func(g *Group) bool {
		return len(g.Entries) > 0 && g.Entries[0].Log.replicated.Load()
	})
}
