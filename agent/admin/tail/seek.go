package tail

import (
	"context"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/logreader"
	"cistern/segstore/replica/sitelog"
)

// disorder is how far the timestamps in a log may be out of order without misleading a binary search. Each
// record has the time of the gateway that received it.
const disorder = time.Minute

// SkipBefore moves Next past records that are older than t. Some older ones may remain.
//
// With a local replica that is in sync, it uses the log's time index, which holds for any order of
// timestamps. Otherwise it relies on their order.
func (r *Range) SkipBefore(t time.Time) {
	offset := int64(0)
	isIndexed := false
	switch log := r.stored().(type) {
	case *segstore.Log:
		offset = log.OffsetForTime(r.Next, t.UnixMilli())
		isIndexed = true
	case *sitelog.Log:
		offset, isIndexed = log.OffsetForTime(r.Next, t.UnixMilli())
	}
	if !isIndexed {
		offset, _ = r.search(func(b *logreader.Batch) bool { return b.ClockUnset() || b.MaxTimestamp >= t.Add(-disorder).UnixMilli() })
	}
	r.Next = min(max(r.Next, offset), r.End)
}

// SkipAfter moves End before records that are newer than t. Some newer ones may remain. It relies on the
// order of the timestamps.
func (r *Range) SkipAfter(t time.Time) {
	if end, err := r.search(func(b *logreader.Batch) bool { return b.BaseTimestamp > t.Add(disorder).UnixMilli() }); err == nil {
		r.End = end
	}
}

// moment is a point in time, with the site's metadata as this gateway knew it then.
type moment struct {
	time  time.Time
	image *metadata.Image
}

// firstAfter returns the offset of the first record that was stored after m, for a log whose end was not known
// then. A newer log or leader epoch proves that a record is later. Only without such proof do timestamps decide,
// because a gateway that has just returned often has a wrong clock. now is [Source.Now].
func (r *Range) firstAfter(m moment, now time.Time) int64 {
	state := m.image.Partition(r.Partition)
	hasJoined := m.image.Index == 0 && r.isSiteLog() // the site's logs may be old
	if state == nil && !hasJoined {
		return r.Next
	}
	then := now.Add(-time.Since(m.time)).UnixMilli() // the clock may have been set since
	offset, _ := r.search(func(b *logreader.Batch) bool {
		isLaterEpoch := state != nil && b.LeaderEpoch > state.LeaderEpoch
		return isLaterEpoch || b.MaxTimestamp >= then
	})
	return offset
}

// search returns the offset of the first batch in the range for which isLate is true, or End, by binary
// search. After an error, the offset is too low.
func (r *Range) search(isLate func(*logreader.Batch) bool) (int64, error) {
	return logreader.Search{Log: paced(r.Log), IsLate: isLate}.First(context.Background(), r.Next, r.End)
}
