package topics

import (
	"context"
	"errors"
	"slices"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

const (
	latestBytes = 1024 // of each payload that Latest returns

	// commitTime is how long Latest waits for a message that has just been received. The last one of a busy device always has.
	commitTime = 2 * time.Second
	// maxDrift is how far status.Device.Published may be from the time of that message although no clock was set.
	maxDrift = 3 * time.Second

	// A search reads this many records of each partition in turn, and twice as many in each further round.
	firstRoundRecords, maxRoundRecords = 64, 4096
	// minRounds are read even after searchTime, which a busy host can use up by waiting.
	minRounds = 3
)

var (
	errSearchTime = errors.New("the search took too long")
	errUnknown    = errors.New("the device's messages on some topics were rejected, or received by version 0.10.0")
	errStale      = errors.New("a gateway that went down may have received later ones")
)

// Latest returns a device's own last message on each of its topics that the viewer may read, in the same order. It
// omits those that are not stored.
//
// problem says why the result may be incomplete, for example because a partition is unavailable or ctx is done.
func (b *Browser) Latest(ctx context.Context, d *status.Device, viewer api.Viewer) (values []api.TopicValue, problem string) {
	names := slices.DeleteFunc(slices.Clone(d.Topics), func(topic string) bool { return !mayRead(viewer, topic) })
	if len(names) == 0 {
		return nil, ""
	}
	ranges, unavailable := b.stored(ctx)
	for _, r := range ranges {
		_ = b.c.Retained.CatchUp(r.Partition) // if the log is unavailable, reading it reports that
	}
	var failure error
	if d.PublishedStale {
		failure = errStale
	}
	for _, topic := range names {
		m, err := b.lastMessage(ctx, ranges, d, topic)
		if err != nil {
			failure = err
		}
		if m != nil {
			values = append(values, api.TopicValue{Topic: topic, Time: time.UnixMilli(m.Time).UTC(), TimeUncertain: m.TimeUncertain,
				Payload: newPayload(string(m.Value), m.Size)})
		}
	}
	return values, problemText(errors.Join(unavailable, failure))
}

// lastMessage returns a device's last message on a topic, or nil.
func (b *Browser) lastMessage(ctx context.Context, ranges []*tail.Range, d *status.Device, topic string) (*tail.Message, error) {
	f := d.Fingerprint(topic)
	if retained := b.c.Retained.Peek(topic); retained != nil { // it may have outlived its record
		isLast := retained.Time.Equal(f.Time) && status.Checksum(retained.Payload) == f.Checksum
		isWill := retained.Client == d.Client && retained.Time.After(f.Time) // it has no fingerprint, but names its client
		if isLast || isWill {
			return retainedMessage(b.c.Clock, retained, latestBytes), nil
		}
	}
	if f.Topic == "" {
		return nil, errUnknown
	}
	// With more topics, the last message may have no fingerprint.
	if step := clockStep(d); step.Abs() > maxDrift && !d.MoreTopics {
		if m, _ := b.find(ctx, ranges, f, f.Time.Add(step-maxDrift)); m != nil {
			return m, nil
		}
	}
	m, err := b.find(ctx, ranges, f, f.Time)
	for m == nil && err == nil && time.Since(f.Time).Abs() < commitTime {
		if err := retry.Sleep(ctx, commitTime/20); err != nil {
			return nil, err
		}
		ranges, _ = b.stored(ctx) // Latest reports what is unavailable
		m, err = b.find(ctx, ranges, f, f.Time)
	}
	return m, err
}

// clockStep returns how far the clock has been set since a device's last message. Published moves with the clock, and
// fingerprints do not.
func clockStep(d *status.Device) time.Duration {
	var last time.Time
	for _, f := range d.Fingerprints {
		if f.Time.After(last) {
			last = f.Time
		}
	}
	return d.Published.Sub(last)
}

// find returns the message with a fingerprint, or nil. It reads forward from a time, so the traffic since then costs
// nothing. The error is that of ctx, or says why the message may have been missed.
func (b *Browser) find(ctx context.Context, ranges []*tail.Range, f status.Fingerprint, from time.Time) (found *tail.Message, err error) {
	matches := func(r *batch.Record) bool {
		mayBeCorrected := r.ClockMark() != nil && r.Timestamp >= from.UnixMilli()
		hasTime := r.Timestamp == f.Time.UnixMilli() || mayBeCorrected
		isSame := hasTime && string(record.TopicBytes(r)) == f.Topic && status.Checksum(r.Value) == f.Checksum
		return isSame && isMessage(r)
	}
	selection := tail.Selection{Match: matches, Contains: []byte(f.Topic), ValueBytes: latestBytes, Meter: b.c.Throttle.NewMeter()}
	unread := startingAt(ctx, ranges, from)
	deadline := time.Now().Add(searchTime)
	for round, records := 0, int64(firstRoundRecords); len(unread) > 0; round, records = round+1, min(2*records, maxRoundRecords) {
		if round >= minRounds && time.Now().After(deadline) {
			return nil, errSearchTime
		}
		var next []*tail.Range
		next, unread = cut(unread, records)
		reader := tail.NewBackward(next, selection)
		for more := true; more; {
			var m *tail.Message
			if m, more, _ = reader.Next(ctx); m != nil {
				found = m
			}
		}
		if found != nil || ctx.Err() != nil {
			return found, ctx.Err()
		}
		if reader.Skipped() != nil {
			err = reader.Skipped()
		}
	}
	return nil, err
}

// startingAt returns the parts of the ranges that may hold the records from time t on. It splits each where a
// binary search puts t. That is exact unless the timestamps are out of order, which the part before it covers.
func startingAt(ctx context.Context, ranges []*tail.Range, t time.Time) (parts []*tail.Range) {
	isLate := func(b *logreader.Batch) bool { return b.MaxTimestamp >= t.UnixMilli() }
	for _, r := range ranges {
		before, after := *r, *r
		after.Next, _ = logreader.Search{Log: r.Log, IsLate: isLate}.First(ctx, r.Next, r.End) // after an error it is too low
		before.End = after.Next
		before.SkipBefore(t)
		parts = append(parts, &before, &after)
	}
	return parts
}

// cut returns the first n records of each range, and the ranges that have more.
func cut(ranges []*tail.Range, n int64) (first, rest []*tail.Range) {
	for _, r := range ranges {
		head := *r
		head.End = min(r.End, r.Next+n)
		first = append(first, &head)
		if r.Next = head.End; r.Next < r.End {
			rest = append(rest, r)
		}
	}
	return first, rest
}
