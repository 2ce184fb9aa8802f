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

// holeRetry is how often RepairAll rechecks a range if no event wakes it.
const holeRetry = time.Second

// missingKey returns the state key that marks a replica as possibly missing records. The mark persists across
// restarts until all records that any replica has have been fetched.
func missingKey(id metadata.PartitionID) string { return "repair/" + id.String() }

// MayLackRecords reports whether a replica has been marked by [MarkMissing].
func MayLackRecords(s *segstore.State, id metadata.PartitionID) bool {
	return len(s.Get(missingKey(id))) > 0
}

// MarkMissing marks those of the given replicas that are missing records. A marked replica fetches the
// records from other replicas before it follows its leader. MarkMissing must be called before the replicas
// are opened. Errors come from [segstore.State.PutSync].
func MarkMissing(store *segstore.Store, lost []metadata.PartitionID) error {
	for _, id := range lost {
		if log := store.Log(id); log != nil {
			if _, _, ok, err := log.Hole(0); !ok && err == nil {
				continue // the log has only lost its tail, or nothing at all
			}
		}
		if err := store.State().PutSync(missingKey(id), []byte{1}); err != nil {
			return fmt.Errorf("%s: mark the replica as missing records: %w", id, err)
		}
	}
	return nil
}

// RepairAll fetches all of a log's missing records that any other replica has. It then calls done and removes
// the mark set by [MarkMissing]. Damaged batches that were not detected at startup are repaired when they are
// read.
func (r *Repairer) RepairAll(ctx context.Context, id metadata.PartitionID, log *segstore.Log, done func()) {
	repaired, cancel := r.WatchRepairs()
	defer cancel()
	for at := int64(0); ctx.Err() == nil; {
		first, last, ok, err := log.Hole(at)
		_, unreadable := errors.AsType[*segstore.UnreadableError](err)
		switch {
		case unreadable: // Run fetches them
			first = at
		case err != nil || !ok:
			done()
			r.removeMark(id, err)
			return
		case r.Repair(id, first, last) == Unrecoverable: // the store has logged the part that is a loss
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

// removeMark removes a replica's mark and logs the result of RepairAll.
func (r *Repairer) removeMark(id metadata.PartitionID, failure error) {
	if err := r.cfg.Store.State().PutSync(missingKey(id), nil); err != nil {
		r.cfg.Logger.Warn("cannot clear the missing-records mark; the log will be searched again at the next startup", "partition", id, "error", err)
	}
	if failure != nil {
		r.cfg.Logger.Error("cannot search the log for missing records; they will be fetched when they are read", incident.TaskFailed.Attr(), "partition", id, "error", failure)
		return
	}
	r.cfg.Logger.Info("fetched the missing records that other replicas have", "partition", id)
}
