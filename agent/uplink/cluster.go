package uplink

import (
	"errors"
	"hash/crc32"
	"slices"
	"strings"

	"cistern/agent/config"
	"cistern/bridge/drain/replay"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// This file handles the records that were drained to a previous Kafka cluster; see status.LeftBehind.

// clusterAddress returns drain.Config.Address.
func (u *Upstream) clusterAddress() uint32 {
	brokers := slices.Sorted(slices.Values(u.config.Uplink.Kafka.Brokers))
	return crc32.ChecksumIEEE([]byte(strings.Join(brokers, ","))) // 0 without brokers
}

// canSettle reports whether a replay or a dismissal would reach a log. A warning about any other would never end.
func (u *Upstream) canSettle(log *segstore.Log) bool {
	p := log.Partition()
	hasDrainer := u.drainsHere(p) || (u.isForUpstream(log) && !metadata.IsOrphan(p.Stream))
	return u.config.Uplink.Upstream() == config.UpstreamKafka && hasDrainer && isReplayed(p.Stream, "")
}

// leftBehind returns what the present cluster lacks of the logs that this gateway drains, and the cluster's ID.
func (u *Upstream) leftBehind() (all map[metadata.PartitionID]status.LeftBehind, cluster string) {
	all = map[metadata.PartitionID]status.LeftBehind{}
	if u.Drain == nil {
		return all, ""
	}
	cluster = u.sink.Uplink().ClusterID
	for _, log := range u.store.Logs() {
		if !u.drainsHere(log.Partition()) {
			continue
		}
		if l, _ := u.ledger(log, cluster); l.LeftBehind.To > 0 {
			all[log.Partition()] = l.LeftBehind
		}
	}
	return all, cluster
}

// dismissLeftBehind settles all that leftBehind returns.
func (u *Upstream) dismissLeftBehind() (err error) {
	all, cluster := u.leftBehind()
	for p := range all {
		err = errors.Join(err, u.Drain.Settle(p, cluster))
	}
	return err
}

// settleReplayed settles the partitions for which a successful replay has sent all that was left behind and is still
// stored. left and cluster are what leftBehind returned before the replay.
func (u *Upstream) settleReplayed(c *replay.Config, left map[metadata.PartitionID]status.LeftBehind, cluster string) (err error) {
	if c.Topic != "" || !c.Since.IsZero() || !c.Until.IsZero() {
		return nil
	}
	for _, s := range c.Sources {
		b := left[s.Log.Partition()]
		isCovered := s.Begin <= b.To-b.Stored && b.To <= s.End
		if b.Stored > 0 && isCovered {
			err = errors.Join(err, u.Drain.Settle(s.Log.Partition(), cluster))
		}
	}
	return err
}
