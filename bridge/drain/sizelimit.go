package drain

import (
	"cmp"
	"sync"
)

const (
	// A learned size limit grows by 1/limitGrowth with each accepted batch that is more than half the limit,
	// so it doubles in about 350 batches. It has to grow because it may be too low: the batch may have been
	// rejected for another reason, or the upstream may accept larger batches by now.
	limitGrowth = 512
	// A rejection that contradicts sizeLimit.accepted reduces it by 1/acceptedDivisor.
	acceptedDivisor = 8
)

// sizeLimit tracks the upstream's batch size limit. The limit is learned from rejections, because Traits may not
// report it. All flows of a partition share it.
type sizeLimit struct {
	mu       sync.Mutex
	bytes    int // batch size limit; 0 if unknown
	accepted int // size of the largest accepted batch; 0 if there is none
}

// minLimit returns the lower of two limits. 0 means no limit.
func minLimit[T cmp.Ordered](a, b T) T {
	if lowest := min(a, b); lowest > *new(T) {
		return lowest
	}
	return max(a, b)
}

// rejectSize updates the limit after a batch of n bytes was rejected as too large. The new limit is n/2,
// which is at least half the real one. It returns false if size can't be the reason, either because a batch
// of half the size was rejected too or because one of this size was accepted earlier. In the latter case it
// lowers sizeLimit.accepted, since the upstream's limit may have changed.
func (l *sizeLimit) rejectSize(n int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n <= l.accepted {
		l.accepted -= l.accepted / acceptedDivisor
		return false
	}
	if l.bytes > 0 && n/2 >= l.bytes {
		return false
	}
	l.bytes = n / 2
	return true
}

// acceptSize updates the size limit after a batch of n bytes was accepted.
func (l *sizeLimit) acceptSize(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.accepted = max(l.accepted, n)
	if l.bytes > 0 && n > l.bytes/2 {
		l.bytes += l.bytes/limitGrowth + 1
	}
}

// size returns the size limit of a batch, or 0 if none is known.
func (l *sizeLimit) size() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bytes
}

// Kafka error codes that a size or timestamp limit may explain.
const (
	invalidTimestamp   = "INVALID_TIMESTAMP"
	messageTooLarge    = "MESSAGE_TOO_LARGE"
	recordListTooLarge = "RECORD_LIST_TOO_LARGE"
)

func isTooLarge(reason string) bool { return reason == messageTooLarge || reason == recordListTooLarge }

// learnLimit returns errRejected if one of the upstream's limits explains why it rejected f, in which case
// later batches will respect that limit. It returns nil if a record in f is to blame. named is true if the
// upstream has identified that record.
func (a *attempt) learnLimit(f *inFlightBatch, e *Error, named bool) error {
	batchTooLarge := isTooLarge(e.Reason) && !named && f.records() > 1
	switch {
	case batchTooLarge && a.sizeLimit.rejectSize(f.bytes):
		a.logger.Info("the upstream rejected a batch as too large: sending smaller ones", "bytes", f.bytes, "error", e)
		return errRejected
	case e.Reason == invalidTimestamp:
		a.sizing.slowStart() // a small batch locates the limit more precisely
		return a.learnTimes(f, e)
	}
	return nil
}
