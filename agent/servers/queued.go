package servers

import (
	"context"
	"errors"
	"iter"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// NeededFrom returns the offset from which a log of a retired stream has to keep its records, because they
// are queued for a device. If ctx ends the search, the result is as far as it got.
func (s *Servers) NeededFrom(ctx context.Context, log *segstore.Log) int64 {
	if !s.AdmitsClients() {
		return 0
	}
	sessions, err := s.sessions.Stored(ctx)
	if err != nil {
		return 0
	}
	positions := sessionPositions(sessions, log.Partition())
	end := log.HighWatermark()
	needed := end
	for _, position := range positions {
		needed = min(needed, max(position, log.StartOffset()))
	}
	errQueued := errors.New("queued")
	unread := &tail.Range{Log: log, Partition: log.Partition(), Next: needed, End: end}
	err = unread.Emit(ctx, "#", func(r *api.TailRecord) error {
		needed = r.Offset
		for filter, position := range positions {
			if position <= r.Offset && packet.Match(filter, r.Topic) {
				return errQueued
			}
		}
		return ctx.Err()
	})
	if err != nil || ctx.Err() != nil {
		return needed
	}
	return end
}

// sessionPositions returns, by topic filter, the lowest offset of p that a session may need.
func sessionPositions(sessions iter.Seq[session.Stored], p metadata.PartitionID) map[string]int64 {
	positions := map[string]int64{}
	add := func(filter string, offset int64) {
		if lowest, ok := positions[filter]; !ok || offset < lowest {
			positions[filter] = offset
		}
	}
	for s := range sessions {
		for _, subscription := range s.State.Subscriptions {
			if shared := fanout.SharedFilter(subscription.Filter); shared != "" {
				add(shared, 0) // its position is not in the session
			} else {
				add(subscription.Filter, s.State.Positions[p])
			}
		}
		for _, delivery := range s.State.Unacked {
			if delivery.Partition == p {
				add("#", delivery.Offset)
			}
		}
	}
	return positions
}
