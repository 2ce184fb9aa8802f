package mqtt

import (
	"slices"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
)

// fullDiskHandler detects a full disk and disposes of live copies. The Server implements it; see unstored.go.
type fullDiskHandler interface {
	detectFull(error) bool
	isFull(metadata.PartitionID) bool
	publishUnstored(*liveCopy)
	discardLiveCopy(*liveCopy)
}

// waiter is a connection that may be waiting for a condition.
type waiter interface {
	// stopWaiting makes it check the condition again. It acquires conn.mu.
	stopWaiting()
}

// watchList holds the live copies of a client's records that their leaders may still reject or be unable to
// replicate. It delivers a copy if the disk turns out to be full. It is safe for concurrent use.
type watchList struct {
	handler fullDiskHandler
	waiter  waiter // woken when a record leaves the list

	mu      sync.Mutex  // acquired after conn.mu and before unstored.mu
	records []*watched  // oldest first
	timer   *time.Timer // runs check; nil unless armed
}

// add watches a record that is about to be appended, and returns the Completion to use in place of next. If the
// Appender does not accept the record, the caller must call end.
func (l *watchList) add(live *liveCopy, next ingest.Completion) *watched {
	live.wasAppended = true
	w := &watched{list: l, live: live, next: next}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.records = append(l.records, w)
	if l.timer == nil {
		l.timer = time.AfterFunc(commitWait, l.check)
	}
	return w
}

// has reports whether a record in partition p is waiting for its result.
func (l *watchList) has(p metadata.PartitionID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.records, func(w *watched) bool { return w.live.partition == p })
}

// deliver delivers the live copies in the partitions for which full returns true. conn.mu must not be held.
func (l *watchList) deliver(full func(metadata.PartitionID) bool) {
	l.mu.Lock()
	all := slices.Clone(l.records)
	l.mu.Unlock()
	for _, w := range all {
		if full(w.live.partition) {
			l.end(w, true)
		}
	}
}

// end removes w, if it is still in the list. If full is true, its live copy is delivered to the subscribers.
// conn.mu must not be held.
func (l *watchList) end(w *watched, full bool) {
	defer l.waiter.stopWaiting() // after mu is released
	l.mu.Lock()
	defer l.mu.Unlock()
	switch i := slices.Index(l.records, w); {
	case i < 0:
		return
	case i == 0: // the common case, which needs no copying
		l.records[0] = nil
		l.records = l.records[1:]
	default:
		l.records = slices.Delete(l.records, i, i+1)
	}
	if full {
		l.handler.publishUnstored(w.live) // with mu held, so that the client's next message cannot overtake it
	} else {
		l.handler.discardLiveCopy(w.live)
	}
}

// check delivers the live copies of records that are stuck because the followers' disks are full. It runs on a
// timer.
func (l *watchList) check() {
	l.deliver(l.handler.isFull)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.records) == 0 {
		l.timer = nil
		return
	}
	l.timer.Reset(commitWait)
}

// watched is the Completion for a record in a watchList. It wraps the regular Completion, which may be nil.
type watched struct {
	list *watchList
	live *liveCopy
	next ingest.Completion
}

// Complete implements ingest.Completion.
func (w *watched) Complete(seq uint64, offset int64, err error) (flush bool) {
	full := w.list.handler.detectFull(err)
	w.list.end(w, full)
	return w.next != nil && w.next.Complete(seq, offset, err)
}

// Flush implements ingest.Completion.
func (w *watched) Flush() { w.next.Flush() }
