package repair

import (
	"context"
	"errors"
	"fmt"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Response is the answer of another replica to a request for records.
type Response struct {
	Records []byte // whole batches; the first contains the requested offset
	Lacks   bool   // the replica does not have the first record
	Resume  int64  // with Lacks: the next offset that it has, 0: none
	Err     error  // the replica can't answer now; it may have the records
}

// piece is the result of fetching records from one offset on.
type piece struct {
	readable int64 // records that can be read again
	kept     int64 // of these, the ones that flash had lost
	next     int64 // the offset behind them; if there are none, the next offset that some replica has
	inMemory bool  // flash can't store them: they are read from memory
	blocked
}

// fetchPiece requests records from offset at on from one replica after another.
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

// patch stores records that a replica sent. It returns an error if they are not the lost ones. That
// replica may have diverged, and will be truncated.
func (r *Repairer) patch(log *segstore.Log, sent []byte, at, last int64) (piece, error) {
	raw, next := wanted(sent, at, last)
	if len(raw) == 0 {
		return piece{}, fmt.Errorf("it sent other records for offset %d: %w", at, segstore.ErrBatchMismatch)
	}
	kept, err := log.Patch(raw)
	switch {
	case errors.Is(err, segstore.ErrBatchMismatch):
		return piece{}, err
	case err != nil:
		state, inMemory := "they were fetched", log.IsInMemory(at)
		if inMemory {
			state = "they are read from memory for now"
		}
		return piece{inMemory: inMemory, blocked: blocked{err: fmt.Errorf("%s, and flash can't store them: replace the card, or make room: %w", state, err)}}, nil
	}
	r.cfg.Site.Repaired(log.Partition(), at, next)
	return piece{readable: min(next, last+1) - at, kept: kept, next: next}, nil
}

// wanted returns the batches of an answer that have records from at to last, and the offset behind
// them. Log.Patch verifies them.
func wanted(raw []byte, at, last int64) (b []byte, next int64) {
	for size := 0; ; {
		h, one, _, err := batch.Cut(raw[size:])
		if err != nil || h.BaseOffset > max(at, next) || h.BaseOffset > last || h.NextOffset() <= at {
			return raw[:size], next
		}
		size, next = size+len(one), h.NextOffset()
	}
}

// recall requests records from a gateway, unless that gateway left a request unanswered during the last
// silence. After an error it may have the records.
func (r *Repairer) recall(ctx context.Context, n metadata.NodeID, id metadata.PartitionID, at int64) (Response, error) {
	r.mu.Lock()
	until := r.silent[n]
	r.mu.Unlock()
	if until > r.cfg.Now() {
		return Response{}, errors.New("it did not answer a moment ago")
	}
	a, err := r.cfg.Site.Recall(ctx, n, id, at, pieceBytes)
	switch {
	case err != nil:
		r.mu.Lock()
		r.silent[n] = r.cfg.Now() + silence
		r.mu.Unlock()
	case a.Err != nil:
		err = fmt.Errorf("it can't answer now: %w", a.Err)
	}
	return a, err
}
