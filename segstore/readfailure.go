package segstore

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// maxReadFailures limits how many unreadable ranges a store remembers. If the disk has disappeared, every
// read adds one.
const maxReadFailures = 256

// UnreadableError means that the disk failed to read some records. This never proves that they are lost, no
// matter how long it lasts, since a loose SD card or a resetting USB disk can come back. The caller should
// retry. [Store.Unreadable] lists the range until it is read successfully, is patched or expires.
type UnreadableError struct {
	Partition   metadata.PartitionID
	FirstOffset int64
	LastOffset  int64
	Lasted      time.Duration // how long the log has had unreadable records
	Cause       error         // wraps a syscall.Errno
}

func (e *UnreadableError) Error() string {
	return fmt.Sprintf("%s: the disk can't read records %d to %d: %v", e.Partition, e.FirstOffset, e.LastOffset, e.Cause)
}

func (e *UnreadableError) Unwrap() error { return e.Cause }

// isDeviceError reports whether the disk failed to read something, as opposed to returning wrong bytes.
func isDeviceError(err error) bool {
	_, ok := errors.AsType[syscall.Errno](err)
	return ok
}

// failedRange returns the range of records that a read failed for, whether they are lost or just unreadable.
func failedRange(err error) (r offsets, ok bool) {
	if c, ok := errors.AsType[*CorruptError](err); ok {
		return offsets{c.FirstOffset, c.LastOffset + 1}, true
	}
	if u, ok := errors.AsType[*UnreadableError](err); ok {
		return offsets{u.FirstOffset, u.LastOffset + 1}, true
	}
	return offsets{}, false
}

// readFailures tracks the ranges whose last read failed with a device error.
type readFailures struct {
	watchers chans.Watchers

	mu     sync.Mutex
	failed []readFailure // least recently read first
}

type readFailure struct {
	log *Log
	offsets
	since time.Duration // Clock.Mono
	cause error
}

// record records the result of a read at offset and returns the error to pass to the reader. A CorruptError
// caused by a device error is turned into an UnreadableError.
func (f *readFailures) record(l *Log, offset int64, err error) error {
	c, isCorrupt := errors.AsType[*CorruptError](err)
	if !isCorrupt || !isDeviceError(c) {
		if !isDeviceError(err) { // otherwise the failure is local to this process and says nothing about the disk
			f.forget(l, offsets{offset, offset + 1})
		}
		return err
	}
	now := l.store.clock.Mono()
	failure := readFailure{l, offsets{max(c.FirstOffset, min(offset, l.StartOffset())), c.LastOffset + 1}, now, c.Cause}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, known := range f.failed {
		if known.log == l {
			failure.since = min(failure.since, known.since)
		}
	}
	fresh := !f.remove(l, failure.offsets)
	if len(f.failed) == maxReadFailures {
		f.failed = slices.Delete(f.failed, 0, 1)
	}
	f.failed = append(f.failed, failure)
	if fresh {
		f.watchers.Wake()
	}
	return &UnreadableError{l.Partition(), failure.first, c.LastOffset, now - failure.since, c.Cause}
}

// forget removes the failures of a log that overlap a range.
func (f *readFailures) forget(l *Log, r offsets) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.remove(l, r)
}

// remove is like forget, but reports whether there were any. f.mu must be held.
func (f *readFailures) remove(l *Log, r offsets) bool {
	before := len(f.failed)
	f.failed = slices.DeleteFunc(f.failed, func(x readFailure) bool { return x.log == l && x.first < r.next && r.first < x.next })
	return len(f.failed) < before
}

func (f *readFailures) all() []readFailure {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.failed)
}

// recheckUnreadable rereads the unreadable ranges, since their readers may have stopped trying. It stops at
// the first one that still fails, because each read of a bad sector can take seconds. The next call starts
// with a different range.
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

// Unreadable returns the ranges whose last read failed with a device error, sorted by partition and offset.
// [Store.Run] retries them every few seconds.
func (s *Store) Unreadable() (all []*UnreadableError) {
	now := s.clock.Mono()
	for _, x := range s.readFailures.all() {
		all = append(all, &UnreadableError{x.log.Partition(), x.first, x.next - 1, now - x.since, x.cause})
	}
	slices.SortFunc(all, func(a, b *UnreadableError) int {
		return cmp.Or(a.Partition.Compare(b.Partition), cmp.Compare(a.FirstOffset, b.FirstOffset))
	})
	return all
}

// WatchUnreadable returns a channel that receives a value when a range is added to Unreadable, and every few
// seconds while there are any. Call cancel to stop watching.
func (s *Store) WatchUnreadable() (changed <-chan struct{}, cancel func()) {
	return s.readFailures.watchers.Watch()
}
