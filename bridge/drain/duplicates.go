package drain

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/status"
)

// The reasons why records may be duplicated or reordered. The values are stored on disk and appear in the
// status.
const (
	// DoubtUnknown means that a lookup could not determine whether the upstream has the records, so they were
	// resent.
	DoubtUnknown status.DoubtReason = "unknown"
	// DoubtOrphaned means that the records are at the end of an orphaned replica. Its previous site may have
	// stored them again at different offsets, or may drain them under a different producer ID.
	DoubtOrphaned status.DoubtReason = "orphaned"
	// DoubtResent means that the upstream lost the records, and already had newer ones by the time they were
	// resent.
	DoubtResent status.DoubtReason = "resent"
	// DoubtRecreated means that batches meant for a deleted topic reached the topic that replaced it. Records
	// resent to the new topic have a different producer ID.
	DoubtRecreated status.DoubtReason = "topic_recreated"
)

// sameKind reports whether two ranges differ only in their offsets.
func sameKind(u, o status.InDoubtRange) bool {
	return u.Stream == o.Stream && u.Partition == o.Partition && u.Doubt == o.Doubt
}

// adjoins reports whether two ranges are of the same kind and either overlap or are adjacent.
func adjoins(u, o status.InDoubtRange) bool {
	return sameKind(u, o) && u.First <= o.Last+1 && o.First <= u.Last+1
}

const (
	// duplicatesKey is a state key, and part of the on-disk format.
	duplicatesKey = "duplicates"
	// maxDuplicateRanges keeps the list below segstore.MaxStateValue even with the longest stream names.
	maxDuplicateRanges = 20
)

// duplicatesMu serializes read-modify-write updates of the list.
var duplicatesMu sync.Mutex

// LoadPossibleDuplicates returns the list of possible duplicates from a gateway's local state. A list that can't be
// decoded is treated as empty.
func LoadPossibleDuplicates(state State) (l status.InDoubtList) {
	if err := msgpack.Unmarshal(state.Get(duplicatesKey), &l); err != nil {
		return status.InDoubtList{}
	}
	return l
}

// AddPossibleDuplicates durably adds a range to the list of possible duplicates in a gateway's local state. It returns
// any error from State.PutSync.
func AddPossibleDuplicates(state State, u status.InDoubtRange) error {
	duplicatesMu.Lock()
	defer duplicatesMu.Unlock()
	l := LoadPossibleDuplicates(state)
	i := slices.IndexFunc(l.Ranges, func(o status.InDoubtRange) bool { return adjoins(u, o) })
	if i < 0 && len(l.Ranges) >= maxDuplicateRanges {
		i = slices.IndexFunc(l.Ranges, func(o status.InDoubtRange) bool { return sameKind(u, o) }) // better to include the records between two ranges than to lose the offsets of one
	}
	if i >= 0 {
		known := l.Ranges[i]
		u.First, u.Last = min(u.First, known.First), max(u.Last, known.Last)
		if u == known {
			return nil
		}
		l.Ranges = slices.Delete(l.Ranges, i, i+1)
	}
	if l.Ranges = append(l.Ranges, u); len(l.Ranges) > maxDuplicateRanges {
		l.Unlisted += l.Ranges[0].Records()
		l.Ranges = l.Ranges[1:]
	}
	b, err := msgpack.Marshal(l)
	if err != nil {
		return fmt.Errorf("encoding the list of possible duplicates: %w", err)
	}
	return state.PutSync(duplicatesKey, b)
}

// duplicateRange is a part of the log that may have reached the upstream under different producer IDs or sequence
// numbers, because another gateway may be sending an orphaned log's records or a fork hides them (see
// fork.hidesSentRecords). The upstream can't deduplicate such records, and failing to find them there proves
// nothing. The range is empty as long as no leader has had any of the hidden records.
type duplicateRange struct {
	From  int64              `msgpack:"from"`
	To    int64              `msgpack:"to"`
	Doubt status.DoubtReason `msgpack:"reason"`
}

// with returns a range that covers both d and later, and has the reason of later. Either may be nil.
func (d *duplicateRange) with(later *duplicateRange) *duplicateRange {
	if d == nil || later == nil {
		return cmp.Or(later, d)
	}
	return &duplicateRange{From: min(d.From, later.From), To: max(d.To, later.To), Doubt: later.Doubt}
}

// orphanDuplicates returns the part of a newly orphaned log that may be duplicated, or nil if there is none. acked is
// [ProducerSession.Acked].
//
// The previous site has the acknowledged records at the same offsets. It sends them under the same producer
// IDs if its cursor already included their session. The IDs of later sessions are derived separately on each
// side, from seeds that may differ.
func (c *checkpoint) orphanDuplicates(log Log, acked int64) *duplicateRange {
	if !c.Seeds.AreShared {
		return nil // a standalone gateway's log; copies of its disk use the same IDs
	}
	from := max(log.StartOffset(), min(acked, c.sessionEnd(log)))
	d := &duplicateRange{From: from, To: log.EndOffset(), Doubt: DoubtOrphaned}
	if d.From >= d.To {
		return nil
	}
	return d
}

// reportDuplicateRange reports the remaining possible duplicates just before the first of them is sent. Records that
// the flow has found upstream are not sent, and therefore not reported.
func (a *attempt) reportDuplicateRange(first, next int64) {
	d := a.duplicates
	if d == nil || a.hasReported {
		return
	}
	if from := max(first, d.From); from < min(next, d.To) {
		a.hasReported = true
		a.reportDuplicates(from, d.To, d.Doubt)
	}
}

func (p *partition) reportDuplicates(first, next int64, reason status.DoubtReason) {
	if reason == DoubtUnknown {
		p.mu.Lock()
		p.unknownEnd = max(p.unknownEnd, next)
		p.mu.Unlock()
	}
	p.d.cfg.OnPossibleDuplicates(status.InDoubtRange{Stream: p.id.Stream, Partition: p.id.Partition, First: first, Last: next - 1, Doubt: reason})
}
