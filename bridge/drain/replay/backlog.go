package replay

import (
	"context"
	"errors"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/segstore/batch"
)

// sampleBytes limits the topic and the payload of a sample.
const sampleBytes = 60

// BacklogSearch finds the records of a backlog that have the topic and time of a replay, in order to skip them.
type BacklogSearch struct {
	Selection
	Log     Log
	Backlog []drain.Range // in offset order
	Skipped drain.Filters // earlier skips

	Matches status.BacklogMatches // the result

	extends bool // the next match may extend the last range of Matches
}

// Run searches the backlog from the given offset, and returns -1 when it has finished. If that takes longer than limit,
// it returns the offset at which to continue. It fails with ctx.Err() or the error of a read that may succeed later.
func (s *BacklogSearch) Run(ctx context.Context, from int64, limit time.Duration) (next int64, err error) {
	v := &view{reader: newReader(ctx, s.Selection), Source: Source{Log: s.Log}}
	v.visitsAll = true
	visit := func(r *batch.Raw, h *batch.Header) bool {
		s.add(v, r, h)
		return len(s.Matches.Ranges) <= status.MaxSkipRanges
	}
	start := time.Now()
	next = max(from, s.Log.StartOffset())
	for _, backlog := range s.Backlog {
		if next < backlog.From {
			next = backlog.From
			s.extends = false
		}
		for next < backlog.To {
			next, err = v.step(next, backlog.To, visit)
			if gap, ok := errors.AsType[*gapError](err); ok {
				s.Matches.Unreadable += gap.next - next
				next = gap.next
				s.extends = false // they may be repaired, and nobody has seen them
			} else if err != nil {
				return 0, err
			}
			if time.Since(start) >= limit {
				return next, nil
			}
		}
	}
	return -1, nil
}

func (s *BacklogSearch) add(v *view, r *batch.Raw, h *batch.Header) {
	m := &s.Matches
	if s.Skipped.Match(r) {
		if v.matches(r) {
			m.Skipped++
		}
		return
	}
	if !record.MatchesTopic(r, s.Topic) {
		addSample(&m.Others, r)
		return
	}
	if h.ClockUnset() {
		m.Undated++
	}
	if !v.matches(r) {
		addSample(&m.Others, r)
		s.extends = false
		return
	}
	addSample(&m.Matching, r)
	if !s.extends {
		m.Ranges = append(m.Ranges, drain.Range{From: r.Offset})
		s.extends = true
	}
	m.Ranges[len(m.Ranges)-1].To = r.Offset + 1
}

// addSample counts a record, and keeps an excerpt of it if the samples lack its topic.
func addSample(to *status.RecordSamples, r *batch.Raw) {
	to.Records++
	topic := record.Excerpt(record.RawTopic(r), sampleBytes)
	if !to.NeedsSample(topic) {
		return
	}
	_, value := r.Fields()
	payload := record.Excerpt(value, sampleBytes)
	to.Samples = append(to.Samples, status.RecordSample{Time: time.UnixMilli(r.Timestamp), Topic: topic, Payload: payload})
}
