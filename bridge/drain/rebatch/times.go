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
// becomes Now, and the original goes into the header message.HeaderTime. Times are in Unix milliseconds. With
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
func (t *Times) Sent(own int64) int64 {
	if t.keeps(own) {
		return own
	}
	return t.Now
}

func (t *Times) keeps(own int64) bool { return t.Now == 0 || t.Oldest <= own && own <= t.Newest }

func (t *Times) isDelayed(own int64) bool {
	limit := DelayedAfter.Milliseconds()
	return t.Now != 0 && (own < t.Now-limit || own > t.Now+limit)
}

// Stamps summarizes the timestamps in an outgoing batch.
type Stamps struct {
	Retimed  int32 // number of records whose timestamp was replaced with Times.Now
	Delayed  int32 // number of records whose original timestamp is more than DelayedAfter from Times.Now
	Earliest int64 // the lowest timestamp that was kept, in Unix milliseconds, or math.MaxInt64 if there is none
	// IsExact is false if the records were not decoded. The other fields then assume that every record has
	// the timestamp of the first.
	IsExact bool
}

func noStamps() Stamps { return Stamps{Earliest: math.MaxInt64, IsExact: true} }

// add counts records that share one timestamp.
func (s *Stamps) add(t *Times, own int64, records int32) {
	if t.keeps(own) {
		s.Earliest = min(s.Earliest, own)
	} else {
		s.Retimed += records
	}
	if t.isDelayed(own) {
		s.Delayed += records
	}
}

// storedStamps summarizes the timestamps of the stored batch b, whose header is h. It only decodes b if
// Times.Inspect is set.
func (s *Shaper) storedStamps(b []byte, h *batch.Header, t *Times) Stamps {
	if t.Inspect && h.Count > 1 {
		if stamps, ok := s.inspect(b, t); ok {
			return stamps
		}
	}
	stamps := noStamps()
	stamps.add(t, h.BaseTimestamp, h.Count)
	stamps.IsExact = h.Count == 1
	return stamps
}

// inspect summarizes the timestamps of all records in b. ok is false if b can't be decoded.
func (s *Shaper) inspect(b []byte, t *Times) (stamps Stamps, ok bool) {
	w := s.workers.get()
	defer s.workers.put(w)
	if w.reader.Reset(b, sectionBytesMax) != nil {
		return stamps, false
	}
	stamps = noStamps()
	for {
		if err := w.reader.Next(&w.raw); err != nil {
			return stamps, err == io.EOF
		}
		stamps.add(t, w.raw.Timestamp, 1)
	}
}

// stamps summarizes the timestamps of the records in w's builder.
func (w *worker) stamps(t *Times) Stamps {
	stamps := noStamps()
	for _, own := range w.ownTimes[:w.builder.Count()] {
		stamps.add(t, own, 1)
	}
	return stamps
}
