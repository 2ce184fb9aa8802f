package kafkasink

import (
	"context"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
)

// Run keeps the metadata and the state of the uplink up to date until ctx ends. All other methods use them.
func (s *Sink) Run(ctx context.Context) error {
	s.mu.Lock()
	s.running = ctx
	s.mu.Unlock()
	defer s.stop()
	backoff := retry.Backoff{Min: drain.BackoffMin, Max: drain.BackoffMax}
	s.uplink.Become(drain.UplinkConnecting, nil)
	ids := map[string][16]byte{}
	for {
		cluster, err := s.client.Metadata(ctx, s.topics.names()...)
		if err == nil {
			err = s.chooseMode(ctx, cluster)
		}
		if err == nil {
			s.readSettings(ctx, cluster)
			s.noteFeatures(ctx, cluster)
		}
		if ctx.Err() != nil {
			return nil
		}
		wait := RefreshIntervalMin
		if err != nil {
			s.uplink.Become(drain.UplinkDown, s.connectError(err))
			wait = backoff.Next()
		} else {
			isNew := s.hasNewTopic(cluster, ids)
			if isNew {
				s.uplink.Become(drain.UplinkConnecting, nil) // when it is up again, drains look up their positions
			}
			s.uplink.setUp(cluster)
			if isNew {
				s.closeConns()
			}
			backoff.Reset()
		}
		if !s.waitForRefresh(ctx, wait, err == nil) {
			return nil
		}
	}
}

// hasNewTopic reports whether a topic was deleted and created again, or the cluster is another one. The open
// senders can't detect this, since a broker accepts any sequence number from an unknown producer. ids has the
// last id of each topic, also while the topic is missing.
func (s *Sink) hasNewTopic(cluster *kafka.Cluster, ids map[string][16]byte) (isNew bool) {
	if before := s.uplink.Status().ClusterID; before != "" && before != cluster.ID {
		s.cfg.Logger.Warn("the uplink leads to another cluster", "from", before, "to", cluster.ID)
		clear(ids)
		isNew = true
	}
	for name, topic := range cluster.Topics {
		if topic.ID == [16]byte{} { // the topic is missing, or the broker does not report ids
			continue
		}
		if id, known := ids[name]; known && id != topic.ID {
			s.cfg.Logger.Warn("the topic was deleted and created again", "topic", name)
			isNew = true
		}
		ids[name] = topic.ID
	}
	return isNew
}

// chooseMode chooses the mode, once for each cluster. It checks brokers that were too old again: they may have been updated.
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
	if isChosen && (c == *before || c.mode != before.mode) { // open senders have the mode
		return nil
	}
	s.cfg.Logger.Info("uplink mode chosen", "mode", c.mode.String(), "reason", c.reason, "cluster", cluster.ID)
	s.hasNumbered.Store(false)
	s.uplink.chosen.Store(&c)
	return nil
}

// waitForRefresh waits until new metadata is needed. If the uplink is up, this is after a RetryNow, after
// ProbeInterval without a response of any broker, or after MetadataMaxAge. If it is down, it is after a RetryNow
// or the back-off. The result is false if ctx has ended.
func (s *Sink) waitForRefresh(ctx context.Context, wait time.Duration, up bool) bool {
	refreshed := time.Now()
	timer := time.NewTimer(wait)
	defer timer.Stop()
	if up {
		// Calls of RetryNow during this pause cause only one request.
		select {
		case <-ctx.Done():
			return false
		case <-timer.C:
		}
		timer.Reset(ProbeInterval)
	}
	for {
		select {
		case <-ctx.Done():
			return false
		case <-s.uplink.Wake():
			return true
		case <-timer.C:
			silent := s.cfg.Now().Sub(s.uplink.Status().LastAnswer)
			if !up || silent >= ProbeInterval || time.Since(refreshed) >= MetadataMaxAge {
				return true
			}
			timer.Reset(ProbeInterval - silent)
		}
	}
}

// stop ends all senders, and waits for their goroutines.
func (s *Sink) stop() {
	s.mu.Lock()
	s.running = nil
	s.mu.Unlock()
	s.closeConns()
	s.group.Wait()
	s.client.Close()
	s.uplink.Become(drain.UplinkOff, nil)
}
