package status

import (
	"slices"
	"time"
)

// SkipFilter selects records of one partition that the drain must not send. It holds offsets rather than times,
// because a record's timestamp can change once the clock is set.
type SkipFilter struct {
	Topic  string        `json:"topic" msgpack:"topic"`   // an MQTT topic filter; "": all records in the ranges
	Ranges []OffsetRange `json:"ranges" msgpack:"ranges"` // the offsets to which it applies
}

// MaxSkipRanges is the number of ranges in a SkipFilter for which a drain's checkpoint has space.
const MaxSkipRanges = 100

// BacklogMatches is the result of searching a backlog by topic and time. All counts are in records.
type BacklogMatches struct {
	Matching   RecordSamples `json:"matching"`
	Others     RecordSamples `json:"others"`
	Skipped    int64         `json:"skipped"`    // would match, but an earlier skip has selected them
	Unreadable int64         `json:"unreadable"` // in neither group, because they could not be read
	Undated    int64         `json:"undated"`    // match the topic, and have a timestamp from a clock that was not set

	// Ranges contains the matching records, and no others that match the topic. A search ends early if it
	// finds more ranges than a skip accepts.
	Ranges []OffsetRange `json:"ranges,omitempty"`
}

// RecordSamples is a number of records, with the first record of each of the first few topics.
type RecordSamples struct {
	Records int64          `json:"records"`
	Samples []RecordSample `json:"samples,omitempty"`
}

// RecordSample is an excerpt of a record for an operator to read.
type RecordSample struct {
	Time    time.Time `json:"time"`
	Topic   string    `json:"topic"`
	Payload string    `json:"payload"`
}

const maxSamples = 5

// NeedsSample reports whether a record with this topic should be added to the samples.
func (r *RecordSamples) NeedsSample(topic string) bool {
	return len(r.Samples) < maxSamples && !slices.ContainsFunc(r.Samples, func(s RecordSample) bool { return s.Topic == topic })
}

func (r *RecordSamples) add(o RecordSamples) {
	r.Records += o.Records
	for _, s := range o.Samples {
		if r.NeedsSample(s.Topic) {
			r.Samples = append(r.Samples, s)
		}
	}
}

// Add adds the result of another search.
func (m *BacklogMatches) Add(o BacklogMatches) {
	m.Matching.add(o.Matching)
	m.Others.add(o.Others)
	m.Skipped += o.Skipped
	m.Unreadable += o.Unreadable
	m.Undated += o.Undated
	m.Ranges = append(m.Ranges, o.Ranges...)
}
