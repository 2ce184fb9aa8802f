package drain

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/sched"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// This file skips selected records of a backlog. The operator's filter is stored in the checkpoint. A flow that
// reaches its offsets evaluates it for the next records, and stores the result in its cursor as a mask, together with a
// new producer ID. See "Skipping selected records" in DESIGN.md.

const (
	// maskRecords and maxFilterBytes keep a checkpoint below segstore.MaxStateValue.
	maskRecords    = 8 << 10
	maxFilterBytes = 3 << 10
	// maxMaskScanBytes limits the stored bytes that are read for one mask, since a flow can't be stopped meanwhile.
	maxMaskScanBytes = 16 << 20
)

// Filters holds the filters of a partition, oldest first. It is never modified in place.
type Filters []storedFilter

type storedFilter struct {
	status.SkipFilter `msgpack:",inline"`
	Epoch             int32 `msgpack:"epoch"` // the leader epoch of the last record in the ranges
}

// validFor returns the filters for the part of log that is known to hold the records that the operator has seen. After
// an unclean election, their offsets may belong to other records. See also ackedRange.covers.
func (fs Filters) validFor(log Log) (valid Filters) {
	for _, f := range fs {
		if epoch, end := log.EndOffsetForEpoch(f.Epoch); epoch == f.Epoch {
			valid = append(valid, Filters{f}.within(0, end)...)
		}
	}
	return valid
}

// Match reports whether any filter selects a record.
func (fs Filters) Match(r *batch.Raw) bool {
	contains := func(in Range) bool { return in.From <= r.Offset && r.Offset < in.To }
	return slices.ContainsFunc(fs, func(f storedFilter) bool {
		return slices.ContainsFunc(f.Ranges, contains) && record.MatchesTopic(r, f.Topic)
	})
}

// span returns the smallest range that covers the filters' offsets at or above from. If there are none, it starts at
// math.MaxInt64.
func (fs Filters) span(from int64) Range {
	all := Range{From: math.MaxInt64}
	for _, f := range fs {
		for _, r := range f.Ranges {
			if r.To > from {
				all = Range{From: min(all.From, max(from, r.From)), To: max(all.To, r.To)}
			}
		}
	}
	return all
}

// within returns the filters without the ranges that end at or below start, and without the offsets at or above end.
func (fs Filters) within(start, end int64) (kept Filters) {
	for _, f := range fs {
		var ranges []Range
		for _, r := range f.Ranges {
			r.To = min(r.To, end)
			if r.To > max(r.From, start) {
				ranges = append(ranges, r)
			}
		}
		if len(ranges) > 0 {
			f.Ranges = ranges
			kept = append(kept, f)
		}
	}
	return kept
}

func (fs Filters) fingerprint() int64 { return new(Cursor).derive(fs) }

func (fs Filters) fitCheckpoint() bool {
	b, err := msgpack.Marshal(fs)
	return err == nil && len(b) <= maxFilterBytes
}

// Filters returns the filters that SkipMatching has stored. It fails only if this drainer does not have the partition.
func (d *Drainer) Filters(p metadata.PartitionID) (Filters, error) {
	part, err := d.find(p)
	if err != nil {
		return nil, err
	}
	part.mu.Lock()
	filters := part.filters
	part.mu.Unlock()
	return filters.validFor(part.log), nil
}

var errTooManyFilters = fault.Conflict.Errorf("there is no space to store this selection: use a shorter topic filter, or wait until the drain has passed the records of earlier skips")

// SkipMatching discards the committed records that filter selects, except for those that have already been sent. It
// only stores the filter, so it needs no uplink. The records are counted as skipped when the drain reaches them. position
// is the partition's cursor at the time when the filter took effect.
//
// It returns an error if this drainer does not have the partition, if the filter is invalid or does not fit in the
// checkpoint, ctx.Err() if ctx is canceled before the flows have stopped, or a wrapped error from Log.Read or State.PutSync.
func (d *Drainer) SkipMatching(ctx context.Context, p metadata.PartitionID, filter status.SkipFilter, reason string) (position int64, err error) {
	part, err := d.find(p)
	if err != nil {
		return 0, err
	}
	if filter.Topic != "" && !packet.ValidFilter(filter.Topic) {
		return 0, fault.Invalid.Errorf("%q is not an MQTT topic filter", filter.Topic)
	}
	span := Filters{{SkipFilter: filter}}.span(0)
	if span.From >= span.To || span.To > part.log.HighWatermark() {
		return 0, fault.Invalid.Errorf("the ranges must hold acknowledged records of %s, which end before offset %d", p, part.log.HighWatermark())
	}
	last, err := part.log.Read(span.To-1, nil, 1)
	if err != nil {
		return 0, fmt.Errorf("reading %s at offset %d: %w", p, span.To-1, err)
	}
	h, err := batch.ParseHeader(last)
	if err != nil {
		return 0, err
	}
	err = part.withFlowsStopped(ctx, func() error {
		position = part.position()
		return part.addFilter(storedFilter{SkipFilter: filter, Epoch: h.LeaderEpoch})
	})
	if err == nil {
		part.logger.Error("records skipped by an operator: they will not be drained", "filter", filter.Topic, "first", span.From, "last", span.To-1, "reason", reason)
	}
	return position, err
}

