package mqtt

import (
	"context"
	"slices"
	"sync"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// appendWatched appends a retained message. Its leader may find the disk full later, or be stuck behind full followers, and by
// then the packet is gone. So while a disk is nearly full, or was full recently, a copy is kept until the result is known.
func (c *conn) appendWatched(ctx context.Context, from ingest.Sender, p metadata.PartitionID, r *batch.Record, done ingest.Completion, seq uint64) error {
	var message *record.Unstored
	if c.s.mayBeFull() {
		message = c.s.copyToRetain(p, from.Topic, r)
	}
	if message == nil {
		return c.s.config.Appender.AppendFrom(ctx, from, p, r, done, seq)
	}
	if c.watching == nil {
		c.watching = &watchList{handler: c.s, waiter: c}
	}
	// The result may arrive before AppendFrom returns, so the record must be in the list first.
	watchedDone := c.watching.add(message, done)
	err := c.s.config.Appender.AppendFrom(ctx, from, p, r, watchedDone, seq)
	if err != nil {
		c.watching.end(watchedDone, false) // if the disk is full, publishUnstored retains the message after the earlier ones
	}
	return err
}

// awaitWatched keeps a retained message without a record from overtaking the client's earlier ones in the partition. Their
// results may not come while the followers are full too. After commitWait, their copies are therefore retained first.
func (c *conn) awaitWatched(p metadata.PartitionID) {
	if c.watching == nil || !c.watching.has(p) {
		return
	}
	c.mu.Lock()
	c.awaitAcksBriefly(func() bool { return c.watching.has(p) && c.checkStop() == nil })
	c.mu.Unlock()
	c.watching.retain(func(id metadata.PartitionID) bool { return id == p })
}

// fullDiskHandler detects a full disk and disposes of copies. The Server implements it; see unstored.go.
type fullDiskHandler interface {
	detectFull(error) bool
	isFull(metadata.PartitionID) bool
	retainUnstored(*record.Unstored)
	discardCopy(*record.Unstored)
}

// waiter is a connection that may be waiting for a condition.
type waiter interface {
	// stopWaiting makes it check the condition again. It acquires conn.mu.
	stopWaiting()
}

// watchList holds copies of a client's retained messages that their leaders may still reject or be unable to
// replicate. It retains a copy if the disk turns out to be full. It is safe for concurrent use.
type watchList struct {
	handler fullDiskHandler
	waiter  waiter // woken when a record leaves the list

	mu      sync.Mutex  // acquired after conn.mu and before unstored.mu
	records []*watched  // oldest first
	timer   *time.Timer // runs check; nil unless armed
}

// add watches a record that is about to be appended, and returns the Completion to use in place of next. If the
// Appender does not accept the record, the caller must call end.
func (l *watchList) add(message *record.Unstored, next ingest.Completion) *watched {
	w := &watched{list: l, message: message, next: next}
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
	return slices.ContainsFunc(l.records, func(w *watched) bool { return w.message.Partition == p })
}

// retain retains the copies in the partitions for which full returns true. conn.mu must not be held.
func (l *watchList) retain(full func(metadata.PartitionID) bool) {
	l.mu.Lock()
	all := slices.Clone(l.records)
	l.mu.Unlock()
	for _, w := range all {
		if full(w.message.Partition) {
			l.end(w, true)
		}
	}
}

// end removes w, if it is still in the list. If full is true, its copy is retained.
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
		l.handler.retainUnstored(w.message) // with mu held, so that the client's next message cannot overtake it
	} else {
		l.handler.discardCopy(w.message)
	}
}

// check retains the copies of records that are stuck because the followers' disks are full. It runs on a
// timer.
func (l *watchList) check() {
	l.retain(l.handler.isFull)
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
	list    *watchList
	message *record.Unstored
	next    ingest.Completion
}

// Complete implements ingest.Completion.
func (w *watched) Complete(seq uint64, offset int64, err error) (flush bool) {
	full := w.list.handler.detectFull(err)
	w.list.end(w, full)
	return w.next != nil && w.next.Complete(seq, offset, err)
}

// Flush implements ingest.Completion.
func (w *watched) Flush() { w.next.Flush() }
