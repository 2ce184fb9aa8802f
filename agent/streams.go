package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"cistern/agent/admin/audit"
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

// siteStreams returns the streams that may have records on other gateways.
func (a *Agent) siteStreams() []metadata.StreamConfig {
	if a.site.ID() == "" {
		return nil
	}
	return a.site.Streams()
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

// stillNeeds reports whether a log of a retired stream has to keep its records: a rollback may bring the stream
// back, or they may be queued for a device. It also returns true if that can't be determined.
func (a *Agent) stillNeeds(ctx context.Context, log *segstore.Log) bool {
	if a.mqtt.Load() == nil || a.refusesClients.Load() || a.siteConfig.IsChanging() {
		return true
	}
	sessions, err := a.sessions.Stored(ctx)
	if err != nil {
		return true
	}
	isShared := func(s packet.Subscription) bool { return fanout.SharedFilter(s.Filter) != "" } // its position is not in the session
	isFromLog := func(d session.Delivery) bool { return d.Partition == log.Partition() }
	for s := range sessions {
		behind := len(s.State.Subscriptions) > 0 && s.State.Positions[log.Partition()] < log.EndOffset()
		if behind || slices.ContainsFunc(s.State.Unacked, isFromLog) || slices.ContainsFunc(s.State.Subscriptions, isShared) {
			return true
		}
	}
	return false
}

// retireStreams must be called every few seconds.
func (a *Agent) retireStreams(ctx context.Context) {
	const sessionsTimeout = time.Second // without a majority, they never catch up
	ctx, cancel := context.WithTimeout(ctx, sessionsTimeout)
	defer cancel()
	a.upstream.Retirer.Poll(func(log *segstore.Log) bool { return a.stillNeeds(ctx, log) })
}
