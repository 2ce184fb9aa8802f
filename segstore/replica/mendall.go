package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// Limits of mendAll.
const (
	// mendAllWaitMax is how long a replica fetches missing records before it follows its leader. Once in
	// sync, it would count as having them. But while it waits, new records have one replica fewer.
	mendAllWaitMax  = 30 * time.Second
	mendAllInterval = time.Second
)

// missingKey is the key of the mark of a replica that may lack records. The mark survives restarts
// until all records that any replica has were fetched.
func missingKey(id metadata.PartitionID) string { return "heal/" + id.String() }

func mayLackRecords(s *segstore.State, id metadata.PartitionID) bool {
	return len(s.Get(missingKey(id))) > 0
}

// MarkMissing marks the replicas of these partitions that lack records. The records are fetched from other
// replicas before the marked ones follow their leaders. Call it before Registered.
func (m *Manager) MarkMissing(lost []metadata.PartitionID) error {
	for _, id := range lost {
		if log := m.cfg.Store.Log(id); log != nil {
			if _, _, ok, err := log.Hole(0); !ok && err == nil {
				continue // it ends early, or has lost nothing
			}
		}
		if err := m.cfg.Store.State().PutSync(missingKey(id), []byte{1}); err != nil {
			return fmt.Errorf("%s: mark the replica as lacking records: %w", id, err)
		}
	}
	return nil
}

// startMendAll starts mendAll if the replica may lack records.
func (l *local) startMendAll() {
	l.mu.Lock()
	start := l.mustMendAll
	if start {
		l.mustMendAll, l.mendAllUntil = false, l.m.now()+mendAllWaitMax
	}
	l.mu.Unlock()
	if start {
		l.m.background(l.mendAll) // or the process ends, and the next one does it
	}
}

// mendAll fetches all missing records that any replica has. Damaged batches that the start did not find are
// mended when they are read.
func (l *local) mendAll(ctx context.Context) {
	mended, cancel := l.m.WatchMends()
	defer cancel()
	nowhere := int64(0)
	for at := int64(0); ctx.Err() == nil; {
		first, last, ok, err := l.log.Hole(at)
		switch {
		case errors.Is(err, segstore.ErrReadFailed):
			first = at
		case err != nil || !ok:
			l.endMendAll(nowhere, err)
			return
		case l.m.Mend(l.id, first, last) == Nowhere:
			nowhere += last + 1 - first
			at = last + 1
			continue
		}
		at = first
		select {
		case <-ctx.Done():
		case <-mended:
		case <-time.After(mendAllInterval):
		}
	}
}

func (l *local) endMendAll(nowhere int64, failure error) {
	l.mu.Lock()
	l.mendAllUntil = 0
	l.mu.Unlock()
	if err := l.m.cfg.Store.State().PutSync(missingKey(l.id), nil); err != nil {
		l.m.log.Warn("the mark of missing records was not removed; the next start searches for them again", "partition", l.id, "error", err)
	}
	switch {
	case failure != nil:
		l.m.log.Error("the log can't be searched for missing records; they are fetched when they are read", "partition", l.id, "error", failure)
	case nowhere > 0:
		l.m.log.Error("flash lost records here that no other replica has", "partition", l.id, "records", nowhere)
	default:
		l.m.log.Info("missing records were fetched from other replicas", "partition", l.id)
	}
}
