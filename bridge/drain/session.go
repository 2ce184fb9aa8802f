package drain

import (
	"math"
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// ProducerSession is a period during which one gateway leads a partition's log. Each session has its own flow and
// producer ID. Otherwise, new records could be given sequence numbers that are already in use after a disk
// has been cloned or restored from an older image, or after a site has lost records:
//
//	offsets   0          a              b
//	          ├──────────┼──────────────┼────────▶
//	          │ ID 1     │ ID 2         │ ID 3
//	          └ drained ─┴ a range ─────┴ the live flow of this session
//
// If two gateways have the same range, both send it with the same producer ID and sequence numbers, and the
// upstream stores it once.
type ProducerSession struct {
	// Epoch is the log's leader epoch, or EpochOrphaned. Records from later epochs belong to later sessions.
	Epoch int32
	// Standalone is true if the log has no other replicas. Every process start then opens a new session regardless
	// of the epoch, because the disk may be a clone or an older image.
	Standalone bool
	// Seed is a number shared by all replicas of the log, or 0 if there are no other replicas. The producer
	// ID for each leader epoch is derived from it, so a gateway that has left its site sends the records on
	// its disk under the same producer IDs as the site.
	Seed int64
	// StoreID is the ID of the data directory, which is used if Seed is 0. Copies of a disk have the same ID.
	StoreID string
	// Private is true if this process generated the cursor's seed and the cursor will not outlive the
	// process. No one else can have sent records under its producer IDs, so lookups don't search for any.
	Private bool
	// Acked is the offset below which the records of an orphaned log are known to have been acknowledged by
	// its previous site.
	Acked int64
}

const (
	// EpochOrphaned is the epoch of an orphaned log. Its session is the log's last.
	EpochOrphaned = math.MaxInt32
	// EpochStored does not start a session. It is for a drainer that is never run, and only reads or modifies
	// the checkpoint.
	EpochStored = -1
)

// begin starts a new live flow for the session t, and reports whether it did. The flow stays the same
// throughout a session, even if the drain moves to another gateway.
func (c *checkpoint) begin(t ProducerSession, log Log) bool {
	partialCopy := t.Epoch == EpochOrphaned && c.Live.From > log.EndOffset() // of an orphaned log whose original is lost
	sameSession := c.Live.LogEpoch == t.Epoch && !t.Standalone && !partialCopy
	if t.Epoch == EpochStored || sameSession {
		return false
	}
	c.undoSession(log)
	hasOrphanDuplicates := c.Duplicates != nil && c.Duplicates.Doubt != DoubtUnknown
	if t.Epoch == EpochOrphaned && !hasOrphanDuplicates && !partialCopy {
		c.Duplicates = c.Duplicates.with(c.orphanDuplicates(log, t.Acked))
	}
	c.beginSeeds(t, log)
	previous := *c
	c.Fork = nil
	at := max(c.sessionEnd(log), log.StartOffset())
	needsProducer := !c.Seeds.AreShared && t.StoreID != "" && c.lacksProducer()
	if needsProducer && c.assignProducer(t.StoreID, log) {
		at = log.HighWatermark()
	}
	if t.Standalone {
		c.LastAcked.To = min(c.LastAcked.To, at) // new records may reuse the epoch and offsets of lost ones
		c.Filters = c.Filters.within(0, at)
	}
	c.Filters = c.Filters.within(log.StartOffset(), math.MaxInt64)
	c.Ledger.truncate(at)
	c.UnknownEnd = min(c.UnknownEnd, at)
	c.removeMissing(at, log.StartOffset())
	if log.EndOffset() == 0 {
		c.Counts = previous.Counts // the log is new: its previous records were orphaned, not lost
	}
	if old := c.Live; old.From < at {
		old.End = at
		old.Skip = min(old.Skip, at) // the log may now have different records from this offset onward
		if old.Position >= at {
			c.addDrained(old)
		} else if !c.addRange(old) {
			c.Live.LogEpoch = t.Epoch // too many ranges, so keep the existing flow
			return true
		}
	}
	c.Live = flowState{From: at, Cursor: c.Live.next(at)}
	c.Live.LogEpoch = t.Epoch
	if c.Seeds.AreShared {
		c.splitByEpoch(t.Epoch, log)
	}
	if !t.Standalone && t.Epoch != EpochOrphaned {
		c.Fork = c.newFork(&previous, at, log)
	}
	return true
}

// lacksProducer reports whether the log's records have no producer ID yet, because no session has started
// since they were stored.
func (c *checkpoint) lacksProducer() bool { return c.Live.LogEpoch < 0 && !c.Live.IsOpened() }

// assignProducer assigns a producer ID to records that have none, and returns false if there are no such
// records. The ID depends on the last batch, so copies of a disk get the same ID unless records have been
// added since the copy was made.
func (c *checkpoint) assignProducer(storeID string, log Log) bool {
	p := log.Partition()
	begin := max(c.Live.Position, log.StartOffset())
	end := log.HighWatermark()
	if begin >= end {
		return false
	}
	last, err := log.Read(end-1, nil, 1)
	if err != nil {
		return false
	}
	h, err := batch.ParseHeader(last)
	if err != nil {
		return false
	}
	c.Live.Cursor = c.Live.next(begin)
	c.Live.Seed = new(Cursor).derive(storeID, metadata.Origin(p.Stream), p.Partition, begin, end, h.CRC)
	c.Live.Producer = c.Live.Seed
	return true
}

// splitByEpoch splits the new live flow at leader epoch boundaries. Records from earlier epochs become
// ranges, and the live flow keeps those of the current session.
func (c *checkpoint) splitByEpoch(session int32, log Log) {
	from := c.Live.From
	older := c.Older
	for end, epoch := log.EndOffset(), session; ; {
		found, foundEnd := log.EndOffsetForEpoch(epoch - 1)
		begin := max(foundEnd, from)
		flow := flowState{From: begin, End: end, Cursor: c.Live.next(begin)}
		flow.LogEpoch = epoch
		flow.Seed = deriveSeed(c.Seeds.at(epoch), epoch, begin)
		flow.Producer = flow.Seed
		if epoch == session {
			flow.End = 0
			c.Live = flow
		} else if flow.From < flow.End && !c.addRange(flow) {
			c.Older = older // too many ranges, so use one flow for all records
			c.Live = flowState{From: from, Cursor: c.Live.next(from)}
			return
		}
		if found < 0 || begin == from {
			return
		}
		end = begin
		epoch = found
	}
}

// sessionEnd returns the offset after the last record in log that belongs to the live flow's session.
func (c *checkpoint) sessionEnd(log Log) int64 {
	switch {
	case c.Live.LogEpoch < 0 && c.Live.IsOpened(): // the epoch of the sent records is unknown
		return log.EndOffset()
	case c.Live.LogEpoch < 0:
		return c.Live.Position // nothing was sent
	}
	_, end := log.EndOffsetForEpoch(c.Live.LogEpoch)
	return end
}

// removeMissing removes the offsets that are no longer in the log. Records at or above end were truncated
// after an election or lost on disk, and count as abandoned if the upstream has them. Records below start
// were deleted by retention.
func (c *checkpoint) removeMissing(end, start int64) {
	for _, f := range append(c.Older[:len(c.Older):len(c.Older)], c.Live) {
		if n := f.Position - max(end, f.From); n > 0 && f.IsOpened() {
			c.Counts.Abandoned.add(oneRange(n), 1)
		}
	}
	shorten := func(ranges []flowState) []flowState {
		var kept []flowState
		for _, f := range ranges {
			if f.End = min(f.End, end); f.From < f.End {
				kept = append(kept, f)
			}
		}
		return kept
	}
	older := shorten(c.Older)
	c.Older = nil
	for _, f := range older {
		f.Skip = min(f.Skip, f.End)
		if f.Position < f.End {
			c.Older = append(c.Older, f)
		} else {
			c.addDrained(f)
		}
	}
	c.Drained = slices.DeleteFunc(shorten(c.Drained), func(f flowState) bool { return f.End < start }) // a fork may continue one that ends there
}

// addRange adds an undrained range, and returns false if there are too many. To make space, it merges the two
// newest adjacent ranges that have never been sent. Merging changes their producer ID, and the newest ranges
// are the least likely to exist on older disk images.
func (c *checkpoint) addRange(f flowState) bool {
	isUntouched := func(f *flowState) bool { return !f.IsOpened() && f.Mask.IsZero() }
	all := slices.Clone(c.Older)
	at, _ := slices.BinarySearchFunc(all, f, flowState.compare)
	all = slices.Insert(all, at, f)
	for i := len(all) - 1; len(all) > maxRanges && i > 0; i-- {
		if a, b := &all[i-1], &all[i]; isUntouched(a) && isUntouched(b) && a.End == b.From {
			b.Seed = b.derive("one of two", a.From)
			b.From = a.From
			b.Position = a.Position
			b.Base = a.Position
			b.Skip = max(a.Skip, b.Skip)
			all = slices.Delete(all, i-1, i)
		}
	}
	if len(all) > maxRanges {
		return false
	}
	c.Older = all
	return true
}

// addDrained adds a range to the drained list. If the list gets too long, it merges two neighbors, of which
// only the newer keeps its producer ID. If no range can vouch for its neighbor, the list may grow to MaxDrained. Beyond
// that the oldest is merged anyway, which still reveals a loss of both. It is dropped only if it has no neighbor.
func (c *checkpoint) addDrained(f flowState) {
	if f.From >= f.End {
		return
	}
	f.Position = f.End
	f.InDoubt = false
	f.Skip = 0
	f.AckedAt = 0
	c.Ledger.omitMasked(f, f.End)
	f.Mask = f.Mask.summary(f.Base, f.End)
	at, _ := slices.BinarySearchFunc(c.Drained, f, flowState.compare)
	all := slices.Insert(slices.Clone(c.Drained), at, f)
	for limit := max(1, min(MaxDrained, maxRanges-len(c.Older))); len(all) > limit; {
		i := c.smallestPair(all)
		if i < 0 && len(all) <= MaxDrained {
			break
		}
		i = max(i, 0)
		if c.areNeighbors(&all[i], &all[i+1]) {
			all[i+1].From = all[i].From
			all[i+1].Merged = true
		}
		all = slices.Delete(all, i, i+1)
	}
	c.Drained = all
}

// smallestPair returns the index of the first of two neighboring drained ranges that can be merged, or -1. It
// picks the pair with the fewest records, because all of them are resent if the upstream loses any.
func (c *checkpoint) smallestPair(drained []flowState) int {
	best := -1
	fewest := int64(math.MaxInt64)
	for i := range len(drained) - 1 {
		a, b := &drained[i], &drained[i+1]
		end := b.UpstreamOffset
		if b.Horizon != unknownOffset {
			end = max(end, b.Horizon)
		}
		storedLater := max(a.UpstreamOffset, a.Horizon) <= end        // so if b is intact, a is too
		revealsLoss := storedLater && (b.hasAcked() || !a.hasAcked()) // all records of b may have been skipped
		if records := b.End - a.From; c.areNeighbors(a, b) && revealsLoss && records < fewest {
			best = i
			fewest = records
		}
	}
	return best
}

// areNeighbors reports whether two successive drained ranges went to the same topic, and have no undrained range between them.
func (c *checkpoint) areNeighbors(a, b *flowState) bool {
	isBetween := func(o flowState) bool { return a.From < o.From && o.From < b.From }
	return !a.Target.IsDifferentTopic(b.Target) && !slices.ContainsFunc(c.Older, isBetween)
}
