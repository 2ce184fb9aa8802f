package agent

import (
	"context"
	"fmt"

	"cistern/agent/site"
	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// putStreams makes the streams in the configuration, unless there is a site: site.announce makes those.
func (a *Agent) putStreams() error {
	if a.config.IsSite() {
		return nil
	}
	if err := a.dataFolder().ClaimLogsWithoutSite(); err != nil {
		return err
	}
	for _, s := range a.config.Streams {
		if known, ok := a.store.Stream(s.Name); ok {
			s.FirstTarget = known.FirstTarget
		} else {
			s.FirstTarget = a.config.FirstTarget(&s)
		}
		if err := a.store.PutStream(s); err != nil {
			return err
		}
	}
	return nil
}

// stream returns the configuration of a stream: the site's. Without a site it is that in the file, or the stored one of a
// stream that a Kafka client has created.
func (a *Agent) stream(name string) metadata.StreamConfig {
	if a.site != nil {
		s, _ := a.site.Stream(name)
		return s
	}
	s, ok := a.config.Stream(name)
	if !ok {
		s, _ = a.store.Stream(name)
	}
	return s
}

// partitions returns the number of a stream's partitions, or 0 if there is no such stream.
func (a *Agent) partitions(stream string) int32 { return a.stream(stream).Partitions }

// siteStreams returns the streams of the site, or none if this gateway is no member of one.
func (a *Agent) siteStreams() []metadata.StreamConfig {
	if a.site.ID() == "" {
		return nil
	}
	return a.site.Streams()
}

// findLog returns a partition's log for subscribers. On a site, it reads from another gateway if there is no replica here.
func (a *Agent) findLog(p metadata.PartitionID) (fanout.Log, error) {
	if a.site != nil {
		return a.site.Logs.Open(p)
	}
	if log := a.store.Log(p); log != nil {
		return log, nil
	}
	return nil, fmt.Errorf("%s: %w", p, segstore.ErrUnknownStream)
}

// checkLarge implements ingest.Config.CheckLarge.
func (a *Agent) checkLarge(batchBytes int) error {
	if err := site.CheckSegment(a.config.Gateway.Name, a.config.Internal.SegmentBytes, batchBytes); err != nil || a.site == nil {
		return err
	}
	return a.site.CheckLarge(batchBytes)
}

// createStream creates a stream for a Kafka client.
func (a *Agent) createStream(ctx context.Context, c metadata.StreamConfig) error {
	if a.site != nil {
		_, err := a.site.Order(ctx, metadata.Change{PutStream: &metadata.PutStream{Config: c}})
		return err
	}
	return a.createOwnStream(c)
}

// createOwnStream creates a stream on a gateway without a site, and begins to drain it. One call at a time does it.
func (a *Agent) createOwnStream(c metadata.StreamConfig) error {
	a.kafka.creating.Lock()
	defer a.kafka.creating.Unlock()
	partitions := c.Partitions
	streams := a.store.Streams()
	for _, s := range streams {
		partitions += s.Partitions
		if s.Name == c.Name {
			return fmt.Errorf("stream %q exists: %w", c.Name, metadata.ErrNotAllowed)
		}
	}
	if len(streams) >= metadata.StreamsMax || partitions > controller.PartitionsMax {
		return fmt.Errorf("stream %q: a gateway has at most %d streams and %d partitions: %w", c.Name, metadata.StreamsMax, controller.PartitionsMax, metadata.ErrNotAllowed)
	}
	c.FirstTarget = a.config.FirstTarget(&c)
	if err := a.store.PutStream(c); err != nil {
		return err
	}
	a.kafka.alone.Store(a.describeAlone())
	for i := range c.Partitions {
		if err := a.outbox.AddLog(a.store.Log(metadata.PartitionID{Stream: c.Name, Partition: i})); err != nil {
			return err
		}
	}
	return nil
}
