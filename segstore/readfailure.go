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
	// readPauseMax is how much of the time between two failed reads counts. The device may have worked in between.
	readPauseMax = 3 * time.Second
	// readFailureKept is how long a failed read is remembered. Readers retry more often.
	readFailureKept = 30 * time.Second
)

// ErrReadFailed means that the device has failed to read a record, but not for long. Try again.
var ErrReadFailed = errors.New("flash can't be read now")

// readFailures has the records that the device has failed to read lately. There is one for each reader at most.
type readFailures struct {
	mu     sync.Mutex
	failed map[readPlace]readFailure
}

type readPlace struct {
	log    *Log
	offset int64
}

// anyOffset is the place of a log in which a record has outlasted its grace. Other records of that log get none, so a
// thousand bad sectors don't delay a reader a thousand times.
const anyOffset = -1

type readFailure struct {
	lasted time.Duration
	last   time.Duration // time of the last failed read
}

// isDeviceError reports whether the disk has failed to read something, rather than returned wrong bytes.
func isDeviceError(err error) bool {
	_, ok := errors.AsType[syscall.Errno](err)
	return ok
}

// judge returns the result of a read for its caller. During the grace it replaces a CorruptError that is an error of
// the device by ErrReadFailed. A wrong checksum counts at once.
func (f *readFailures) judge(g *Log, offset int64, err error) error {
	at := readPlace{g, offset}
	f.mu.Lock()
	defer f.mu.Unlock()
	c, isCorrupt := errors.AsType[*CorruptError](err)
	if !isCorrupt || !isDeviceError(err) {
		delete(f.failed, at)
		return err
	}
	now := g.store.cfg.Clock.Mono()
	maps.DeleteFunc(f.failed, func(_ readPlace, r readFailure) bool { return now-r.last > readFailureKept })
	r, isKnown := f.failed[at]
	if isKnown {
		r.lasted += min(now-r.last, readPauseMax)
	}
	if f.failed == nil {
		f.failed = map[readPlace]readFailure{}
	}
	if _, isBad := f.failed[readPlace{g, anyOffset}]; isBad || r.lasted >= readGrace {
		f.failed[readPlace{g, anyOffset}] = readFailure{last: now}
		return err
	}
	f.failed[at] = readFailure{r.lasted, now}
	return fmt.Errorf("%s: offset %d: %w: %w", g.Partition(), offset, ErrReadFailed, c.Cause)
}
