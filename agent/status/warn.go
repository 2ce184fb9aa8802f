package status

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/human"
)

const namesMax = 5 // in the detail of a warning

// Warner sets and clears the warnings that follow from a Document. It remembers earlier documents,
// since some warnings need to know how long a state has lasted. The zero value is ready. It allows
// concurrent calls.
type Warner struct {
	drainStopped atomic.Bool // result of Stopped

	mu               sync.Mutex
	stalls           map[string]stall // drain flows without progress, by partition and position
	counted          bool             // uncleanElections is set
	uncleanElections int64            // number at the last call
	lastUnclean      time.Time        // when that number last rose; zero if it did not
}

// Warn sets and clears the warnings for d.
func (c *Warner) Warn(h *Health, d *Document) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.warnOfDrain(h, d)
	warnOfLost(h, d)
	var violations []string
	for _, v := range d.Violations {
		violations = append(violations, fmt.Sprintf("%s (rule %q, %s)", v.First, v.Rule, human.Plural(v.Count, "time")))
	}
	h.Update(AssertionFailed, len(violations) > 0, "%s", joinNames(violations))
	slow := d.slowCards()
	h.Update(CardSlow, len(slow) > 0, "%s", joinNames(slow))
	givenUp := ""
	if d.Site != nil {
		warnOfSite(h, d)
		unclean := warnOfPartitions(h, d)
		if d.Site.Formed && c.isUncleanRecent(unclean, h.now()) { // before, the elections are unknown
			givenUp = human.Plural(unclean, "unclean election")
		}
	}
	h.Update(RecordsGivenUp, givenUp != "", "%s so far", givenUp)
}

// isUncleanRecent stores the number of unclean elections, and reports whether it rose within
// lossWarningTime. The first call only stores it: the previous process has warned of those elections.
func (c *Warner) isUncleanRecent(elections int64, now time.Time) bool {
	if c.counted && elections > c.uncleanElections {
		c.lastUnclean = now
	}
	c.counted, c.uncleanElections = true, elections
	return !c.lastUnclean.IsZero() && now.Sub(c.lastUnclean) < lossWarningTime
}

// joinNames returns the first namesMax names, and the number of the others.
func joinNames(names []string) string {
	switch n := len(names); {
	case n == 0:
		return "none"
	case n > namesMax:
		return fmt.Sprintf("%s and %d more", strings.Join(names[:namesMax], ", "), n-namesMax)
	}
	return strings.Join(names, ", ")
}
