package repair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// holeRetry is how often RepairAll looks at a range again without an event.
const holeRetry = time.Second

// missingKey is the key of the mark of a replica that may lack records. The mark survives restarts
// until all records that any replica has were fetched.
func missingKey(id metadata.PartitionID) string { return "heal/" + id.String() }

// MayLackRecords reports whether a replica has the mark of MarkMissing.
func MayLackRecords(s *segstore.State, id metadata.PartitionID) bool {
	return len(s.Get(missingKey(id))) > 0
}

// MarkMissing marks the replicas of these partitions that lack records. The records are fetched from other
// replicas before the marked ones follow their leaders. Call it before the replicas are opened.
func MarkMissing(store *segstore.Store, lost []metadata.PartitionID) error {
	for _, id := range lost {
		if log := store.Log(id); log != nil {
			if _, _, ok, err := log.Hole(0); !ok && err == nil {
				continue // it ends early, or has lost nothing
			}
		}
		if err := store.State().PutSync(missingKey(id), []byte{1}); err != nil {
			return fmt.Errorf("%s: mark the replica as lacking records: %w", id, err)
		}
	}
	return nil
}

// RepairAll fetches all missing records of a log that any replica has. Then it calls done, and removes the mark of
// MarkMissing. Damaged batches that the start did not find are repaired when they are read.
func (r *Repairer) RepairAll(ctx context.Context, id metadata.PartitionID, log *segstore.Log, done func()) {
	repaired, cancel := r.WatchRepairs()
	defer cancel()
	nowhere := int64(0)
	for at := int64(0); ctx.Err() == nil; {
		first, last, ok, err := log.Hole(at)
		_, unreadable := errors.AsType[*segstore.UnreadableError](err)
		switch {
		case unreadable: // Run fetches them
			first = at
		case err != nil || !ok:
			done()
			r.removeMark(id, nowhere, err)
			return
		case r.Repair(id, first, last) == Nowhere:
			nowhere += last + 1 - first
			at = last + 1
			continue
		}
		at = first
		select {
		case <-ctx.Done():
		case <-repaired:
		case <-time.After(holeRetry):
		}
	}
}

// removeMark removes the mark of a replica, and logs the result of RepairAll.
func (r *Repairer) removeMark(id metadata.PartitionID, nowhere int64, failure error) {
	if err := r.cfg.Store.State().PutSync(missingKey(id), nil); err != nil {
		r.cfg.Logger.Warn("the mark of missing records was not removed; the next start searches for them again", "partition", id, "error", err)
	}
	switch {
	case failure != nil:
		r.cfg.Logger.Error("the log can't be searched for missing records; they are fetched when they are read", incident.TaskFailed.Attr(), "partition", id, "error", failure)
	case nowhere > 0:
		r.cfg.Logger.Error("flash lost records here that no other replica has", "partition", id, "records", nowhere)
	default:
		r.cfg.Logger.Info("missing records were fetched from other replicas", "partition", id)
	}
}
