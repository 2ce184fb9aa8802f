package replay

import (
	"time"

	"cistern/bridge/drain/rebatch"
	"cistern/segstore/batch"
)

// Stored describes the time range that one or more logs can replay. A time is zero if there is no such
// record, or if the record can't be read or has no valid timestamp.
type Stored struct {
	HasRecords bool `json:"has_records"`

	Oldest time.Time `json:"oldest,omitzero"` // timestamp of the first record
	Newest time.Time `json:"newest,omitzero"` // timestamp of the last batch
	// CompleteFrom is the time since which no record has been deleted. It is zero if none ever was.
	CompleteFrom time.Time `json:"complete_from,omitzero"`
}

// Describe returns the time range that a log holds. It reads two batches. bootAt is as in rebatch.Config.
func Describe(log Log, bootAt func(boot string) (int64, bool)) (s Stored) {
	shaper, start := rebatch.New(rebatch.Config{BootAt: bootAt}), log.StartOffset()
	s.HasRecords = log.HighWatermark() > start
	if h, ok := headerAt(log, start, shaper); ok {
		s.Oldest = time.UnixMilli(h.BaseTimestamp)
	}
	if h, ok := headerAt(log, log.HighWatermark()-1, shaper); ok {
		s.Newest = time.UnixMilli(h.MaxTimestamp)
	}
	if start == 0 {
		return s
	}
	// Using only the first record would be too conservative for a quiet partition, where it may be days newer
	// than the last deleted one.
	deleted, ok := log.DeletedBefore()
	if !ok {
		deleted = time.Now()
	}
	s.CompleteFrom = earlier(s.Oldest, deleted.Truncate(time.Millisecond))
	return s
}

func headerAt(log Log, offset int64, shaper *rebatch.Shaper) (h batch.Header, ok bool) {
	b, err := log.Read(max(0, offset), nil, 1)
	if err != nil {
		return h, false
	}
	shaper.Correct(b)
	h, err = batch.ParseHeader(b)
	return h, err == nil && !h.ClockUnset()
}

// Add extends s with the range of another log.
func (s *Stored) Add(o Stored) {
	s.HasRecords = s.HasRecords || o.HasRecords
	s.Oldest, s.Newest, s.CompleteFrom = earlier(s.Oldest, o.Oldest), later(s.Newest, o.Newest), later(s.CompleteFrom, o.CompleteFrom)
}

// earlier returns the earlier of two times, ignoring a zero one.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
