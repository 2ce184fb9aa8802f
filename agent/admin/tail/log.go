package tail

import (
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/segstore"
	"cistern/segstore/logreader"
)

// Clock dates records as the drain does. It is implemented by clock.Timekeeper, where the methods are documented.
type Clock interface {
	Correct(batches []byte)
	Now() (now time.Time, isKnown bool)
}

// Now returns the time from which the ages of records count. It may be far from that of the wall clock.
func (s *Source) Now() time.Time {
	now, _ := s.now()
	return now
}

// KnowsTime reports whether the gateway has learned the time. Until then, it can't correct its own records.
func (s *Source) KnowsTime() bool {
	_, isKnown := s.now()
	return isKnown
}

func (s *Source) now() (now time.Time, isKnown bool) {
	if s.Clock == nil {
		return time.Now(), false
	}
	return s.Clock.Now()
}

// correctedLog is the Log of a Source's ranges, so that no reader sees a timestamp that could be corrected. A batch that
// still has [batch.Header.ClockUnset] is undated.
type correctedLog struct {
	fanout.Log
	clock Clock
}

func (s *Source) corrected(log fanout.Log) fanout.Log {
	if s.Clock == nil {
		return log
	}
	return correctedLog{log, s.Clock}
}

func (l correctedLog) Read(offset int64, buf []byte, maxBytes int) ([]byte, error) {
	batches, err := paced(l.Log).Read(offset, buf, maxBytes)
	if err == nil {
		l.clock.Correct(batches[len(buf):])
	}
	return batches, err
}

// RetainedTime returns the corrected time of a retained message. That takes its record, which retention may have deleted.
func (s *Source) RetainedTime(m *record.Message) (t time.Time, isUncertain bool) {
	if !m.ClockUnset || !s.KnowsTime() {
		return m.Time, m.ClockUnset
	}
	log, err := s.Log(m.Partition)
	if err != nil {
		return m.Time, true
	}
	isUndated := false
	reader := logreader.Reader{Log: s.corrected(log), Next: m.Offset, MaxBytes: 1}
	reader.Select = func(b *logreader.Batch) bool {
		isUndated = b.ClockUnset()
		return true
	}
	for r, gap := range reader.Step() {
		isSame := gap == nil && r.Offset == m.Offset && record.TopicOf(r) == m.Topic // the message may be from an orphaned log
		if isSame && r.ClockMark() != nil {
			return time.UnixMilli(r.Timestamp), isUndated
		}
	}
	return m.Time, true
}

// stored returns the store's or the site's log that the range reads.
func (r *Range) stored() fanout.Log {
	if l, ok := r.Log.(correctedLog); ok {
		return l.Log
	}
	return r.Log
}

// paced returns the log such that its reads give commits priority on the disk. A site's logs do so themselves.
func paced(log fanout.Log) logreader.Log {
	if own, ok := log.(*segstore.Log); ok {
		return pacedLog{own}
	}
	return log
}

type pacedLog struct{ *segstore.Log }

func (l pacedLog) Read(offset int64, buf []byte, maxBytes int) ([]byte, error) {
	return l.ReadPaced(offset, buf, maxBytes)
}
