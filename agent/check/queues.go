package check

import (
	"context"
	"slices"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// queueSearchTimeout limits the search for queued messages, since a device may have been offline for weeks.
const queueSearchTimeout = 2 * time.Second

// countQueues returns how many of the offline sessions may have a message queued in one of the streams. When in doubt, a
// session counts.
func countQueues(store *segstore.Store, streams []metadata.StreamConfig, sessions []*session.State) int {
	ctx, cancel := context.WithTimeout(context.Background(), queueSearchTimeout)
	defer cancel()
	empty := slices.DeleteFunc(slices.Clone(sessions), hasSharedSubscription) // its position is not in the session
	for _, c := range streams {
		if metadata.IsReserved(c.Name) || metadata.IsDownlink(c.Name) {
			continue
		}
		for n := range c.Partitions {
			empty = withoutQueued(ctx, store.Log(metadata.PartitionID{Stream: c.Name, Partition: n}), empty)
		}
	}
	return len(sessions) - len(empty)
}

func hasSharedSubscription(s *session.State) bool {
	return slices.ContainsFunc(s.Subscriptions, func(sub packet.Subscription) bool { return fanout.SharedFilter(sub.Filter) != "" })
}

// withoutQueued removes the sessions that may have a message queued in a log, which is nil if there is no replica here.
func withoutQueued(ctx context.Context, log *segstore.Log, sessions []*session.State) []*session.State {
	if log == nil {
		return nil
	}
	p := log.Partition()
	unread := &tail.Range{Log: log, Partition: p, Next: log.HighWatermark(), End: log.HighWatermark()}
	for _, s := range sessions {
		unread.Next = min(unread.Next, max(s.Positions[p], log.StartOffset()))
	}
	if unread.Next >= unread.End {
		return sessions
	}
	err := unread.Emit(ctx, "#", func(r *api.TailRecord) error {
		matches := func(sub packet.Subscription) bool { return packet.Match(sub.Filter, r.Topic) }
		sessions = slices.DeleteFunc(sessions, func(s *session.State) bool {
			return s.Positions[p] <= r.Offset && slices.ContainsFunc(s.Subscriptions, matches)
		})
		return ctx.Err()
	})
	if err != nil || ctx.Err() != nil {
		return nil
	}
	return sessions
}
