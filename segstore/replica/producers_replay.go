package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

const (
	replayBytes = 1 << 20 // maximum size of one read
	// replayReadTimeout is how long a partition rejects records while the disk fails to read its latest batches
	// for the producer table. A bad sector must not stop the partition forever. The unreadable records
	// themselves are not discarded.
	replayReadTimeout = 30 * time.Second
)

// replay rebuilds the producer table from the stored table and all later batches. Batches that the disk has
// lost are added once they are repaired.
func (l *localReplica) replay(stored []byte) error {
	known := NewProducers()
	if len(stored) > 0 {
		var err error
		if known, err = DecodeProducers(stored); err != nil {
			return fmt.Errorf("state %s: %w", checkpointKey(l.id), err)
		}
	}
	if len(stored) > 0 && !known.Matches(l.log) {
		l.p.ResetHighWatermark()
	}
	known.ClearIfStale(l.log)
	if err := l.replayIncomplete(known); err != nil {
		return err
	}
	if err := l.replayPatches(known); err != nil {
		return err
	}
	from := max(known.End(), l.log.StartOffset())
	err := l.eachBatch(from, l.log.EndOffset, func(h *batch.Header) {
		known.Observe(h, h.BaseOffset)
	})
	if err == nil {
		l.p.SetProducers(known)
	}
	return err
}

// replayIncomplete completes a stored table that has a producer with no known batches, by reading the log up
// to the table's end. The other producers are left as they are, since retention may have deleted their
// batches.
func (l *localReplica) replayIncomplete(known *Producers) error {
	if !known.IsIncomplete() {
		return nil
	}
	whole := NewProducers()
	err := l.eachBatch(l.log.StartOffset(), known.End, func(h *batch.Header) {
		if h.NextOffset() <= known.End() {
			whole.Observe(h, h.BaseOffset)
		}
	})
	known.Restore(whole)
	return err
}

// restoreProducers rereads the whole log after all known batches of a producer have been truncated. This can
// take a long time, so it reads without holding the lock. The result applies only in the given leader epoch.
func (l *localReplica) restoreProducers(ctx context.Context, epoch int32) {
	all := NewProducers()
	end := func() int64 {
		if ctx.Err() != nil {
			return 0
		}
		return l.log.UnsyncedOffset()
	}
	var err error
	for { // eachBatch skips unreadable records after replayReadTimeout
		err = l.eachBatch(max(l.log.StartOffset(), all.End()), end, func(h *batch.Header) { all.Observe(h, h.BaseOffset) })
		if _, isUnreadable := errors.AsType[*segstore.UnreadableError](err); !isUnreadable {
			break
		}
		_ = retry.Sleep(ctx, time.Second) // end handles the cancellation
	}
	if err != nil {
		l.m.log.Error("cannot read the log to rebuild the producer table: a late retry may be appended twice", incident.Duplicates.Attr(), "partition", l.id, "error", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.restoringProducers = false
	if ctx.Err() == nil {
		l.p.RestoreProducers(all, epoch)
	}
}

// replayPatches adds the batches in patches to a stored table, since a patch may be newer than the table.
func (l *localReplica) replayPatches(known *Producers) error {
	for at := l.log.StartOffset(); ; {
		first, last, ok := l.log.Patched(at)
		if !ok || first >= known.End() {
			return nil
		}
		err := l.eachBatch(first, func() int64 { return min(last+1, known.End()) }, func(h *batch.Header) {
			if h.NextOffset() <= known.End() {
				known.Insert(h, h.BaseOffset)
			}
		})
		if err != nil {
			return err
		}
		at = last + 1
	}
}

// addRepaired adds the repaired batches in the offset range [first, next) to the producer table. If the log
// has been truncated in the meantime, only the remaining batches are added.
func (l *localReplica) addRepaired(first, next int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unsaved = true
	l.unquiesce()
	err := l.eachBatch(first, func() int64 { return min(next, l.log.EndOffset()) }, func(h *batch.Header) {
		if h.BaseOffset < next {
			l.p.AddRepairedBatch(h)
		}
	})
	if err != nil {
		l.m.log.Warn("cannot read repaired records to update the producer table: a late retry may be rejected or appended twice", incident.Duplicates.Attr(),
			"partition", l.id, "first", first, "last", next-1, "error", err)
	}
}

// eachBatch calls fn for every readable batch from offset at up to end. It may also visit some batches beyond
// end.
func (l *localReplica) eachBatch(at int64, end func() int64, fn func(*batch.Header)) error {
	reader := logreader.Reader{Log: logreader.Unsynced{Log: l.log}, Next: at, MaxBytes: replayBytes}
	for reader.Next < end() {
		for b, gap := range reader.Batches() {
			if gap == nil { // the next reader of lost records will log the loss
				fn(&b.Header)
			}
		}
		unreadable, isUnreadable := errors.AsType[*segstore.UnreadableError](reader.Err)
		switch {
		case isUnreadable && unreadable.Lasted >= replayReadTimeout:
			l.m.log.Warn("cannot read records to rebuild the producer table: a late retry may be stored twice", incident.Duplicates.Attr(), "error", reader.Err)
			reader.Next = unreadable.LastOffset + 1
		case errors.Is(reader.Err, logreader.ErrNoRecords): // the log has been truncated in the meantime
			return nil
		case reader.Err != nil:
			return fmt.Errorf("read producers of %s: %w", l.id, reader.Err)
		}
	}
	return nil
}
