package drain

import (
	"cmp"
	"slices"

	"cistern/bridge/status"
)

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
	k := &fork{At: c.Live.From, Abandoned: c.Counts.Abandoned, UnknownEnd: previous.UnknownEnd}
	if _, earlier := log.EndOffsetForEpoch(c.Live.LogEpoch - 1); earlier > k.At {
		return nil
	}
	k.Omissions = slices.DeleteFunc(slices.Clone(previous.Ledger.Omissions), func(o status.Omission) bool { return o.To <= k.At })
	switch {
	case previous.isUnused() && previous.Fork.At == k.At:
		return previous.Fork
	case end == k.At && (previous.Live.From >= end || max(previous.Live.Position, previous.Live.Mask.To) > end):
		k.Flows = slices.DeleteFunc(previous.ranges(), func(f flowState) bool { return f.End <= end })
		k.Flows = append(k.Flows, previous.Live)
		k.Abandoned = previous.Counts.Abandoned
	}
	return k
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
	k := c.Fork
	if k == nil {
		return
	}
	_, earlier := log.EndOffsetForEpoch(c.Live.LogEpoch - 1)
	shorter := max(c.sessionEnd(log), log.StartOffset()) < k.At
	if earlier <= k.At && !(shorter && c.isUnused()) {
		return
	}
	u := *c
	u.Fork = nil
	u.Counts.Abandoned = k.Abandoned
	u.removeMissing(k.At, 0) // the session's own records
	u.UnknownEnd = max(min(u.UnknownEnd, k.At), k.UnknownEnd)
	u.Ledger.truncate(k.At)
	for _, o := range k.Omissions {
		u.Ledger.add(o)
	}
	end := earlier
	if len(k.Flows) > 0 {
		rest := k.Flows[0] // log may contain only part of it
		end = max(cmp.Or(rest.End, earlier), rest.Position)
	}
	if k.hidesSentRecords(u.ranges()) {
		u.Duplicates = u.Duplicates.with(&duplicateRange{From: k.At, To: max(end, k.At), Doubt: DoubtUnknown})
	}
	flows := k.join(u.ranges(), c.Live.Target)
	u.Live = flows[len(flows)-1]
	if d := u.Duplicates; d != nil && d.To >= k.At && d.To > u.Live.From {
		// The range was set by a leader that had only part of this flow, too.
		u.Duplicates = d.with(&duplicateRange{From: d.From, To: earlier, Doubt: d.Doubt})
	}
	u.Older = nil
	u.Drained = nil
	if shorter && u.Live.LogEpoch < 0 {
		return // the flow below the fork was skipped, and without its epoch new records would count as skipped too
	}
	for _, f := range flows[:len(flows)-1] {
		if f.Position >= f.End {
			u.addDrained(f)
		} else if !u.addRange(f) {
			return // too many ranges, so the records stay with this session
		}
	}
	*c = u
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
	replaced := front.Producer != rest.Producer && front.Target.isSame(rest.Target) && !onlyOpened
	untraceable := replaced || f.IsUnknown
	return cut && sentBeyondFork && untraceable
}

// withUnknown returns the fork updated for unknown records below end.
func (f *fork) withUnknown(end int64) *fork {
	if f == nil || end != f.At {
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
	if len(above) == 0 {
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
		if front.Position < f.At || rest.Position <= f.At || rest.Producer != front.Producer {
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
		return f
	}
	with := *f
	with.Flows = slices.Clone(f.Flows)
	if len(with.Flows) == 0 {
		with.Flows = []flowState{{From: r.From}}
	}
	with.Flows[0].Cursor = r.Cursor
	return &with
}
