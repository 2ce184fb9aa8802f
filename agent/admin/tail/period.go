package tail

import (
	"context"
	"math"
	"time"

	"cistern/agent/api"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// period selects records by time. Its zero value selects all.
//
// An undated record is selected if it may be from the period, judging by the dated records around it. But while the gateway does
// not know the time, no record of its own is dated, and the query's times come from the same clock as theirs. Timestamps then decide.
type period struct {
	since, until time.Time // as in api.TailQuery
	knowsTime    bool
	undated      map[metadata.PartitionID]offsets // see locate
}

// offsets is the range from first to end-1.
type offsets struct{ first, end int64 }

func (s *Source) periodOf(q *api.TailQuery) period {
	return period{since: q.Since, until: q.Until, knowsTime: s.KnowsTime(), undated: map[metadata.PartitionID]offsets{}}
}

// includes reports whether the period has a record of l. Those that were stored after the tail began are never too old.
func (p *period) includes(l *Range, r *batch.Record, isUndated bool) bool {
	t := time.UnixMilli(r.Timestamp)
	isEarly, isLate := t.Before(p.since), p.endsBefore(t)
	if isUndated && p.knowsTime {
		within := p.locate(l)
		isEarly, isLate = r.Offset < within.first, r.Offset >= within.end
	}
	isNew := r.Offset >= l.storedEnd
	return !isLate && (isNew || !isEarly)
}

// filter omits the dead letters that are not from the period. They have no order that could date one.
func (p *period) filter(emit Emit) Emit {
	return func(r *api.TailRecord) error {
		isOutside := r.Time.Before(p.since) || p.endsBefore(r.Time)
		isUndated := r.TimeUncertain && p.knowsTime
		if isOutside && !isUndated {
			return nil
		}
		return emit(r)
	}
}

func (p *period) endsBefore(t time.Time) bool { return !p.until.IsZero() && t.After(p.until) }

// locate returns the offsets between the last dated record before the period, and the first one after it. If the log can't
// be read, the range is wider.
func (p *period) locate(l *Range) offsets {
	within, ok := p.undated[l.Partition]
	if ok {
		return within
	}
	search := func(isLate func(*logreader.Batch) bool) int64 {
		s := logreader.Search{Log: paced(l.Log), IsLate: isLate, IsUndated: func(b *logreader.Batch) bool { return b.ClockUnset() }}
		offset, _ := s.First(context.Background(), l.Log.StartOffset(), l.storedEnd)
		return offset
	}
	within.end = math.MaxInt64
	if !p.since.IsZero() {
		within.first = search(func(b *logreader.Batch) bool { return b.MaxTimestamp >= p.since.Add(-disorder).UnixMilli() })
	}
	if !p.until.IsZero() {
		search(func(b *logreader.Batch) bool { // its result would be that of the undated batches before this one
			isLate := b.BaseTimestamp > p.until.Add(disorder).UnixMilli()
			if isLate {
				within.end = min(within.end, b.BaseOffset)
			}
			return isLate
		})
	}
	p.undated[l.Partition] = within
	return within
}
