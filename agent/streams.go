package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"cistern/agent/admin/audit"
	"cistern/bridge/mqtt/fanout"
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
	if a.config.Uplink.HasFixedTopic() && c.Drains() {
		topic := a.config.Uplink.Kafka.Topic
		return fmt.Errorf("%w: topic = %q in the gateway's [uplink.kafka] is for one stream: use topic = %q, or declare a [[stream]] with drain = false",
			metadata.ErrNotAllowed, topic, topic+".{stream}")
	}
	if err := a.config.CheckStreamTopic(c.Name); err != nil && c.Drains() {
		return fmt.Errorf("%w: the stream %q %w", metadata.ErrNotAllowed, c.Name, err)
	}
	c.FirstTarget = a.config.FirstTarget(&c)
	if _, err := a.site.Submit(ctx, metadata.Change{PutStream: &metadata.PutStream{Config: c}}); err != nil {
		return err
	}
	return a.upstream.AddStream(c.Name)
}
