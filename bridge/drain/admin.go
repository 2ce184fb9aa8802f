package drain

import (
	"context"
	"fmt"

	"cistern/gossip/metadata"
)

// Order is the order in which records are sent after an outage.
type Order uint8

const (
	// OrderStrict sends a partition's records in the order of their offsets.
	OrderStrict Order = iota
	// OrderLiveFirst sends new records at once, and the backlog of an outage beside them. Each of the two
	// flows is in order.
	OrderLiveFirst
)

// Pause pauses the drain of a partition, or resumes it if paused is false. The state is stored with the cursor, so
// it is still valid after a restart, and for the next gateway that drains the partition. If it can't be stored,
// Pause returns an error and changes nothing.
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
			part.logger.Info("drain paused or resumed by hand", "paused", paused)
		}
		return err
	})
}

func (d *Drainer) find(p metadata.PartitionID) (*partition, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	part := d.partitions[p]
	if part == nil {
		return nil, fmt.Errorf("%s is not drained by this gateway", p)
	}
	return part, nil
}

// Skipped is the result of Skip.
type Skipped struct {
	First   int64 `json:"first_offset"`
	Next    int64 `json:"next_offset"` // behind the last
	Records int64 `json:"records"`
}

// Undrained returns the ranges of a partition's records below offset to that are still to be sent, in order.
func (d *Drainer) Undrained(p metadata.PartitionID, to int64) ([]Range, error) {
	part, err := d.find(p)
	if err != nil {
		return nil, err
	}
	unsent, _ := part.undrained(to)
	return unsent, nil
}

// undrained implements Undrained. inDoubt reports whether the centre may already have the first records of a
// range.
func (p *partition) undrained(to int64) (unsent []Range, inDoubt bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range append(p.older[:len(p.older):len(p.older)], p.live) {
		if r := (Range{From: f.view.Position, To: min(to, f.end)}); r.From < r.To {
			unsent = append(unsent, r)
			inDoubt = inDoubt || f.view.InDoubt
		}
	}
	return unsent, inDoubt
}

// Move is Skip for records that reach the centre another way, such as an export. unsent are the ranges that the
// drain has not sent. inDoubt reports whether the centre may already have the first records of one.
func (d *Drainer) Move(ctx context.Context, p metadata.PartitionID, to int64, reason string) (unsent []Range, inDoubt bool, err error) {
	s, err := d.skip(ctx, p, to, reason, false, func(part *partition) { unsent, inDoubt = part.undrained(to) })
	if err == nil && s.Next < to {
		err = fmt.Errorf("%s: the drain skipped up to offset %d, not %d", p, s.Next, to)
	}
	return unsent, inDoubt, err
}

// Skip gives up a partition's committed records below offset to. They are not sent, and count as skipped.
// Records in flight may still arrive. With try, Skip only returns the result and changes nothing. It returns an
// error if the new cursor can't be stored.
func (d *Drainer) Skip(ctx context.Context, p metadata.PartitionID, to int64, reason string, try bool) (Skipped, error) {
	return d.skip(ctx, p, to, reason, try, func(*partition) {})
}

// skip implements Skip and Move. It calls before when all flows have stopped.
func (d *Drainer) skip(ctx context.Context, p metadata.PartitionID, to int64, reason string, try bool, before func(*partition)) (Skipped, error) {
	part, err := d.find(p)
	if err != nil {
		return Skipped{}, err
	}
	if to < 0 {
		return Skipped{}, fmt.Errorf("no such offset: %d", to)
	}
	to = min(to, part.log.HighWatermark())
	if try {
		part.mu.Lock()
		defer part.mu.Unlock()
		return part.previewSkip(to), nil
	}
	var s Skipped
	err = part.withFlowsStopped(ctx, func() (err error) {
		before(part)
		s, err = part.skip(to)
		return err
	})
	if err == nil && s.Records > 0 {
		part.logger.Error("records skipped by hand: they are not drained", "first", s.First, "last", s.Next-1, "records", s.Records, "reason", reason)
	}
	return s, err
}

// previewSkip returns the result of skipping to an offset. The caller holds p.mu.
func (p *partition) previewSkip(to int64) Skipped {
	s := Skipped{First: p.lowest(), Next: max(to, p.lowest())}
	for _, f := range append(p.older[:len(p.older):len(p.older)], p.live) {
		s.Records += max(0, min(to, f.end)-f.view.Position)
	}
	return s
}

// skip gives up all records below an offset. No flow may run. It removes the ranges below the offset, and sets
// Cursor.Skip of the flow that contains it. That flow's position moves in the next attempt, after the sink has
// looked up which records have arrived.
func (p *partition) skip(to int64) (s Skipped, err error) {
	var containing *flow
	err = p.put(func() (undo func()) {
		s = p.previewSkip(to)
		older, kept := p.older, []flowRecord{}
		for _, f := range older {
			kept = append(kept, f.stored)
		}
		live := p.live.stored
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
		p.counts.add(counted, 1)
		return func() {
			p.older, p.live.stored = older, live
			for i, f := range older {
				f.stored = kept[i]
			}
			p.counts.add(counted, -1)
		}
	})
	if err != nil {
		return Skipped{}, err
	}
	containing.cursor.Skip = containing.stored.Skip
	containing.skipFrom = containing.cursor.Position
	containing.durable, containing.storedInDoubt = containing.stored.identity(), containing.stored.InDoubt
	containing.publish()
	return s, nil
}

// finishSkip moves the cursor behind the skipped records, after the sink has looked the position up. It subtracts
// records that have arrived from the skipped ones.
func (f *flow) finishSkip() error {
	skip := f.cursor.Skip
	sent := min(f.cursor.Position, skip) - min(f.skipFrom, skip)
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
	if err := f.omitRecords(f.cursor.behind(skip), counted); err != nil {
		return err
	}
	return errOmitted
}
