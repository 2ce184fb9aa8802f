package segstore

import (
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"
)

const (
	// readGrace is how long the device may fail to read before its records count as lost. A card with a loose contact, or a
	// USB disk that resets, comes back. Readers would have skipped the records by then.
	readGrace = 10 * time.Second
	// readEpisodeGap is the time without a failed read after which the grace begins again. Readers retry more often.
	readEpisodeGap = time.Minute
)

// readFailures has the present episode of errors of the device. One grace covers all its records, so a card with a thousand bad
// sectors does not delay a reader a thousand times.
type readFailures struct {
	mu          sync.Mutex
	log         *Log  // of the first failed read; nil: no episode
	offset      int64 // of the first failed read
	first, last time.Duration
}

// judge returns the result of a read for its caller. During the grace it replaces a CorruptError that is an error of
// the device by a plain one, which makes the reader try again. A wrong checksum counts at once.
func (f *readFailures) judge(g *Log, offset int64, err error) error {
	c, _ := errors.AsType[*CorruptError](err)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil && f.log == g && f.offset == offset {
		f.log = nil
	}
	if c == nil {
		return err
	}
	if _, isOfDevice := errors.AsType[syscall.Errno](c.Cause); !isOfDevice {
		return err
	}
	now := g.store.cfg.Clock.Mono()
	if f.log == nil || now-f.last > readEpisodeGap {
		f.log, f.offset, f.first = g, offset, now
	}
	f.last = now
	if now-f.first < readGrace {
		return fmt.Errorf("%s: flash can't read offset %d now: %w", g.Partition(), offset, c.Cause)
	}
	return err
}
