package replay

import (
	"time"

	"cistern/bridge/drain/rebatch"
	"cistern/bridge/status"
	"cistern/segstore/batch"
)

// Describe returns the time range that a log holds. It reads two batches. bootAt is as in rebatch.Config.
func Describe(log Log, bootAt func(boot string) (int64, bool)) (s status.ReplayableRange) {
	shaper := rebatch.New(rebatch.Config{BootAt: bootAt})
	start := log.StartOffset()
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
	s.CompleteFrom = status.Earlier(s.Oldest, deleted.Truncate(time.Millisecond))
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
