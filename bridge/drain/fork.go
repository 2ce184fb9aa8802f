package drain

import (
	"cmp"
	"slices"

	"cistern/bridge/status"
)

// This file handles a leader with a short log: one that lacks records which an earlier leader had, and may have sent.
//
//  1. Its producer session cuts all flows at the end of its log, since new records will reuse the offsets beyond it.
//     The fork keeps what was cut off (newFork).
//  2. While it leads, it adds what it learns about the records beyond the cut: that the upstream has some
//     (withCursor), or that it can't tell (withUnknown).
//  3. If a later leader has the original records, it undoes the session before it starts its own (undoSession). The
//     part of a flow below the cut, its front, is joined with the rest (join). If the short leader has made it
//     impossible to look up the rest, that is reported as possible duplicates (hidesSentRecords).
//
// A leader can't always tell that its log is short, so the sessions of a site get a fork as a matter of course.
// Checkpoints share forks, so a fork is copied rather than modified. See also decision 19 in DESIGN.md.

// fork marks the offset at which the live flow's producer session started. A later leader may have records
// from earlier sessions beyond that offset, if the session's leader had lost the end of its log or its disk
// had been restored from an older image. Those records must keep the producer IDs of their own sessions,
// because the upstream may already have them. The fork therefore holds the state that checkpoint.begin needs
// to undo the session.
//
//	offsets           0                At
//	session's leader  ├── ID 1 ────────┤ ID 2: no records
//	next leader       ├── ID 1 ────────┴───────┤ ID 3
type fork struct {
	At int64 `msgpack:"at"`
	// Flows holds the flows that extended beyond At, oldest first. The last one was the live flow. Flows is
	// empty if undoing the session only requires continuing the flow that ends at At.
	Flows     []flowState `msgpack:"flows,omitempty"`
	Abandoned Tally       `msgpack:"aban,omitempty"` // the abandoned count, excluding Flows
	// Omissions holds those of the ledger that extended beyond At.
	Omissions []status.Omission `msgpack:"omitted,omitempty"`
	// IsUnknown is set if the records just below At were unknown when they were resent, or got a new producer ID.
	IsUnknown bool `msgpack:"unknown,omitempty"`
	// UnknownEnd is that of the checkpoint before the session.
	UnknownEnd int64 `msgpack:"unknown_end,omitempty"`
}

// newFork returns the fork for a producer session that has just started. previous is the checkpoint before the
// session, and end is the offset after the last record of the previous live flow's session. It returns nil if
// the new live flow also covers records from other sessions.
func (c *checkpoint) newFork(previous *checkpoint, end int64, log Log) *fork {
	f := &fork{At: c.Live.From, Abandoned: c.Counts.Abandoned, UnknownEnd: previous.UnknownEnd}
	if _, earlierEnd := log.EndOffsetForEpoch(c.Live.LogEpoch - 1); earlierEnd > f.At {
		return nil
	}
	if end == f.At { // otherwise other records have replaced the omitted ones
		f.Omissions = slices.DeleteFunc(slices.Clone(previous.Ledger.Omissions), func(o status.Omission) bool { return o.To <= f.At })
	}
	reachedBeyond := previous.Live.From >= end || max(previous.Live.reached(), previous.Live.Mask.To) > end
	switch {
	case previous.isUnused() && previous.Fork.At == f.At:
		// Another leader with the same short log came in between and did nothing. Only its fork has what was cut off.
		return previous.Fork
	case end == f.At && reachedBeyond:
		// Continuing the flow that ends at the fork would not bring back these flows' producer IDs, positions and masks.
		f.Flows = slices.DeleteFunc(previous.ranges(), func(r flowState) bool { return r.End <= end })
		f.Flows = append(f.Flows, previous.Live)
		f.Abandoned = previous.Counts.Abandoned
	}
	return f
}

// isUnused reports whether the live flow's session has a fork and has not yet sent or discarded any record.
func (c *checkpoint) isUnused() bool {
	beginsAtFork := c.Fork != nil && c.Live.From == c.Fork.At
	return beginsAtFork && c.Live.reached() == c.Fork.At && !c.Live.InDoubt
}

// ranges returns the drained and undrained ranges, oldest first.
func (c *checkpoint) ranges() []flowState {
	all := slices.Concat(c.Drained, c.Older)
	slices.SortFunc(all, flowState.compare)
	return all
}

