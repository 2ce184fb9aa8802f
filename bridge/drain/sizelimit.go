package drain

import (
	"cmp"
	"sync"
)

const (
	// A learned size limit grows by 1/limitGrowth with each accepted batch that is larger than half of it. So it
	// doubles within about 350 batches. The limit may be too low, if a batch was refused for another reason, or if
	// the centre accepts larger ones now.
	limitGrowth = 512
	// A refusal that contradicts limits.taken reduces it by 1/takenShare.
	takenShare = 8
)

// limits has the centre's size limit, which is learned from refusals, since Traits may lack it. All flows of a
// partition share it.
type limits struct {
	mu    sync.Mutex
	bytes int // size limit of a batch; 0: not known, as in the next field
	taken int // size of the largest accepted batch
}

// lower returns the lower of two limits. 0 means no limit.
func lower[T cmp.Ordered](a, b T) T {
	if lowest := min(a, b); lowest > *new(T) {
		return lowest
	}
	return max(a, b)
}

// rejectSize updates the size limit after a batch of n bytes was refused as too large. The new limit is n/2, so
// it is at least half of the real one. rejectSize returns false if the size can't be the reason: a batch of half
// the size was refused as well, or one of this size was accepted before. In the second case it lowers taken, since
// the centre's limit may have changed.
func (l *limits) rejectSize(n int) bool {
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

// Kafka's names for refusals that a limit may explain.
const (
	invalidTimestamp   = "INVALID_TIMESTAMP"
	messageTooLarge    = "MESSAGE_TOO_LARGE"
	recordListTooLarge = "RECORD_LIST_TOO_LARGE"
)

func isTooLarge(reason string) bool { return reason == messageTooLarge || reason == recordListTooLarge }

// learnLimit returns errRejected if a limit of the centre explains why it refused a piece: the next pieces
// will keep the limit. It returns nil if a record of the piece is the reason. named: the centre has
// reported which one.
func (a *attempt) learnLimit(f *flight, e *Error, named bool) error {
	batchTooLarge := isTooLarge(e.Reason) && !named && f.records() > 1
	switch {
	case batchTooLarge && a.limits.rejectSize(f.bytes):
		a.logger.Info("the centre refuses a batch for its size: smaller ones follow", "bytes", f.bytes, "error", e)
		return errRejected
	case e.Reason == invalidTimestamp:
		a.sizing.restart() // a small piece shows the limit more exactly
		return a.learnTimes(f, e)
	}
	return nil
}
