package kafkasink

import (
	"context"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
	"cistern/gossip/base/retry"
)

// Run keeps the metadata and the uplink state up to date until ctx is canceled, and then returns nil. The
// other methods depend on it.
func (s *Sink) Run(ctx context.Context) error {
	s.mu.Lock()
	s.running = ctx
	s.mu.Unlock()
	defer s.stop()
	backoff := retry.Backoff{Min: drain.MinBackoff, Max: drain.MaxBackoff}
	s.uplink.SetState(status.UplinkConnecting, nil)
	ids := map[string][16]byte{}
	for ctx.Err() == nil {
		began := time.Now()
		cluster, err := s.client.Metadata(ctx, s.topics.names()...)
		if err == nil {
			err = s.chooseMode(ctx, cluster)
		}
		if err == nil {
			s.readConfigs(ctx, cluster)
			s.updateFallbacks(ctx, cluster)
		}
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			s.uplink.SetState(status.UplinkDown, s.connectError(err))
			s.uplink.Sleep(ctx, drain.ReconnectDelay(&backoff, began, err))
			continue
		}
		isNew := s.hasNewTopic(cluster, ids)
		if isNew {
			s.posts.Clear()                                 // the next report may have to create its topic
			s.uplink.SetState(status.UplinkConnecting, nil) // makes the drains look up their positions once it is up again
		}
		s.takeInterrupted() // the senders know better now
		s.uplink.markUp(cluster, s.misplaced(cluster))
		if isNew {
			s.closeConns()
		}
		backoff.Reset()
		_ = retry.Sleep(ctx, MinRefreshInterval) // all calls to RetryNow during this delay are coalesced into one request
		s.uplink.Sleep(ctx, MetadataMaxAge)
	}
	return nil
}

// hasNewTopic reports whether a topic was deleted and recreated, or the uplink now leads to a different
// cluster. Open senders can't detect this themselves, because a broker accepts any sequence number from an
// unknown producer. ids holds the last known ID of each topic, and keeps it while the topic is missing.
func (s *Sink) hasNewTopic(cluster *kafka.Cluster, ids map[string][16]byte) (isNew bool) {
	if before := s.uplink.Status().ClusterID; before != "" && before != cluster.ID {
		s.cfg.Logger.Warn("the uplink leads to another cluster", "from", before, "to", cluster.ID)
		clear(ids)
		isNew = true
	}
	for name, topic := range cluster.Topics {
		if topic.ID == [16]byte{} { // the topic is missing, or the broker does not report IDs
			continue
		}
		if id, known := ids[name]; known && id != topic.ID {
			s.cfg.Logger.Warn("the topic was deleted and recreated", "topic", name)
			isNew = true
		}
		ids[name] = topic.ID
	}
	return isNew
}

// chooseMode selects the mode once per cluster. Brokers that were too old are checked again, since they may
// have been upgraded.
func (s *Sink) chooseMode(ctx context.Context, cluster *kafka.Cluster) error {
	before := s.uplink.chosen.Load()
	isChosen := before != nil && before.cluster == cluster.ID
	if isChosen && before.tooOld == "" {
		return nil
	}
	versions, err := s.client.Versions(ctx)
	if err != nil {
		return err
	}
	c := selectMode(s.cfg.Mode, versions)
	c.cluster = cluster.ID
	if isChosen && (c.reason == before.reason || c.mode != before.mode) { // open senders still use the previous mode
		return nil
	}
	s.cfg.Logger.Info("uplink mode chosen", "mode", c.mode.String(), "reason", c.reason, "cluster", cluster.ID)
	s.acceptsProducerIDs.Store(false)
	s.uplink.chosen.Store(&c)
	return nil
}

// stop stops all senders and waits for their goroutines to exit.
func (s *Sink) stop() {
	s.mu.Lock()
	s.running = nil
	s.mu.Unlock()
	s.closeConns()
	s.group.Wait()
	s.client.Close()
	s.uplink.SetState(status.UplinkOff, nil)
}
