package roster

import (
	"slices"
	"time"
)

// traffic learns how long the site usually goes without a message.
type traffic struct {
	received int64 // by this gateway, at the last poll
	arrived  bool  // another gateway has received messages since then

	last     time.Duration // the last poll that found new messages
	evidence int           // grows with each such poll, up to steadyEvidence
	pauses   [pauseDays]dayPauses
}

// dayPauses are the two longest pauses that ended on one day, the longest first.
type dayPauses struct {
	day     int64
	longest [2]time.Duration
}

const (
	// A site has regular traffic once polls have found new messages steadyEvidence times, so that a few test
	// messages set no expectation. A poll counts publisherEvidence times if a publisher stays connected.
	steadyEvidence    = 24
	publisherEvidence = 4

	pauseDays  = 15 // includes two weekends
	minSilence = time.Minute
)

func dayOf(t time.Duration) int64 { return int64(t / (24 * time.Hour)) }

func (t *traffic) poll(now time.Duration, received int64, hasPublisher bool) {
	arrived := t.arrived || received > t.received
	t.received = received
	t.arrived = false
	if !arrived {
		return
	}
	if t.evidence > 0 {
		t.addPause(dayOf(now), now-t.last)
	}
	weight := 1
	if hasPublisher {
		weight = publisherEvidence
	}
	t.last = now
	t.evidence = min(t.evidence+weight, steadyEvidence)
}

func (t *traffic) addPause(day int64, pause time.Duration) {
	p := &t.pauses[day%pauseDays]
	if p.day != day {
		*p = dayPauses{day: day}
	}
	p.longest = [2]time.Duration{max(p.longest[0], pause), max(p.longest[1], min(p.longest[0], pause))}
}

// usualPause returns the second longest pause in the days before the last message. A pause that recurs, such as
// a night, is usual. A single outage is not.
func (t *traffic) usualPause() time.Duration {
	all := make([]time.Duration, 2, 2+2*pauseDays)
	for _, p := range t.pauses {
		if dayOf(t.last)-p.day < pauseDays {
			all = append(all, p.longest[:]...)
		}
	}
	slices.Sort(all)
	return all[len(all)-2]
}

func (t *traffic) isSilent(now time.Duration) bool {
	usual := t.usualPause()
	limit := max(minSilence, min(3*usual, usual+time.Hour))
	return t.evidence == steadyEvidence && now-t.last > limit
}

// Silence reports whether a site with regular traffic has received no message for far longer than usual: three
// times its usual pause or an hour more than that pause, whichever is less, and at least a minute. It also returns
// how long the site has been silent, and the usual pause. Both are accurate to the interval of Poll.
func (r *Roster) Silence() (length, usual time.Duration, silent bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	return now - r.traffic.last, r.traffic.usualPause(), r.traffic.isSilent(now)
}
