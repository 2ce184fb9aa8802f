package mqttsink

import "time"

const (
	recentSpan = 2 * time.Second
	recentSlot = 100 * time.Millisecond
)

// recentCount counts events over the last recentSpan, at a resolution of recentSlot. The zero value is ready
// to use.
type recentCount struct {
	slots  [recentSpan / recentSlot]int // newest first
	newest time.Time                    // start of slots[0]
}

func (r *recentCount) add(now time.Time) {
	switch age := now.Sub(r.newest); {
	case age >= recentSpan:
		*r = recentCount{newest: now}
	case age >= recentSlot:
		passed := age / recentSlot
		copy(r.slots[passed:], r.slots[:])
		clear(r.slots[:passed])
		r.newest = r.newest.Add(passed * recentSlot)
	}
	r.slots[0]++
}

// within returns the number of events in the span before now. span must not exceed recentSpan.
func (r *recentCount) within(span time.Duration, now time.Time) (n int) {
	age := now.Sub(r.newest)
	for _, count := range r.slots {
		if age >= span {
			break
		}
		n += count
		age += recentSlot
	}
	return n
}
