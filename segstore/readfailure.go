package segstore

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// maxReadFailures limits the unreadable ranges that a store remembers. A disk that is gone has one for each read.
const maxReadFailures = 256

// UnreadableError means that the disk has failed to read some records. That never proves a loss, however long it lasts: a
// loose SD card or a USB disk that resets comes back. The caller should try again. The store lists the range in
// [Store.Unreadable] until it can be read, was patched, or has expired.
type UnreadableError struct {
	Partition   metadata.PartitionID
	FirstOffset int64
	LastOffset  int64
	Lasted      time.Duration // since when the log has had unreadable records
	Cause       error         // wraps a syscall.Errno
}

func (e *UnreadableError) Error() string {
	return fmt.Sprintf("%s: the disk can't read records %d to %d: %v", e.Partition, e.FirstOffset, e.LastOffset, e.Cause)
}

func (e *UnreadableError) Unwrap() error { return e.Cause }

// isDeviceError reports whether the disk has failed to read something, rather than returned wrong bytes.
func isDeviceError(err error) bool {
	_, ok := errors.AsType[syscall.Errno](err)
	return ok
}

// failedRange returns the records that a read has failed for, whether they are lost or unreadable.
func failedRange(err error) (r offsets, ok bool) {
	if c, ok := errors.AsType[*CorruptError](err); ok {
		return offsets{c.FirstOffset, c.LastOffset + 1}, true
	}
	if u, ok := errors.AsType[*UnreadableError](err); ok {
		return offsets{u.FirstOffset, u.LastOffset + 1}, true
	}
	return offsets{}, false
}

// readFailures has the ranges whose last read has failed with an error of the disk.
type readFailures struct {
	watchers retry.Watchers

	mu     sync.Mutex
	failed []readFailure // the one that was read longest ago first
}

type readFailure struct {
	log *Log
	offsets
	since time.Duration // Clock.Mono
	cause error
}

// note records the result of a read at offset, and returns the error for its caller: an UnreadableError in place of a
// CorruptError that the disk has caused.
func (f *readFailures) note(g *Log, offset int64, err error) error {
	c, isCorrupt := errors.AsType[*CorruptError](err)
	if !isCorrupt || !isDeviceError(c) {
		if !isDeviceError(err) { // otherwise this process has failed, which says nothing about the disk
			f.forget(g, offsets{offset, offset + 1})
		}
		return err
	}
	now := g.store.cfg.Clock.Mono()
	failure := readFailure{g, offsets{max(c.FirstOffset, min(offset, g.StartOffset())), c.LastOffset + 1}, now, c.Cause}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, known := range f.failed {
		if known.log == g {
			failure.since = min(failure.since, known.since)
		}
	}
	isNew := !f.remove(g, failure.offsets)
	if len(f.failed) == maxReadFailures {
		f.failed = slices.Delete(f.failed, 0, 1)
	}
	f.failed = append(f.failed, failure)
	if isNew {
		f.watchers.Wake()
	}
	return &UnreadableError{g.Partition(), failure.first, c.LastOffset, now - failure.since, c.Cause}
}

// forget removes the failures of a log that overlap a range.
func (f *readFailures) forget(g *Log, r offsets) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.remove(g, r)
}

// remove is like forget, and reports whether there were any. mu is held.
func (f *readFailures) remove(g *Log, r offsets) bool {
	before := len(f.failed)
	f.failed = slices.DeleteFunc(f.failed, func(x readFailure) bool { return x.log == g && x.first < r.next && r.first < x.next })
	return len(f.failed) < before
}

func (f *readFailures) all() []readFailure {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.failed)
}

// recheckUnreadable reads the unreadable ranges again, since their readers may have given up. It stops at the first that
// still fails: each read of a bad sector can take seconds. The next call begins with another one.
func (s *Store) recheckUnreadable() {
	for _, x := range s.readFailures.all() {
		at := max(x.first, x.log.StartOffset())
		if x.log.removed.Load() || at >= x.next {
			s.readFailures.forget(x.log, x.offsets)
			continue
		}
		if _, err := x.log.readTo(x.log.synced, at, nil, 1); isDeviceError(err) {
			s.readFailures.watchers.Wake()
			return
		}
	}
}

// Unreadable returns the ranges that the disk has failed to read, and has not read since, by partition and offset. While
// [Store.Run] runs, it tries them again every few seconds.
func (s *Store) Unreadable() (all []*UnreadableError) {
	now := s.cfg.Clock.Mono()
	for _, x := range s.readFailures.all() {
		all = append(all, &UnreadableError{x.log.Partition(), x.first, x.next - 1, now - x.since, x.cause})
	}
	slices.SortFunc(all, func(a, b *UnreadableError) int {
		return cmp.Or(a.Partition.Compare(b.Partition), cmp.Compare(a.FirstOffset, b.FirstOffset))
	})
	return all
}

// WatchUnreadable returns a channel that gets a value when Unreadable has a new range, and every few seconds while it has
// any. cancel ends the watch.
func (s *Store) WatchUnreadable() (changed <-chan struct{}, cancel func()) {
	return s.readFailures.watchers.Watch()
}
