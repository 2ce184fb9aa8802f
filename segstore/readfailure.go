package segstore

import (
	"errors"
	"fmt"
	"maps"
	"sync"
	"syscall"
	"time"
)

const (
	// readGrace is how long the device may fail to read a record before it counts as lost. A card with a loose contact, or a
	// USB disk that resets, comes back. Readers would have skipped the records by then.
	readGrace = 10 * time.Second
	// readFailureKept is how long a failed read is remembered. Readers retry more often.
	readFailureKept = 30 * time.Second
)

// ErrReadFailed means that the device has failed to read a record, but not for long. Try again.
var ErrReadFailed = errors.New("flash can't be read now")

// readFailures has the records that the device has failed to read lately. There is one for each reader at most.
type readFailures struct {
	mu     sync.Mutex
	failed map[readPlace]readFailure
	// Until this time there is no grace, since another record has outlasted its own. So a card with a thousand bad sectors does not
	// delay a reader a thousand times.
	isBadUntil time.Duration
}

type readPlace struct {
	log    *Log
	offset int64
}

type readFailure struct{ first, last time.Duration }

// judge returns the result of a read for its caller. During the grace it replaces a CorruptError that is an error of
// the device by ErrReadFailed. A wrong checksum counts at once.
func (f *readFailures) judge(g *Log, offset int64, err error) error {
	at := readPlace{g, offset}
	f.mu.Lock()
	defer f.mu.Unlock()
	c, isCorrupt := errors.AsType[*CorruptError](err)
	if _, isOfDevice := errors.AsType[syscall.Errno](err); !isCorrupt || !isOfDevice {
		delete(f.failed, at)
		return err
	}
	now := g.store.cfg.Clock.Mono()
	maps.DeleteFunc(f.failed, func(_ readPlace, r readFailure) bool { return now-r.last > readFailureKept })
	r, isKnown := f.failed[at]
	if !isKnown {
		r.first = now
	}
	if now-r.first >= readGrace || now < f.isBadUntil {
		f.isBadUntil = now + readFailureKept
		return err
	}
	if f.failed == nil {
		f.failed = map[readPlace]readFailure{}
	}
	f.failed[at] = readFailure{r.first, now}
	return fmt.Errorf("%s: offset %d: %w: %w", g.Partition(), offset, ErrReadFailed, c.Cause)
}
