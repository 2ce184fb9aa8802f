package topics

import (
	"context"
	"errors"
	"slices"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/segstore/batch"
)

// latestBytes is how much of each payload Latest returns.
const latestBytes = 1024

// Latest returns the latest message on each of a device's topics that the viewer may read, in the same order. It
// searches for a short time at the end of the logs, and then before published, the time of the device's last
// message, which may be days of traffic earlier. It omits the topics that it finds in neither place, unless they
// have a retained message.
//
// problem says why the result may be incomplete, for example because a partition is unavailable or ctx is done.
func (b *Browser) Latest(ctx context.Context, names []string, published time.Time, viewer api.Viewer) (values []api.TopicValue, problem string) {
	names = slices.DeleteFunc(slices.Clone(names), func(topic string) bool { return !mayRead(viewer, topic) })
	if len(names) == 0 {
		return nil, ""
	}
	ranges, unavailable := b.stored(ctx)
	s := latestSearch{names: names, found: map[string]*tail.Message{}, meter: b.c.Throttle.NewMeter()}
	unread, err := s.run(ctx, ranges)
	if len(unread) > 0 && !published.IsZero() {
		for _, r := range unread {
			r.SkipAfter(published)
			_ = b.c.Retained.CatchUp(r.Partition) // if the log is unavailable, reading it reports that
		}
		_, olderErr := s.run(ctx, unread)
		err = errors.Join(err, olderErr)
	}
	for _, topic := range names {
		if m := b.newerRetained(topic, s.found[topic]); m != nil {
			values = append(values, api.TopicValue{Topic: topic, Time: time.UnixMilli(m.Time).UTC(), TimeUncertain: m.TimeUncertain,
				Payload: newPayload(string(m.Value), m.Size)})
		}
	}
	return values, problemText(errors.Join(unavailable, err))
}

// newerRetained returns a topic's retained message if that is later than found, which may be nil. Otherwise it
// returns found. A device's will, for example, may lie between the two places that were searched.
func (b *Browser) newerRetained(topic string, found *tail.Message) *tail.Message {
	m := b.c.Retained.Peek(topic)
	if m == nil {
		return found
	}
	retained := retainedMessage(b.c.Clock, m, latestBytes)
	if found != nil && !isLater(retained, found.Partition, found.Offset, found.Time) {
		return found
	}
	return retained
}

// latestSearch finds the latest message of some topics.
type latestSearch struct {
	names []string
	found map[string]*tail.Message // by topic
	meter *tail.Meter
}

// run searches the ranges from their ends. If searchTime is not enough, it returns what it has not read. The
// error is that of ctx, or names the partitions that could not be read.
func (s *latestSearch) run(ctx context.Context, ranges []*tail.Range) (unread []*tail.Range, err error) {
	reader := tail.NewBackward(ranges, tail.Selection{Match: s.isWanted, ValueBytes: latestBytes, Meter: s.meter})
	for deadline := time.Now().Add(searchTime); len(s.found) < len(s.names); {
		m, more, err := reader.Next(ctx)
		switch {
		case !more:
			return nil, errors.Join(err, reader.Skipped())
		case m == nil && time.Now().After(deadline):
			return reader.Remaining(), reader.Skipped()
		case m != nil && s.found[m.Topic] == nil:
			s.found[m.Topic] = m
		}
	}
	return nil, reader.Skipped()
}

func (s *latestSearch) isWanted(r *batch.Record) bool {
	topic := record.UnsafeString(record.TopicBytes(r))
	return slices.Contains(s.names, topic) && s.found[topic] == nil && isMessage(r)
}
