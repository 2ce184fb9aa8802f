package drain

import (
	"cmp"
	"math"
	"sync"
	"time"

	"cistern/segstore/batch"
)

const (
	// A learned size limit grows by 1/limitGrowth with each accepted batch that is larger than half of it. So it
	// doubles within about 350 batches. The limit may be too low, if a batch was refused for another reason, or if
	// the centre accepts larger ones now.
	limitGrowth = 512
	// A refusal that contradicts limits.taken reduces it by 1/takenShare.
	takenShare = 8
	// A learned age limit is 1/ageShare lower than the age of the refused records.
	ageShare = 8
	// If the times of refused records differ from the present time by less than ageMin, the times can't be the
	// reason.
	ageMin = time.Second
)

// limits has the centre's limits that are learned from refusals, since Traits may lack them. All flows of a
// partition share them.
type limits struct {
	mu    sync.Mutex
	bytes int           // size limit of a batch; 0: not known, as in the next fields
	taken int           // size of the largest accepted batch
	age   time.Duration // age limit of a record
	ahead time.Duration // limit for times in the future
}

// lower returns the lower of two limits. 0 means no limit.
func lower[T cmp.Ordered](a, b T) T {
	if lowest := min(a, b); lowest > *new(T) {
		return lowest
	}
	return max(a, b)
}

// refuseSize updates the size limit after a batch of n bytes was refused as too large. The new limit is n/2, so
// it is at least half of the real one. refuseSize returns false if the size can't be the reason: a batch of half
// the size was refused as well, or one of this size was accepted before. In the second case it lowers taken, since
// the centre's limit may have changed.
func (l *limits) refuseSize(n int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n <= l.taken {
		l.taken -= l.taken / takenShare
		return false
	}
	if l.bytes > 0 && n/2 >= l.bytes {
		return false
	}
	l.bytes = n / 2
	return true
}

// takeSize updates the size limit after a batch of n bytes was accepted.
func (l *limits) takeSize(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.taken = max(l.taken, n)
	if l.bytes > 0 && n > l.bytes/2 {
		l.bytes += l.bytes/limitGrowth + 1
	}
}

// size returns the size limit of a batch, or 0 if none is known.
func (l *limits) size() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bytes
}

// refuseTimes updates the limits for times after a batch with header h was refused for its times. It returns false
// if the times are so close to the present that they can't be the reason.
func (l *limits) refuseTimes(h *batch.Header, now time.Time) bool {
	age, ahead := now.Sub(time.UnixMilli(h.BaseTimestamp)), time.UnixMilli(h.MaxTimestamp).Sub(now)
	l.mu.Lock()
	defer l.mu.Unlock()
	if max(age, ahead) < ageMin {
		return false
	}
	if ahead > age {
		l.ahead = ahead - ahead/ageShare
	} else {
		l.age = age - age/ageShare
	}
	return true
}

// forgetTimes removes the limits for times. They were learned with a wrong time of the centre.
func (l *limits) forgetTimes() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.age, l.ahead = 0, 0
}

// times returns the timestamps that the centre accepts now. ageMax is the age limit in Traits, or 0.
func (l *limits) times(now time.Time, ageMax time.Duration) times {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := times{now: now.UnixMilli(), newest: math.MaxInt64}
	if age := lower(ageMax, l.age); age > 0 {
		t.oldest = now.Add(-age).UnixMilli()
	}
	if l.ahead > 0 {
		t.newest = now.Add(l.ahead).UnixMilli()
	}
	return t
}

// times has the present time, and the oldest and the newest timestamp that the centre accepts, in ms since 1970.
type times struct{ now, oldest, newest int64 }

// accepts reports whether the centre accepts the timestamps of a batch.
func (t *times) accepts(h *batch.Header) bool {
	return t.oldest <= h.BaseTimestamp && h.MaxTimestamp <= t.newest
}

// mergeable returns the stored batches at the start of run that may be merged. first is the header of the first one.
// The centre accepts the timestamps of all of them, or of none. If it accepts none, all are moved by
// the same time, so they must not differ by more than the age limit.
func (t *times) mergeable(run []byte, first *batch.Header) []byte {
	taken := t.accepts(first)
	for rest := run; len(rest) > 0; {
		h, err := batch.ParseHeader(rest)
		if err != nil || t.accepts(&h) != taken || !taken && h.BaseOffset != first.BaseOffset && h.MaxTimestamp-first.BaseTimestamp > t.now-t.oldest {
			return run[:len(run)-len(rest)]
		}
		if _, rest, err = batch.Next(rest); err != nil {
			break
		}
	}
	return run
}
