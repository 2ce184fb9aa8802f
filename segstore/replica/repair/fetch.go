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
	Lacks   bool   // the replica does not have the first record
	Resume  int64  // if the record is missing, the next offset that the replica has; 0 if there is none
	Err     error  // the replica cannot respond right now, but may have the records
}

// piece is the result of one attempt to fetch records starting at a given offset.
type piece struct {
	readable int64 // number of records that are readable again
	kept     int64 // how many of those the disk had actually lost
	next     int64 // the offset after them; if there are none, the next offset that some replica has
	inMemory bool  // the records could not be written to disk and are served from memory
	blocked
}

// fetchPiece asks each replica in turn for the records starting at offset at.
func (r *Repairer) fetchPiece(ctx context.Context, id metadata.PartitionID, at, last int64) piece {
	none := piece{next: last + 1}
	nodes, known := r.cfg.Site.Others(id)
	log := r.cfg.Store.Log(id)
	if !known || log == nil {
		none.err = fmt.Errorf("%s: unknown stream or partition", id)
		return none
	}
	for _, n := range nodes {
		a, err := r.recall(ctx, n, id, at)
		if err == nil && a.Lacks {
			if a.Resume > at {
				none.next = min(none.next, a.Resume)
			}
			continue
		}
		var got piece
		if err == nil {
			got, err = r.patch(log, a.Records, at, last)
		}
		switch {
		case err == nil:
			return got
		case errors.Is(err, segstore.ErrBatchMismatch):
			none.unproven = append(none.unproven, n)
		default:
			none.await = append(none.await, n)
		}
		none.err = errors.Join(none.err, fmt.Errorf("gateway %s: %w", r.cfg.Site.NameOf(n), err))
	}
	return none
}

// patch stores records received from another replica. It returns an error if they are not the records that
// were lost, which can happen if that replica has diverged and has yet to be truncated.
func (r *Repairer) patch(log *segstore.Log, sent []byte, at, last int64) (piece, error) {
	raw, next := wanted(sent, at, last)
	if len(raw) == 0 {
		return piece{}, fmt.Errorf("it sent different records for offset %d: %w", at, segstore.ErrBatchMismatch)
	}
	kept, err := log.Patch(raw)
	switch {
	case errors.Is(err, segstore.ErrBatchMismatch):
		return piece{}, err
	case err != nil:
		state, inMemory := "they were fetched", log.IsInMemory(at)
		if inMemory {
			state = "they are served from memory for now"
		}
		return piece{inMemory: inMemory, blocked: blocked{err: fmt.Errorf("%s, but cannot be stored: replace the disk, or free up space: %w", state, err)}}, nil
	}
	r.cfg.Site.Repaired(log.Partition(), at, next)
	return piece{readable: min(next, last+1) - at, kept: kept, next: next}, nil
}

// wanted returns the batches in raw that contain records from at through last, and the offset after those
// batches. Verifying them is left to Log.Patch.
func wanted(raw []byte, at, last int64) (b []byte, next int64) {
	for size := 0; ; {
		h, one, _, err := batch.Cut(raw[size:])
		if err != nil {
			return raw[:size], next
		}
		leavesGap := h.BaseOffset > max(at, next)
		outOfRange := h.BaseOffset > last || h.NextOffset() <= at
		if leavesGap || outOfRange {
			return raw[:size], next
		}
		size, next = size+len(one), h.NextOffset()
	}
}

// recall requests records from a gateway, unless that gateway has recently failed to respond. An error means
// that the gateway may still have the records.
func (r *Repairer) recall(ctx context.Context, n metadata.NodeID, id metadata.PartitionID, at int64) (Response, error) {
	r.mu.Lock()
	until := r.silent[n]
	r.mu.Unlock()
	if until > r.cfg.Now() {
		return Response{}, errors.New("it did not respond to a recent request")
	}
	a, err := r.cfg.Site.Recall(ctx, n, id, at, pieceBytes)
	switch {
	case err != nil:
		r.mu.Lock()
		r.silent[n] = r.cfg.Now() + silence
		r.mu.Unlock()
	case a.Err != nil:
		err = fmt.Errorf("it cannot serve the request right now: %w", a.Err)
	}
	return a, err
}
