package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

const (
	replayBytes = 1 << 20 // in one read
	// replayTailBytes limits the part of a log that a site of one reads at its start. Version 0.9 stored the table of
	// producers only a second after a batch of a Kafka client, so a whole backlog may be behind it.
	replayTailBytes = 16 << 20
	// replayPatience is how long a partition takes no records while the disk fails to read the producers of its last batches.
	// A bad sector must not stop it for good. The records themselves are not given up.
	replayPatience = 30 * time.Second
)

// replay restores the table of producers from the stored one and all later batches. Batches that
// flash lost are added when they are repaired.
func (l *local) replay(stored []byte) error {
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
	known.Align(l.log)
	if err := l.replayIncomplete(known); err != nil {
		return err
	}
	if err := l.replayPatches(known); err != nil {
		return err
	}
	from := max(known.End(), l.log.StartOffset())
	if l.m.cfg.Alone {
		from = max(from, l.log.TailOffset(replayTailBytes))
	}
	err := l.eachBatch(from, l.log.EndOffset, func(h *batch.Header) {
		known.Observe(h, h.BaseOffset)
	})
	if err == nil {
		l.p.SetProducers(known)
	}
	return err
}

// replayIncomplete reads the log up to the end of a stored table, if the table has a producer without known batches. The
// other producers stay, since retention may have freed their batches.
func (l *local) replayIncomplete(known *Producers) error {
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

// restoreProducers reads the whole log again after all known batches of a producer were truncated. It holds no lock
// while it reads, since that may take long.
func (l *local) restoreProducers(ctx context.Context) {
	l.mu.Lock()
	epoch := l.p.LeaderEpoch()
	l.mu.Unlock()
	all := NewProducers()
	err := l.eachBatch(l.log.StartOffset(), func() int64 {
		if ctx.Err() != nil {
			return 0
		}
		return l.log.UnsyncedOffset()
	}, func(h *batch.Header) { all.Observe(h, h.BaseOffset) })
	if err != nil {
		l.m.log.Error("the log can't be read to find the batches of its producers: some producers continue with new ids, and a late retry may be appended twice", incident.Duplicates.Attr(), "partition", l.id, "error", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.restoringProducers = false
	if ctx.Err() == nil {
		l.p.RestoreProducers(all, epoch)
	}
}

// replayPatches adds batches from patches to a stored table: the patches may be newer than the
// table.
func (l *local) replayPatches(known *Producers) error {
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

// addRepaired adds repaired batches to the table of producers: those with offsets from first to next-1. If the
// log was truncated meanwhile, it adds only the batches that the log still has.
func (l *local) addRepaired(first, next int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unsaved = true
	l.endQuiet()
	err := l.eachBatch(first, func() int64 { return min(next, l.log.EndOffset()) }, func(h *batch.Header) {
		if h.BaseOffset < next {
			l.p.Recovered(h)
		}
	})
	if err != nil {
		l.m.log.Warn("mended records can't be read to find the batches of their producers: a late retry may be refused, or appended twice", incident.Duplicates.Attr(),
			"partition", l.id, "first", first, "last", next-1, "error", err)
	}
}

// eachBatch calls fn for each readable batch from offset at to end. It may include some batches
// after end.
func (l *local) eachBatch(at int64, end func() int64, fn func(*batch.Header)) error {
	var buf []byte
	for at < end() {
		var err error
		if buf, err = l.log.ReadUnsynced(at, buf[:0], replayBytes); err != nil {
			if c := (*segstore.CorruptError)(nil); errors.As(err, &c) {
				at = c.LastOffset + 1 // the next reader of these records logs the loss
				continue
			}
			if u, ok := errors.AsType[*segstore.UnreadableError](err); ok && u.Lasted >= replayPatience {
				l.m.log.Warn("records can't be read to find their producers: a late retry of them may be stored twice", incident.Duplicates.Attr(), "error", err)
				at = u.LastOffset + 1
				continue
			}
			if start := l.log.StartOffset(); errors.Is(err, segstore.ErrOffsetOutOfRange) && start > at {
				at = start // retention has freed the batch meanwhile
				continue
			}
			return fmt.Errorf("read producers of %s: %w", l.id, err)
		}
		for rest := buf; len(rest) > 0; {
			h, err := batch.ParseHeader(rest)
			if err != nil {
				return fmt.Errorf("read producers of %s: %w", l.id, err)
			}
			fn(&h)
			at, rest = h.NextOffset(), rest[h.Size():]
		}
		if len(buf) == 0 {
			break
		}
	}
	return nil
}

// Batches returns a function that reports whether the replica of a partition in a store has a
// batch. Batches are compared by producer and sequence. No Manager may use the store.
func Batches(store *segstore.Store, id metadata.PartitionID) (has func(h *batch.Header) bool, err error) {
	l, known := &local{id: id, log: store.Log(id)}, NewProducers()
	has = func(h *batch.Header) bool { return isDuplicate(known.checkSequence(h)) }
	if l.log == nil {
		return has, nil
	}
	stored, err := loadCheckpoint(store.State(), id)
	if err == nil && len(stored.producers) > 0 {
		known, err = DecodeProducers(stored.producers)
	}
	if err != nil {
		return nil, err
	}
	known.Align(l.log)
	return has, l.eachBatch(max(known.End(), l.log.StartOffset()), l.log.EndOffset, func(h *batch.Header) { known.Observe(h, h.BaseOffset) })
}
