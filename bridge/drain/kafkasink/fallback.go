package kafkasink

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
)

// Fallbacks returns the set of fallbacks that Uplink reports, so that other users of Client can add their
// own.
func (s *Sink) Fallbacks() *drain.Fallbacks { return &s.fallbacks }

// updateFallbacks sets or clears the fallbacks implied by the brokers' metadata and API versions.
func (s *Sink) updateFallbacks(ctx context.Context, cluster *kafka.Cluster) {
	update := func(name string, missing bool, detail string) {
		if missing {
			s.fallbacks.Set(name, "", detail)
		} else {
			s.fallbacks.Clear(name, "")
		}
	}
	update(drain.NoClusterID, cluster.ID == "", "the brokers report no cluster id, so another cluster at the same address looks like this one")
	for _, topic := range cluster.Topics {
		if topic.Err == nil {
			update(drain.NoTopicIDs, topic.ID == [16]byte{}, "the brokers report no topic ids, so a topic that is deleted and recreated may go unnoticed")
		}
	}
	if versions, err := s.client.Versions(ctx); err == nil { // the connection is open, so this sends no request
		_, ok := versions[kmsg.DescribeConfigs]
		update(drain.NoTopicConfig, !ok, "the brokers lack DescribeConfigs, so the gateway assumes Kafka's default limits and retention")
	}
}

// uncompressed returns a fallback for each topic whose records are currently sent without compression.
func (t *topics) uncompressed() (all []status.Fallback) {
	for _, name := range t.names() {
		state := t.state(name)
		t.mu.Lock()
		until := state.limits.plainUntil
		t.mu.Unlock()
		if time.Now().Before(until) {
			all = append(all, status.Fallback{Name: drain.NoCompression,
				Detail: fmt.Sprintf("topic %q rejects compressed batches, so records take several times the bytes on the uplink", name)})
		}
	}
	return all
}

// CreateTopic wraps kafka.Client.CreateTopic for the report and command topics, and returns its errors
// unchanged. If the cluster rejects part of the config, it sets the drain.PartialTopicConfig fallback.
func (s *Sink) CreateTopic(ctx context.Context, t kafka.NewTopic) error {
	applied, err := s.client.CreateTopic(ctx, t)
	if err != nil {
		return err
	}
	var rejected []string
	for _, setting := range t.Rejected(applied) {
		rejected = append(rejected, setting.String())
	}
	if len(rejected) > 0 {
		s.fallbacks.Set(drain.PartialTopicConfig, t.Name, fmt.Sprintf("the cluster has created topic %q without %s", t.Name, strings.Join(rejected, ", ")))
	}
	return nil
}