// undoSession makes the flow before the fork the live flow again if log has records from earlier sessions
// beyond the fork. It does the same if log ends before the fork of an unused session, because a checkpoint
// can hold only one fork.
func (c *checkpoint) undoSession(log Log) {
	f := c.Fork
	if f == nil {
		return
	}
	_, earlierEnd := log.EndOffsetForEpoch(c.Live.LogEpoch - 1) // where the records of earlier sessions end
	shorter := max(c.sessionEnd(log), log.StartOffset()) < f.At
	if earlierEnd <= f.At && !(shorter && c.isUnused()) {
		return
	}
	undone := *c // c must stay as it is if the session turns out not to be undoable
	undone.Fork = nil
	undone.Counts.Abandoned = f.Abandoned // the records that the session counted as abandoned are back
	undone.removeMissing(f.At, 0)         // the session's own records
	// What the session noted about offsets beyond the fork concerns its own records. The originals get their notes back.
	undone.UnknownEnd = max(min(undone.UnknownEnd, f.At), f.UnknownEnd)
	undone.Ledger.truncate(f.At)
	for _, o := range f.Omissions {
		undone.Ledger.add(o)
	}
	end := earlierEnd
	if len(f.Flows) > 0 {
		rest := f.Flows[0] // log may contain only part of it
		end = max(cmp.Or(rest.End, earlierEnd), rest.Position)
	}
	if f.hidesSentRecords(undone.ranges()) {
		// The range is kept even if it is empty: this log may be short too, and a later leader then extends it (see below).
		undone.Duplicates = undone.Duplicates.with(&duplicateRange{From: f.At, To: max(end, f.At), Doubt: DoubtUnknown})
	}
	flows := f.join(undone.ranges(), c.Live.Target)
	undone.Live = flows[len(flows)-1]
	if d := undone.Duplicates; d != nil && d.To >= f.At && d.To > undone.Live.From {
		// The range was set by a leader that had only part of this flow, too.
		undone.Duplicates = d.with(&duplicateRange{From: d.From, To: earlierEnd, Doubt: d.Doubt})
	}
	undone.Older = nil
	undone.Drained = nil
	if shorter && undone.Live.LogEpoch < 0 {
		return // the flow below the fork was skipped, and without its epoch new records would count as skipped too
	}
	for _, r := range flows[:len(flows)-1] {
		if r.Position >= r.End {
			undone.addDrained(r)
		} else if !undone.addRange(r) {
			return // too many ranges, so the records stay with this session
		}
	}
	*c = undone
}

// hidesSentRecords reports whether the flow that was cut at the fork has since switched to a new producer ID
// for the part before the fork, or has resent that part as unknown. Once the parts are joined, no lookup can find
// what it had sent beyond the fork.
func (f *fork) hidesSentRecords(below []flowState) bool {
	if len(f.Flows) == 0 {
		return f.IsUnknown // the stored cursor had not passed the fork, but batches in doubt may have
	}
	if len(below) == 0 {
		return false
	}
	front := below[len(below)-1]
	rest := f.Flows[0]
	cut := rest.From < f.At && front.End == f.At
	endsBeforeFork := !rest.Mask.IsZero() && rest.Mask.To <= f.At // a producer ID is never used beyond its mask
	sentBeyondFork := rest.Position > f.At || (rest.InDoubt && !endsBeforeFork)
	onlyOpened := !rest.IsOpened() && front.Seed == rest.Seed // opening a flow derives its producer ID
	// In another topic, what was sent to the previous one is no duplicate.
	replaced := front.Producer != rest.Producer && front.Target.isSame(rest.Target) && !onlyOpened
	untraceable := replaced || f.IsUnknown
	return cut && sentBeyondFork && untraceable
}

// withUnknown returns the fork updated for unknown records below end.
func (f *fork) withUnknown(end int64) *fork {
	if f == nil || end != f.At { // only doubt that reaches the cut can continue beyond it
		return f
	}
	with := *f
	with.IsUnknown = true
	return &with
}

// join returns the ranges below the fork followed by the flows beyond it, the last of which is unbounded. A
// flow that was cut at the fork is reassembled, and keeps the progress of both parts.
func (f *fork) join(below []flowState, to Target) []flowState {
	above := slices.Clone(f.Flows)
	n := len(below) - 1
	cut := len(above) == 0 || above[0].From < f.At
	if len(above) == 0 { // a placeholder, which takes the front's cursor below if there is a front
		above = []flowState{{From: f.At, Cursor: NewCursor(f.At)}}
		above[0].Target = to
	}
	rest := &above[0]
	switch {
	case cut && n >= 0 && below[n].End == f.At:
		front := below[n]
		if front.Producer == rest.Producer && front.Seed == rest.Seed {
			front.Mask = rest.Mask // a drained range has only a summary
		}
		// The rest's cursor is valid only if it is ahead, and the front is complete under the same producer ID.
		// Otherwise the flow continues from the front's, and a lookup must find out what was sent beyond it.
		if front.Position < f.At || rest.Position <= f.At || rest.Producer != front.Producer {
			front.Skip = max(front.Skip, rest.Skip)
			rest.Cursor = front.Cursor
			rest.InDoubt = true
		}
		rest.From = front.From
		below = below[:n]
	case rest.Position < f.At:
		rest.Skip = max(rest.Skip, f.At) // an operator has skipped the range below the fork
	}
	return append(below, above...)
}

// withCursor returns the fork updated with the cursor of a range for which the upstream has records beyond
// the range's end.
func (f *fork) withCursor(r flowState) *fork {
	if f == nil || r.End != f.At {
		return f
	}
	if hasFlowAfterFork := len(f.Flows) > 0 && f.Flows[0].From >= f.At; hasFlowAfterFork {
		return f // r was not cut, and its cursor must not replace that of the next flow
	}
	with := *f
	with.Flows = slices.Clone(f.Flows)
	if len(with.Flows) == 0 {
		with.Flows = []flowState{{From: r.From}}
	}
	with.Flows[0].Cursor = r.Cursor
	return &with
}
