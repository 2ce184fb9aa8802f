package agent

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// stream returns the site's config for a stream. Checks do not open a site, and get the config
// from the file instead.
func (a *Agent) stream(name string) (c metadata.StreamConfig) {
	if a.site == nil {
		c, _ = a.config.Stream(name)
	} else {
		c, _ = a.site.Stream(name)
	}
	return c
}

// partitions returns a stream's partition count, or 0 if there is no such stream.
func (a *Agent) partitions(stream string) int32 { return a.stream(stream).Partitions }

// siteImage returns the metadata of the streams that may have records on other gateways.
func (a *Agent) siteImage() *metadata.Image {
	if a.site.ID() == "" {
		return metadata.NewImage()
	}
	return a.site.Image()
}

// findLog returns a partition's log for subscribers, which reads from another gateway if there is no local
// replica. segstore.ErrUnknownStream is permanent: a subscription never looks for that partition again.
func (a *Agent) findLog(p metadata.PartitionID) (fanout.Log, error) {
	log, err := a.site.Logs.Open(p)
	// Routes learn about a new stream before the replicas do.
	if errors.Is(err, segstore.ErrUnknownStream) && a.site.Image().Partition(p) != nil {
		err = fmt.Errorf("%s is not open yet: %w", p, replica.ErrUnreachable)
	}
	return log, err
}

// createStream implements broker.Config.CreateStream.
func (a *Agent) createStream(ctx context.Context, c metadata.StreamConfig, user string, from netip.Addr) (err error) {
	record := audit.Record{Via: audit.ViaKafka, Who: audit.Anonymous, From: from.String(), Action: "stream.create"}
	if user != "" {
		record.Who = "user " + user
	}
	ctx, finish := a.audit.Begin(ctx, record)
	audit.SetDetails(ctx, map[string]string{"stream": c.Name})
	defer func() { finish(audit.ResultOf(err)) }()
	if a.upstream.Retirer.IsRetired(c.Name) {
		return fmt.Errorf("%w: the stream %q is retired: choose another name, or declare it in the config again", metadata.ErrNotAllowed, c.Name)
	}
	if err := a.config.CheckStreamTopic(c); err != nil {
		return fmt.Errorf("%w: the stream %q %w", metadata.ErrNotAllowed, c.Name, err)
	}
	c.FirstTarget, c.FromClient = a.config.FirstTarget(&c), true
	if _, err := a.site.Submit(ctx, metadata.Change{PutStream: &metadata.PutStream{Config: c}}); err != nil {
		return err
	}
	return a.upstream.AddStream(c.Name)
}

// neededFrom returns the offset from which a log of a retired stream has to keep its records, because a rollback may
// bring the stream back, or they are queued for a device. If ctx ends the search, the result is as far as it got.
func (a *Agent) neededFrom(ctx context.Context, log *segstore.Log) int64 {
	if a.mqtt.Load() == nil || a.refusesClients.Load() || a.siteConfig.IsChanging() {
		return 0
	}
	sessions, err := a.sessions.Stored(ctx)
	if err != nil {
		return 0
	}
	positions, end := sessionPositions(sessions, log.Partition()), log.HighWatermark()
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

// retireStreams must be called every few seconds.
func (a *Agent) retireStreams(ctx context.Context) {
	const timeLimit = time.Second // the next call continues
	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()
	a.upstream.Retirer.Poll(func(log *segstore.Log) int64 { return a.bridges.NeededFrom(log.Partition(), a.neededFrom(ctx, log)) })
}
