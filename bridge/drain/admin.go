package drain

import (
	"context"
	"slices"

	"cistern/bridge/status"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
)

// Order is the order in which records are sent after an outage.
type Order uint8

const (
	// OrderStrict sends a partition's records in offset order.
	OrderStrict Order = iota
	// OrderLiveFirst sends new records immediately, and the backlog from an outage concurrently. Records are
	// ordered within each flow, but not between the two.
	OrderLiveFirst
)

// Pause pauses draining of a partition, or resumes it if paused is false. The flag is stored with the cursor,
// so it survives a restart and applies to the next gateway that drains the partition.
//
// Pause changes nothing if it fails. It returns an error if this drainer does not have the partition,
// ctx.Err() if ctx is canceled before the flows have stopped, or a wrapped error from State.PutSync.
func (d *Drainer) Pause(ctx context.Context, p metadata.PartitionID, paused bool) error {
	part, err := d.find(p)
	if err != nil {
		return err
	}
	return part.withFlowsStopped(ctx, func() error {
		err := part.put(func() (undo func()) {
			was := part.paused
			part.paused = paused
			return func() { part.paused = was }
		})
		if err == nil {
			part.logger.Info("drain paused or resumed by an operator", "paused", paused)
		}
		return err
	})
}

func (d *Drainer) find(p metadata.PartitionID) (*partition, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	part := d.partitions[p]
	if part == nil {
		return nil, fault.Unavailable.Errorf("%s is not drained by this gateway", p)
	}
	return part, nil
}

// SkipResult is the result of Skip.
type SkipResult struct {
	First   int64 `json:"first_offset"`
	Next    int64 `json:"next_offset"` // offset after the last skipped record
	Records int64 `json:"records"`
}

// Undrained returns the ranges of a partition's records below offset to that have yet to be sent, in offset
// order. It fails only if this drainer does not have the partition.
func (d *Drainer) Undrained(p metadata.PartitionID, to int64) ([]Range, error) {
	part, err := d.find(p)
	if err != nil {
		return nil, err
	}
	part.mu.Lock()
	defer part.mu.Unlock()
	var unsent []Range
	for _, f := range append(slices.Clip(part.older), part.live) {
		if r := (Range{From: f.view.Position, To: min(to, f.end)}); r.From < r.To {
			unsent = append(unsent, r)
		}
	}
	return unsent, nil
}

// Skip discards a partition's committed records below offset to. They are counted as skipped and never sent,
// although records that are already in flight may still arrive. If dryRun is true, Skip only computes the
// result and changes nothing.
//
// It returns an error if this drainer does not have the partition or to is negative, ctx.Err() if ctx is
// canceled before the flows have stopped, or a wrapped error from State.PutSync.
func (d *Drainer) Skip(ctx context.Context, p metadata.PartitionID, to int64, reason string, dryRun bool) (SkipResult, error) {
	part, err := d.find(p)
	if err != nil {
		return SkipResult{}, err
	}
	if to < 0 {
		return SkipResult{}, fault.Invalid.Errorf("no such offset: %d", to)
	}
	to = min(to, part.log.HighWatermark())
	if dryRun {
		part.mu.Lock()
		defer part.mu.Unlock()
		return part.previewSkip(to), nil
	}
	var s SkipResult
	err = part.withFlowsStopped(ctx, func() (err error) {
		s, err = part.skip(to)
		return err
	})
	if err == nil && s.Records > 0 {
		part.logger.Error("records skipped by an operator: they will not be drained", "first", s.First, "last", s.Next-1, "records", s.Records, "reason", reason)
	}
	return s, err
}

// previewSkip returns what skipping to offset to would do. The caller holds p.mu.
func (p *partition) previewSkip(to int64) SkipResult {
	s := SkipResult{First: p.lowest(), Next: max(to, p.lowest())}
	for _, f := range append(p.older[:len(p.older):len(p.older)], p.live) {
		s.Records += max(0, min(to, f.end)-f.view.Position)
	}
	return s
}

// skip discards all records below offset to. The flows must be stopped. It removes the ranges that end at or
// before that offset, and sets Cursor.Skip on the flow that contains it. That flow's position does not move
// until its next attempt has looked up which records have arrived.
func (p *partition) skip(to int64) (s SkipResult, err error) {
	var containing *flow
	err = p.put(func() (undo func()) {
		s = p.previewSkip(to)
		older := p.older
		saved := []flowState{}
		for _, f := range older {
			saved = append(saved, f.stored)
		}
		live := p.live.stored
		ledger := p.ledger
		for _, f := range append(slices.Clip(older), p.live) {
			p.ledger.omit(status.OmittedSkipped, f.view.Position, min(to, f.end))
		}
		for len(p.older) > 0 && p.older[0].end <= to {
			p.older = p.older[1:]
		}
		containing = p.live
		if len(p.older) > 0 {
			containing = p.older[0]
		}
		if s.Records > 0 && to > containing.view.Position {
			containing.stored.Cursor = containing.cursor
			containing.stored.Skip = to
		}
		var counted Tallies
		if s.Records > 0 {
			counted.Skipped = oneRange(s.Records)
		}
		for _, removed := range older[:len(older)-len(p.older)] {
			counted.Skipped.Records -= removed.cursor.maskedAhead()
			p.ledger.omitMasked(removed.asRange(), removed.cursor.Position)
		}
		p.counts.add(counted, 1)
		return func() {
			p.older = older
			p.live.stored = live
			p.ledger = ledger
			for i, f := range older {
				f.stored = saved[i]
			}
			p.counts.add(counted, -1)
		}
	})
	if err != nil {
		return SkipResult{}, err
	}
	containing.cursor.Skip = containing.stored.Skip
	containing.skipFrom = containing.cursor.Position
	containing.durable = containing.stored.identity()
	containing.storedInDoubt = containing.stored.InDoubt
	containing.publish()
	return s, nil
}

// finishSkip advances the cursor past the skipped records once the lookup has established the position.
// Records that turn out to have arrived are subtracted from the skipped count.
func (f *flow) finishSkip() error {
	skip := f.cursor.Skip
	from := max(f.skipFrom, f.skipStart(skip)) // the cursor may have moved back since
	sent := max(0, min(f.cursor.Position, skip)-from)
	counted := Tallies{Skipped: Tally{Records: -sent}}
	if skip <= f.cursor.Position {
		f.cursor.Skip = 0
		err := f.saveSync(counted)
		if err != nil {
			f.cursor.Skip = skip
		}
		return err
	}
	if err := f.checkLateRequests(); err != nil {
		return err
	}
	if err := f.omitRecords(f.cursor.skipTo(skip), counted); err != nil {
		return err
	}
	return errOmitted
}
