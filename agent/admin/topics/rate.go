package topics

import (
	"math"
	"time"
)

const (
	bucketMillis = 10_000
	buckets      = 7 // the current one, and the minute before it
	// With fewer than minCounted messages in the buckets, their count would vary too much from one second to
	// the next, so the rate comes from the last interval instead.
	minCounted = 5
)

// arrivals records when a topic's messages arrived, in Unix milliseconds. They may be added in any order.
type arrivals struct {
	first, previous, last int64           // previous is that of the second newest; 0 if there is only one
	counts                [buckets]uint32 // counts[0] is the bucket of last, and the others precede it
}

func (a *arrivals) add(t int64) {
	if a.counts[0] == 0 {
		a.first = t
		a.last = t
		a.counts[0] = 1
		return
	}
	a.first = min(a.first, t)
	if t > a.last {
		shift := min(t/bucketMillis-a.last/bucketMillis, buckets)
		copy(a.counts[shift:], a.counts[:])
		clear(a.counts[:shift])
		a.previous = a.last
		a.last = t
	} else {
		a.previous = max(a.previous, t)
	}
	if i := a.last/bucketMillis - t/bucketMillis; i < buckets {
		a.counts[i]++
	}
}

// rate returns the messages per second in about the last minute, or since the first one if that is later. For
// a slow topic it returns one per its last interval, or 0 once the next message is overdue.
func (a *arrivals) rate(now time.Time) float64 {
	if hasThirdMessage := a.first < a.previous; !hasThirdMessage { // one interval is not a rate yet
		return 0
	}
	end := max(now.UnixMilli(), a.last) // another gateway's clock may be ahead
	start := (end/bucketMillis - buckets + 1) * bucketMillis
	var count float64
	for i, n := range a.counts {
		if (a.last/bucketMillis-int64(i))*bucketMillis >= start {
			count += float64(n)
		}
	}
	interval := a.last - a.previous
	// Whether one more message falls into the window is chance, so a regular interval is the better measure.
	isRegular := interval > 0 && math.Abs(count-float64(end-start)/float64(interval)) <= 1
	switch {
	case a.first >= start: // the topic is new, or has only been read this far back
		return (count - 1) * 1000 / float64(max(end-a.first-interval/2, a.last-a.first, 1000))
	case !isRegular && (count >= minCounted || interval < bucketMillis):
		return count * 1000 / float64(end-start)
	case end-a.last > 2*interval:
		return 0
	}
	return 1000 / float64(interval)
}
