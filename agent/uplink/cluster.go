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

// awaitsReplay reports whether a log still has records that the present cluster lacks.
func (u *Upstream) awaitsReplay(log *segstore.Log) bool {
	if u.Drain == nil {
		return false
	}
	l, _ := u.ledger(log, u.sink.Uplink().ClusterID)
	return l.LeftBehind.Stored > 0
}

// leftBehind returns what the present cluster lacks of the logs that this gateway drains.
func (u *Upstream) leftBehind() map[metadata.PartitionID]status.LeftBehind {
	all := map[metadata.PartitionID]status.LeftBehind{}
	for _, log := range u.store.Logs() {
		if !u.drainsHere(log.Partition()) {
			continue
		}
		if l, _ := u.ledger(log, u.sink.Uplink().ClusterID); l.LeftBehind.To > 0 {
			all[log.Partition()] = l.LeftBehind
		}
	}
	return all
}

// Dismiss dismisses the records that went to a previous cluster.
func (u *Upstream) Dismiss() (err error) {
	for p, b := range u.leftBehind() {
		err = errors.Join(err, u.Drain.Settle(p, b.Cluster, 0))
	}
	return err
}

// settleReplayed settles the stored records that were left behind, if a successful replay has covered them. Those that
// retention has deleted stay until they are dismissed. left is what leftBehind returned before the replay.
func (u *Upstream) settleReplayed(c *replay.Config, left map[metadata.PartitionID]status.LeftBehind) (err error) {
	if c.Topic != "" || !c.Since.IsZero() || !c.Until.IsZero() {
		return nil
	}
	for _, s := range c.Sources {
		b := left[s.Log.Partition()]
		first := b.To - b.Stored
		if b.Stored == 0 || s.Begin > first || s.End < b.To {
			continue
		}
		if first == b.From {
			first = 0
		}
		err = errors.Join(err, u.Drain.Settle(s.Log.Partition(), b.Cluster, first))
	}
	return err
}
