package rebatch

import (
	"io"
	"math"
	"time"

	"cistern/segstore/batch"
)

// DelayedAfter is how far from the current time a record's timestamp must be for it to count as delayed. It
// exceeds the drain's longest linger time, so only an outage, a backlog or a wrong clock can put a record
// that far off.
const DelayedAfter = 15 * time.Minute

// Times determines which records keep their timestamps. Every other record is restamped: its timestamp
// becomes Now, and the original goes into the header record.HeaderTime. Times are in Unix milliseconds. With
// the zero value, all records keep their timestamps.
type Times struct {
	Now            int64 // the upstream's current time
	Oldest, Newest int64 // the inclusive range of timestamps that are kept
	// Inspect decodes every stored batch to find its earliest record. A batch header only contains the first
	// and the latest timestamp, so without Inspect, a batch that needs no other change is sent as is if those
	// two are in range.
	Inspect bool
}

// Sent returns the timestamp with which a record is sent.
func (t *Times) Sent(ts int64) int64 {
	if t.keeps(ts) {
		return ts
	}
	return t.Now
}

func (t *Times) keeps(ts int64) bool { return t.Now == 0 || (t.Oldest <= ts && ts <= t.Newest) }

func (t *Times) isDelayed(ts int64) bool {
	limit := DelayedAfter.Milliseconds()
	return t.Now != 0 && (ts < t.Now-limit || ts > t.Now+limit)
}

// TimeStats summarizes the timestamps in an outgoing batch.
type TimeStats struct {
	Restamped int32 // number of records whose timestamp was replaced with Times.Now
	Delayed   int32 // number of records whose original timestamp is more than DelayedAfter from Times.Now
	Earliest  int64 // the lowest timestamp that was kept, in Unix milliseconds, or math.MaxInt64 if there is none
	// Exact is false if the records were not decoded. The other fields then assume that every record has
	// the timestamp of the first.
	Exact bool
}

func emptyTimeStats() TimeStats { return TimeStats{Earliest: math.MaxInt64, Exact: true} }

// add counts records that share one timestamp.
func (s *TimeStats) add(t *Times, ts int64, records int32) {
	if t.keeps(ts) {
		s.Earliest = min(s.Earliest, ts)
	} else {
		s.Restamped += records
	}
	if t.isDelayed(ts) {
		s.Delayed += records
	}
}

// storedTimeStats summarizes the timestamps of the stored batch b, whose header is h. It only decodes b if
// Times.Inspect is set.
func (s *Shaper) storedTimeStats(b []byte, h *batch.Header, t *Times) TimeStats {
	if t.Inspect && h.Count > 1 {
		if stats, ok := s.inspect(b, t); ok {
			return stats
		}
	}
	stats := emptyTimeStats()
	stats.add(t, h.BaseTimestamp, h.Count)
	stats.Exact = h.Count == 1
	return stats
}

// inspect summarizes the timestamps of all records in b. ok is false if b can't be decoded.
func (s *Shaper) inspect(b []byte, t *Times) (stats TimeStats, ok bool) {
	w := s.workers.get()
	defer s.workers.put(w)
	if w.reader.Reset(b, maxSectionBytes) != nil {
		return stats, false
	}
	stats = emptyTimeStats()
	for {
		if err := w.reader.Next(&w.raw); err != nil {
			return stats, err == io.EOF
		}
		stats.add(t, w.raw.Timestamp, 1)
	}
}

// timeStats summarizes the timestamps of the records in w's builder.
func (w *worker) timeStats(t *Times) TimeStats {
	stats := emptyTimeStats()
	for _, ts := range w.originalTimes[:w.builder.Count()] {
		stats.add(t, ts, 1)
	}
	return stats
}
