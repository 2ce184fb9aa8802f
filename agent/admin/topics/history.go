package topics

import (
	"context"
	"errors"
	"math"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Limits of a History.
const (
	maxPayloadBytes = 64 << 10 // of one message
	maxPageMessages = 5000
	maxPageBytes    = 512 << 10 // of payloads
)

// ErrForbidden is returned for a topic that the viewer may not read.
var ErrForbidden = fault.Forbidden.Errorf("the ACL does not allow you to read this topic")

// HistoryQuery selects the stored messages of one topic.
type HistoryQuery struct {
	Topic        string
	Since, Until time.Time  // both inclusive; zero for no limit
	After        string     // a History.End: only messages that were committed after that response
	Before       string     // a History.Next: continue that response, with the same query otherwise
	Viewer       api.Viewer // nil if all topics may be read
}

// History is one page of a topic's messages. A page ends when it is full or its search time is up, so it may
// be empty although there is a next one.
type History struct {
	Time     time.Time `json:"time"`              // now, corrected like the times of the messages
	Messages []Message `json:"messages"`          // newest first
	Next     string    `json:"next,omitempty"`    // the cursor for the next page; "" on the last one
	Reached  time.Time `json:"reached,omitzero"`  // how far back the search has come, if there is a next page
	End      string    `json:"end,omitempty"`     // the cursor for newer messages; only on the first page
	Problem  string    `json:"problem,omitempty"` // names the partitions that can't be read, whose messages are missing
	Waiting  []Waiting `json:"waiting,omitempty"` // also covers the messages of earlier responses
}

// Waiting is a range of records that the upstream has yet to acknowledge. It may be empty. Other records were
// not necessarily delivered: they may have been skipped or dead-lettered, or stay on site.
type Waiting struct {
	Log     string `json:"log"`
	From    int64  `json:"from"`              // the first offset
	To      int64  `json:"to"`                // the offset after the last
	Unknown bool   `json:"unknown,omitempty"` // this gateway can't tell which of these records are waiting
}

// Message is one stored message.
type Message struct {
	api.Payload
	Time      int64  `json:"time"` // when a gateway received it, in Unix milliseconds
	Stream    string `json:"stream"`
	Partition int32  `json:"partition"`
	Log       string `json:"log"` // differs between a partition and its orphaned logs
	Offset    int64  `json:"offset"`
	Retain    bool   `json:"retain,omitempty"` // it was published with the retain flag

	TimeUncertain bool `json:"time_uncertain,omitempty"` // Time is from a clock that was not set, and can't be corrected
}

// History returns a page of a topic's messages. It searches all partitions, since routes can change. It
// returns ErrForbidden, or an error of ctx.
func (b *Browser) History(ctx context.Context, q HistoryQuery) (*History, error) {
	if !mayRead(q.Viewer, q.Topic) {
		return nil, ErrForbidden
	}
	ranges, unavailable := b.stored(ctx)
	h := &History{Time: b.Now().UTC(), Messages: []Message{}}
	if q.Before == "" {
		h.End = encodeEnds(ranges)
	}
	if b.c.Waiting != nil {
		h.Waiting = b.c.Waiting(ranges)
	}
	meter := b.c.Throttle.NewMeter()
	if err := q.narrow(ctx, ranges, meter); err != nil {
		return nil, err
	}
	reader := tail.NewBackward(ranges, tail.Selection{Match: q.matches, Contains: []byte(q.Topic), ValueBytes: maxPayloadBytes, Meter: meter})
	if err := h.fill(ctx, reader); err != nil {
		return nil, err
	}
	h.Next = encodeEnds(reader.Remaining())
	h.Problem = problemText(errors.Join(unavailable, reader.Skipped()))
	if reached := reader.Reached(); h.Next != "" && reached != math.MaxInt64 {
		h.Reached = time.UnixMilli(min(max(reached, 0), h.Time.UnixMilli())).UTC()
	}
	return h, nil
}

// fill reads one page. The only errors are those of ctx.
func (h *History) fill(ctx context.Context, reader *tail.Backward) error {
	deadline := time.Now().Add(searchTime)
	bytes := 0
	for len(h.Messages) < maxPageMessages && bytes < maxPageBytes {
		m, more, err := reader.Next(ctx)
		if !more {
			return err
		}
		if m != nil {
			bytes += len(m.Value)
			h.Messages = append(h.Messages, Message{Payload: newPayload(string(m.Value), m.Size), Time: m.Time,
				Stream: metadata.Origin(m.Partition.Stream), Partition: m.Partition.Partition, Log: m.Partition.String(), Offset: m.Offset, Retain: m.Retain,
				TimeUncertain: m.TimeUncertain})
			continue
		}
		// The next page reads unreturned matches again, so stopping before any progress could repeat forever.
		hasProgress := len(h.Messages) > 0 || reader.Passed() > 0
		if hasProgress && time.Now().After(deadline) {
			break
		}
	}
	return nil
}

// narrow reduces the ranges to the records that the query may select. The only errors are those of ctx.
func (q *HistoryQuery) narrow(ctx context.Context, ranges []*tail.Range, meter *tail.Meter) error {
	after, before := record.ParseBarrier(q.After), record.ParseBarrier(q.Before)
	for _, r := range ranges {
		if offset, ok := after.In(r.Partition); ok {
			r.Next = max(r.Next, offset)
		}
		if q.Before != "" {
			offset, _ := before.In(r.Partition) // a partition that is not listed is finished
			r.End = min(r.End, offset)
		}
		if r.Next < r.End && !q.Since.IsZero() {
			r.SkipBefore(q.Since)
		}
		if q.Before == "" && !q.Until.IsZero() {
			r.SkipAfter(q.Until)
		}
		if err := meter.Pause(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (q *HistoryQuery) matches(r *batch.Record) bool {
	if string(record.TopicBytes(r)) != q.Topic {
		return false
	}
	t := time.UnixMilli(r.Timestamp)
	isLate := !q.Until.IsZero() && t.After(q.Until)
	return !isLate && !t.Before(q.Since) && isMessage(r)
}

// encodeEnds returns a cursor with the ends of the ranges. Empty logs are left out.
func encodeEnds(ranges []*tail.Range) string {
	var ends record.Barrier
	for _, r := range ranges {
		if r.End > 0 {
			ends = append(ends, record.Position{Partition: r.Partition, Offset: r.End})
		}
	}
	return ends.String()
}
