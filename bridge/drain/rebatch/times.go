package rebatch

import (
	"io"
	"math"
	"time"

	"cistern/segstore/batch"
)

// DelayedAfter is the distance from the present time beyond which a record counts in Stamps.Delayed. It is above the
// drain's longest linger time, so only an outage, a backlog or a wrong clock takes a record that far.
const DelayedAfter = 15 * time.Minute

// Times says which records keep their timestamps. Each other record is retimed: it gets the timestamp Now, and its own in
// the header message.HeaderTime. Times are in ms since 1970. With the zero value, all records keep theirs.
type Times struct {
	Now            int64 // upstream's present time
	Oldest, Newest int64 // the timestamps that are kept, inclusive
	// Inspect decodes every stored batch to find its earliest record. A batch header has only the first and the latest
	// timestamp. So without Inspect, a batch that needs no other change leaves as it is if these two are kept.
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

// Stamps describes the timestamps of a piece.
type Stamps struct {
	Retimed  int32 // number of records that got Times.Now
	Delayed  int32 // number of records whose own timestamp is further than DelayedAfter from Times.Now
	Earliest int64 // the lowest timestamp that was kept, in ms since 1970; math.MaxInt64 if none was
	// IsExact is false if the records were not decoded. The other fields then assume that all have the first one's timestamp.
	IsExact bool
}

func noStamps() Stamps { return Stamps{Earliest: math.MaxInt64, IsExact: true} }

// add counts records with one timestamp.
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

// storedStamps returns the stamps of the stored batch b, which has the header h. It decodes b only for Times.Inspect.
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

// inspect returns the stamps of all records of b. ok is false if b can't be decoded.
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

// stamps returns the stamps of the records in w's builder.
func (w *worker) stamps(t *Times) Stamps {
	stamps := noStamps()
	for _, own := range w.ownTimes[:w.builder.Count()] {
		stamps.add(t, own, 1)
	}
	return stamps
}
