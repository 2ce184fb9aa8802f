package uplink

import (
	"cistern/agent/admin/tail"
	"cistern/agent/admin/topics"
	"cistern/agent/config"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Waiting implements topics.Config.Waiting.
func (u *Upstream) Waiting(stored []*tail.Range) (all []topics.Waiting) {
	if u.Drain == nil {
		return nil
	}
	flows := map[metadata.PartitionID][]status.FlowStatus{}
	for _, p := range u.Drain.Status().Partitions {
		flows[p.Partition] = p.Flows
	}
	for _, r := range stored {
		id := r.Partition
		for _, f := range flows[id] {
			all = append(all, topics.Waiting{Log: id.String(), From: f.Position, To: f.Position + f.Lag})
		}
		if stream := u.stream(metadata.Origin(id.Stream)); flows[id] != nil || !stream.Drains() {
			continue
		}
		// Another gateway drains the log. Replicas learn only its oldest position, and with live_first, later
		// records may be upstream already.
		w := topics.Waiting{Log: id.String(), To: r.End, Unknown: true}
		if log, inSync := u.cfg.Replicas.Readable(id); inSync && u.config.Uplink.Order == config.OrderStrict {
			w.From = log.Released()
			w.Unknown = false
		}
		all = append(all, w)
	}
	return all
}