// addFilter stores a filter. The flows must be stopped. Filters that the drain has passed are kept while there is
// space, because they apply again if the upstream loses records.
func (p *partition) addFilter(filter storedFilter) error {
	all := append(slices.Clip(p.filters), filter)
	if !all.fitCheckpoint() {
		all = all.within(p.position(), math.MaxInt64)
	}
	if !all.fitCheckpoint() {
		return errTooManyFilters
	}
	return p.put(func() (undo func()) {
		was := p.filters
		p.filters = all
		return func() { p.filters = was }
	})
}

// checkFilters reports whether the next record may be sent with the cursor's mask, and sets a.filteredEnd. If another
// mask is needed, it ends the attempt as soon as no batches are in flight.
func (a *attempt) checkFilters() (bool, error) {
	if a.next < a.filteredEnd {
		return true, nil
	}
	filters := a.filters.validFor(a.log)
	current := a.cursor.Mask
	span := filters.span(a.next)
	end := min(span.To, a.next+maskRecords, a.end)
	sendsNext := a.next < current.To && !current.skips(a.next)
	switch {
	case current.IsZero() && a.next < span.From:
		a.filteredEnd = span.From
		return true, nil
	case sendsNext && current.Filters == filters.fingerprint():
		a.filteredEnd = current.To
		return true, nil
	case len(a.inFlight) > 0:
		return false, nil
	case a.highWatermark() < end: // a new leader learns it shortly, and every copy of the log must build the same mask
		a.drop()
		return false, nil
	}
	next, err := a.buildMask(filters, end)
	switch {
	case err != nil:
		return false, err
	case current.IsZero() && !next.skips(a.next):
		a.filteredEnd = next.firstSkipped() // a previous drainer may still be sending up to there with this producer ID
		return true, nil
	case next.firstSkipped() == next.To:
		return false, a.switchMask(mask{})
	}
	return false, a.switchMask(next)
}

// buildMask evaluates the filters for the records from a.next, whose batch is the first in the chunk, up to offset end.
// The mask ends early at records that can't be read. The flow deals with those once they are next.
func (a *attempt) buildMask(filters Filters, end int64) (mask, error) {
	m := mask{From: a.next, To: a.next, Filters: filters.fingerprint()}
	bits := make([]byte, maskRecords/8)
	var reader batch.RawReader
	var y sched.Yielder
	var buf []byte
	run := a.chunk.rest
	for scanned := 0; m.To < end && scanned < maxMaskScanBytes; {
		y.Yield()
		if len(run) == 0 {
			var err error
			if buf, err = a.log.Read(m.To, buf[:0], ChunkBytes); err != nil {
				break
			}
			run = buf
		}
		h, stored, rest, err := batch.Cut(run)
		if err != nil || h.BaseOffset > m.To {
			break
		}
		err = filters.mark(bits, Range{From: m.From, To: end}, &reader, stored)
		if err != nil && m.To == m.From {
			return mask{}, a.deadLetterBatch(err)
		}
		if err != nil {
			break
		}
		m.To = min(end, h.NextOffset())
		run = rest
		scanned += len(stored)
	}
	m.Bits = string(bits[:(m.To-m.From+7)/8])
	return m, nil
}

// mark sets the bit of each matching record of a stored batch. bits covers the given offsets. An error means that the
// batch is damaged.
func (fs Filters) mark(bits []byte, offsets Range, reader *batch.RawReader, stored []byte) error {
	if _, err := batch.Verify(stored); err != nil {
		return err
	}
	if err := reader.Reset(stored, batch.MaxBuilderBytes); err != nil {
		return err
	}
	var r batch.Raw
	for {
		switch err := reader.Next(&r); {
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		case offsets.From <= r.Offset && r.Offset < offsets.To && fs.Match(&r):
			i := r.Offset - offsets.From
			bits[i/8] |= 1 << (i % 8)
		}
	}
}

// switchMask continues the flow with another mask, and therefore another producer ID. It always ends the attempt.
func (a *attempt) switchMask(m mask) error {
	usedUp := !a.cursor.Mask.IsZero() && a.next >= a.cursor.Mask.To // so a late request can't hold any of the next records
	if err := a.checkLateRequests(); err != nil && !usedUp {
		return err
	}
	masked := a.cursor
	masked.Mask = m
	after := masked.skipTo(masked.NextSent(a.next))
	after.Seed = after.derive("mask", m.From, m.To, m.Bits) // a copy of this disk may have other filters
	after.Producer = after.Seed
	passed := Tallies{Skipped: Tally{Records: after.Position - a.next}}
	a.noteOmission(status.OmittedSkipped, a.next, after.Position)
	return cmp.Or(a.omitRecords(after, passed), errOmitted)
}

// maskedAhead returns the number of records beyond the position that the mask skips. They have already been counted.
func (c *Cursor) maskedAhead() int64 { return c.Mask.countFrom(c.Position) }

// rejectedOffsets returns the offsets of the records of f that the upstream has named in e.
func (a *attempt) rejectedOffsets(f *inFlightBatch, e *Error) Range {
	m := a.cursor.Mask
	named := e.Records
	if a.traits.Unbatched {
		return Range{From: named.From, To: a.cursor.NextSent(named.To)}
	}
	shift := m.rank(f.first()) - f.first() // the sink has added their indexes to the batch's base offset
	return Range{From: m.offsetAt(named.From + shift), To: m.offsetAt(named.To + shift)}
}
