package drain

import (
	"math"
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Session is a period in which one gateway leads a partition's log. Each tenure has its own flow and producer
// id. Otherwise new records could get sequence numbers that are in use already, after a card was copied or
// restored from an older image, or after a site has lost records:
//
//	offsets   0          a              b
//	          ├──────────┼──────────────┼────────▶
//	          │ id 1     │ id 2         │ id 3
//	          └ drained ─┴ a range ─────┴ the live flow of this tenure
//
// If two gateways have the same range, both send it with the same producer id and sequence numbers, and the
// centre stores it once.
type Session struct {
	// Epoch is the log's leader epoch, or EpochForeign. Records of later epochs belong to later
	// tenures.
	Epoch int32
	// Alone: the log has no other replicas. Then each start of the process begins a new tenure, whatever the
	// epoch is, since the card may be a copy or an older image.
	Alone bool
	// Seed is a number that all replicas of the log share; 0: there are no other replicas. The producer id of
	// each leader epoch is derived from it. So a gateway that has left its site sends the records on its card
	// with the same producer ids as the site.
	Seed int64
	// Dir is the ID of the data folder, used if Seed is 0. Copies of a card have the same ID.
	Dir string
	// Private: this process has made up the cursor's seed, and the cursor does not outlive it. So nobody else can have sent records
	// with its producer ids, and lookups don't search for them.
	Private bool
	// Acked is the offset below which the records of an orphaned log are known to have been acknowledged by its previous site.
	Acked int64
}

const (
	// EpochForeign is the epoch of a log that was set aside. No tenure follows its last one.
	EpochForeign = math.MaxInt32
	// EpochStored begins no tenure. It is for a drainer that only reads or changes the stored record, and does
	// not run.
	EpochStored = -1
)

// begin starts a new live flow for the tenure, and reports whether it did. Within a tenure the flow stays the
// same, even if the drain moves to another gateway.
func (r *checkpoint) begin(t Session, log Log) bool {
	isPartialCopy := t.Epoch == EpochForeign && r.Live.From > log.EndOffset() // of an orphaned log whose original is lost
	sameSession := r.Live.LogEpoch == t.Epoch && !t.Alone && !isPartialCopy
	if t.Epoch == EpochStored || sameSession {
		return false
	}
	r.undoSession(log)
	hasOrphanDoubts := r.Doubted != nil && r.Doubted.Doubt != DoubtUnknown
	if t.Epoch == EpochForeign && !hasOrphanDoubts && !isPartialCopy {
		r.Doubted = r.Doubted.with(r.doubtsOf(log, t.Acked))
	}
	r.Seeds.learn(t.Epoch, t.Seed)
	previous := *r
	r.Fork = nil
	at := max(r.endOf(log), log.StartOffset())
	needsProducer := r.Seeds.Seed == 0 && t.Dir != "" && r.lacksProducer()
	if needsProducer && r.assignProducer(t.Dir, log) {
		at = log.HighWatermark()
	}
	if t.Alone {
		r.Proof.To = min(r.Proof.To, at) // new records may get the epoch and offsets of lost ones
	}
	r.removeMissing(at, log.StartOffset())
	if log.EndOffset() == 0 {
		r.Counts = previous.Counts // the log is new: its former records were set aside, not lost
	}
	if old := r.Live; old.From < at {
		old.End, old.Skip = at, min(old.Skip, at) // from at on the log may have other records now
		if old.Position >= at {
			r.remember(old)
		} else if !r.add(old) {
			r.Live.LogEpoch = t.Epoch // no room for another range: keep the flow
			return true
		}
	}
	r.Live = flowRecord{From: at, Cursor: r.Live.next(at)}
	r.Live.LogEpoch = t.Epoch
	if r.Seeds.Seed != 0 {
		r.splitByEpoch(t.Epoch, log)
	}
	r.Seeds = seeds{Seed: r.Seeds.at(t.Epoch)} // the records of earlier epochs have their flows
	if !t.Alone && t.Epoch != EpochForeign {
		r.Fork = r.forkOf(&previous, at, log)
	}
	return true
}

// lacksProducer reports whether the log's records have no producer id yet: no tenure has begun since they were stored.
func (r *checkpoint) lacksProducer() bool { return r.Live.LogEpoch < 0 && !r.Live.IsOpened() }

// assignProducer gives records without a producer id one, and returns false if there are none. The id
// depends on the last batch. So copies of a card get the same id, unless records were added since.
func (r *checkpoint) assignProducer(dir string, log Log) bool {
	p, begin, end := log.Partition(), max(r.Live.Position, log.StartOffset()), log.HighWatermark()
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
	r.Live.Cursor = r.Live.next(begin)
	r.Live.Seed = new(Cursor).derive(dir, metadata.Origin(p.Stream), p.Partition, begin, end, h.CRC)
	r.Live.Producer = r.Live.Seed
	return true
}

// splitByEpoch splits the new live flow by leader epochs. The records of earlier epochs become ranges, and the
// live flow keeps the tenure's records.
func (r *checkpoint) splitByEpoch(session int32, log Log) {
	from := r.Live.From
	older := r.Older
	for end, epoch := log.EndOffset(), session; ; {
		found, behind := log.EndOffsetForEpoch(epoch - 1)
		begin := max(behind, from)
		flow := flowRecord{From: begin, End: end, Cursor: r.Live.next(begin)}
		flow.LogEpoch, flow.Seed = epoch, seedOf(r.Seeds.at(epoch), epoch, begin)
		if flow.Producer = flow.Seed; epoch == session {
			flow.End = 0
			r.Live = flow
		} else if flow.From < flow.End && !r.add(flow) {
			r.Older = older // too many ranges: keep one flow for all records
			r.Live = flowRecord{From: from, Cursor: r.Live.next(from)}
			return
		}
		if found < 0 || begin == from {
			return
		}
		end, epoch = begin, found
	}
}

// endOf returns the offset behind the last record that the log has of the live flow's tenure.
func (r *checkpoint) endOf(log Log) int64 {
	switch {
	case r.Live.LogEpoch < 0 && r.Live.IsOpened(): // the epoch of the sent records is not known
		return log.EndOffset()
	case r.Live.LogEpoch < 0:
		return r.Live.Position // nothing was sent
	}
	_, end := log.EndOffsetForEpoch(r.Live.LogEpoch)
	return end
}

// removeMissing removes offsets that the log does not have any more. Records from end on were truncated after an
// election, or lost by flash. If they are at the centre, they count as abandoned. Records below start were
// deleted by retention.
func (r *checkpoint) removeMissing(end, start int64) {
	for _, f := range append(r.Older[:len(r.Older):len(r.Older)], r.Live) {
		if n := f.Position - max(end, f.From); n > 0 && f.IsOpened() {
			r.Counts.Abandoned.add(oneRange(n), 1)
		}
	}
	shorten := func(ranges []flowRecord) []flowRecord {
		var kept []flowRecord
		for _, f := range ranges {
			if f.End = min(f.End, end); f.From < f.End {
				kept = append(kept, f)
			}
		}
		return kept
	}
	older := shorten(r.Older)
	r.Older = nil
	for _, f := range older {
		if f.Skip = min(f.Skip, f.End); f.Position < f.End {
			r.Older = append(r.Older, f)
		} else {
			r.remember(f)
		}
	}
	r.Drained = slices.DeleteFunc(shorten(r.Drained), func(f flowRecord) bool { return f.End < start }) // a fork may continue one that ends there
}

// add adds a range that is not drained yet, and returns false if there is no room. To make room it merges
// the two newest neighbours that were never sent. That changes their producer id, and older disk images are least likely to have them.
func (r *checkpoint) add(f flowRecord) bool {
	all := slices.Clone(r.Older)
	at, _ := slices.BinarySearchFunc(all, f, flowRecord.compare)
	all = slices.Insert(all, at, f)
	for i := len(all) - 1; len(all) > maxRanges && i > 0; i-- {
		if a, b := &all[i-1], &all[i]; !a.IsOpened() && !b.IsOpened() && a.End == b.From {
			b.Seed = b.derive("one of two", a.From)
			b.From, b.Position, b.Base, b.Skip = a.From, a.Position, a.Position, max(a.Skip, b.Skip)
			all = slices.Delete(all, i-1, i)
		}
	}
	if len(all) > maxRanges {
		return false
	}
	r.Older = all
	return true
}

// remember adds a range to the drained ones. If there are too many, it merges two neighbors, and only the newer one keeps its
// producer id. If no two can be merged, it drops the oldest range.
func (r *checkpoint) remember(f flowRecord) {
	if f.From >= f.End {
		return
	}
	f.Position, f.InDoubt, f.Skip, f.AckedAt = f.End, false, 0, 0
	at, _ := slices.BinarySearchFunc(r.Drained, f, flowRecord.compare)
	all := slices.Insert(slices.Clone(r.Drained), at, f)
	for limit := max(1, min(MaxDrained, maxRanges-len(r.Older))); len(all) > limit; {
		i := r.smallestPair(all)
		if i >= 0 {
			all[i+1].From, all[i+1].Merged = all[i].From, true
		}
		all = slices.Delete(all, max(i, 0), max(i, 0)+1)
	}
	r.Drained = all
}

// smallestPair returns the index of the first of two drained neighbors that can be merged, or -1. It chooses those with the fewest
// records, since all of them are sent again if upstream loses any.
func (r *checkpoint) smallestPair(drained []flowRecord) int {
	best, fewest := -1, int64(math.MaxInt64)
	for i := range len(drained) - 1 {
		a, b := &drained[i], &drained[i+1]
		isBetween := func(o flowRecord) bool { return a.From < o.From && o.From < b.From }
		areNeighbors := !a.Target.IsElsewhere(b.Target) && !slices.ContainsFunc(r.Older, isBetween)
		isLater := max(a.UpstreamOffset, a.Horizon) <= max(b.UpstreamOffset, b.Horizon) // so if b is intact, a is too
		if records := b.End - a.From; areNeighbors && isLater && records < fewest {
			best, fewest = i, records
		}
	}
	return best
}
