package repair

import (
	"context"
	"errors"
	"fmt"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Response is another replica's response to a request for records.
type Response struct {
	Records []byte // whole batches; the first contains the requested offset
	Missing bool   // the replica does not have the first record
	Deleted bool   // that is because its log starts at Resume
	Resume  int64  // if the record is missing, the next offset that the replica has; 0 if there is none
	Err     error  // the replica cannot respond right now, but may have the records
}

// chunkResult is the result of one attempt to fetch records starting at a given offset.
type chunkResult struct {
	readable   int64 // number of records that are readable again
	restored   int64 // how many of those the disk had actually lost
	next       int64 // the offset after them; if there are none, the next offset that some replica has
	deletedEnd int64 // if there are none: another replica has deleted the records below this offset
	inMemory   bool  // the records could not be written to disk and are served from memory
	blocker
}

// fetchChunk asks each replica in turn for the records starting at offset at.
func (r *Repairer) fetchChunk(ctx context.Context, id metadata.PartitionID, at, last int64) chunkResult {
	failed := chunkResult{next: last + 1}
	nodes, known := r.cfg.Site.OtherReplicas(id)
	log := r.cfg.Store.Log(id)
	if !known || log == nil {
		failed.err = fmt.Errorf("%s: unknown stream or partition", id)
		return failed
	}
	committed := log.HighWatermark() // later records may not have reached the other replicas yet
	for _, n := range nodes {
		resp, err := r.request(ctx, n, id, at)
		if err == nil && resp.Missing {
			if resp.Resume > at {
				failed.next = min(failed.next, resp.Resume)
			}
			if resp.Deleted {
				failed.deletedEnd = max(failed.deletedEnd, resp.Resume)
			}
			continue
		}
		var got chunkResult
		if err == nil {
			got, err = r.patch(log, resp.Records, at, last)
		}
		switch {
		case err == nil:
			return got
		case errors.Is(err, segstore.ErrBatchMismatch):
			failed.unverified = append(failed.unverified, n)
		default:
			failed.waitingFor = append(failed.waitingFor, n)
		}
		failed.err = errors.Join(failed.err, fmt.Errorf("gateway %s: %w", r.cfg.Site.NameOf(n), err))
	}
	// Report the loss now, since its reader may never call Repair again. Only a table's reader knows what it needs.
	if first := max(at, failed.deletedEnd); failed.err == nil && !metadata.IsTable(id.Stream) {
		_, err := log.Read(first, nil, 1) // neither a passing fault nor a device error is a loss
		if lost, ok := errors.AsType[*segstore.CorruptError](err); ok {
			r.cfg.Store.AddLoss(id, first, min(failed.next-1, committed-1, lost.LastOffset))
		}
	}
	return failed
}

// patch stores records received from another replica. It returns an error if they are not the records that
// were lost, which can happen if that replica has diverged and has yet to be truncated.
func (r *Repairer) patch(log *segstore.Log, received []byte, at, last int64) (chunkResult, error) {
	// The batch after the lost ones shows whether the two logs are the same up to there.
	raw, next := batchesInRange(received, at, min(last+1, log.EndOffset()-1))
	if len(raw) == 0 {
		return chunkResult{}, fmt.Errorf("it sent different records for offset %d: %w", at, segstore.ErrBatchMismatch)
	}
	restored, err := log.Patch(raw)
	switch {
	case errors.Is(err, segstore.ErrBatchMismatch):
		return chunkResult{}, err
	case err != nil:
		state := "they were fetched"
		inMemory := log.IsInMemory(at)
		if inMemory {
			state = "they are served from memory for now"
		}
		return chunkResult{inMemory: inMemory, blocker: blocker{err: fmt.Errorf("%s, but cannot be stored: replace the disk, or free up space: %w", state, err)}}, nil
	}
	r.cfg.Site.Repaired(log.Partition(), at, next)
	return chunkResult{readable: min(next, last+1) - at, restored: restored, next: next}, nil
}

// batchesInRange returns the batches in raw that contain records from at through last, and the offset after those
// batches. Verifying them is left to Log.Patch.
func batchesInRange(raw []byte, at, last int64) (b []byte, next int64) {
	size := 0
	for h, one := range batch.All(raw) {
		leavesGap := h.BaseOffset > max(at, next)
		outOfRange := h.BaseOffset > last || h.NextOffset() <= at
		if leavesGap || outOfRange {
			break
		}
		size += len(one)
		next = h.NextOffset()
	}
	return raw[:size], next
}

// request requests records from a gateway, unless that gateway has recently failed to respond. An error means
// that the gateway may still have the records.
func (r *Repairer) request(ctx context.Context, n metadata.NodeID, id metadata.PartitionID, at int64) (Response, error) {
	r.mu.Lock()
	until := r.unresponsive[n]
	r.mu.Unlock()
	if until > r.cfg.Now() {
		return Response{}, errors.New("it did not respond to a recent request")
	}
	resp, err := r.cfg.Site.RepairFetch(ctx, n, id, at, chunkBytes)
	switch {
	case err != nil:
		r.mu.Lock()
		r.unresponsive[n] = r.cfg.Now() + unresponsiveBackoff
		r.mu.Unlock()
	case resp.Err != nil:
		err = fmt.Errorf("it cannot serve the request right now: %w", resp.Err)
	}
	return resp, err
}
