package uplink

import (
	"bytes"
	"math"
	"slices"

	"cistern/bridge/drain/mqttsink"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// Retained provides the site's retained messages.
type Retained interface {
	// Get returns the committed retained message of a topic, or nil if there is none. It returns an error if
	// the message can't be read at the moment.
	Get(topic string) (*record.Message, error)
	// Topics returns the topics with a retained message whose route leads to partition p.
	Topics(p metadata.PartitionID) ([]string, error)
}

// bridgeAnchor is the partition whose drainer uses the bridge's client ID in a site. The bridge thus moves
// with the drain, and needs no election of its own.
var bridgeAnchor = metadata.PartitionID{Stream: metadata.DefaultStream}

// StartBridge allows a bridge to connect, and is called once the gateway can store messages. s receives the
// bridge's inbound topics, and is nil if there are none.
func (o *Upstream) StartBridge(s client.Subscriber) { o.subscriber.Store(&s) }

// HasBridgeID reports whether this gateway is the one that connects with the bridge's client ID.
func (o *Upstream) HasBridgeID() bool {
	return o.cfg.Standalone || o.drainsHere(bridgeAnchor) && !o.Cursors.IsCutOff()
}

// bridgeRole implements mqttsink.Config.Role.
func (o *Upstream) bridgeRole() mqttsink.Role {
	subscriber := o.subscriber.Load()
	switch {
	case subscriber == nil:
	case o.HasBridgeID():
		return mqttsink.Role{Subscriber: *subscriber, Marks: o.isReadBySource()}
	case o.drainsHere(bridgeAnchor) || o.Cursors.drainsOtherThan(bridgeAnchor) || o.dlq.isRetrying():
		// No Local does not cover this second connection.
		return mqttsink.Role{ClientID: o.ClientID() + "-" + o.config.Gateway.Name, Marks: *subscriber != nil || o.isReadBySource()}
	}
	return mqttsink.Role{Standby: true}
}

// isReadBySource reports whether an [[mqtt.source]] subscribes to topics that the bridge sends to the same broker.
func (o *Upstream) isReadBySource() bool {
	m := &o.config.Uplink.MQTT
	for _, s := range o.config.MQTT.Sources {
		if s.URL != m.URL {
			continue
		}
		for _, in := range s.Topics {
			for _, out := range m.Rules().Outbound() {
				if packet.Overlap(in.RemoteFilter(), out.RemoteFilter()) {
					return true
				}
			}
		}
	}
	return false
}

// isCurrent implements mqttsink.Config.Current. It returns false when in doubt, because an old value must not
// replace a newer one upstream.
func (o *Upstream) isCurrent(topic string, payload []byte) bool {
	m, err := o.cfg.Retained.Get(topic)
	if m == nil {
		return err == nil && len(payload) == 0
	}
	return bytes.Equal(m.Payload, payload)
}

// logEnd implements mqttsink.Config.LogEnd.
func (o *Upstream) logEnd(p metadata.PartitionID) int64 {
	if log := o.store.Log(p); log != nil {
		return log.EndOffset()
	}
	return math.MaxInt64
}

// IsInBacklog reports whether this gateway's drain has yet to send the record of a message.
func (o *Upstream) IsInBacklog(m *record.Message) bool {
	if o.Drain == nil {
		return false
	}
	backlog, _ := o.Drain.Undrained(m.Partition, m.Offset+1) // empty if the partition is not drained here
	return len(backlog) > 0 && backlog[len(backlog)-1].To > m.Offset
}

// HasBacklog reports whether this gateway's drain has yet to send any record of a partition.
func (o *Upstream) HasBacklog(p metadata.PartitionID) bool {
	if o.Drain == nil {
		return false
	}
	backlog, _ := o.Drain.Undrained(p, o.logEnd(p))
	return len(backlog) > 0
}

// restorable implements mqttsink.Config.Restorable. It omits topics that the bridge also reads, because the
// broker may have a newer value.
func (o *Upstream) restorable(yield func(*record.Message) bool) {
	rules := o.config.Uplink.MQTT.Topics
	outbound, inbound := rules.ToRemote(), rules.Inbound()
	isInbound := func(topic string) bool {
		return slices.ContainsFunc(inbound, func(r topicmap.Rule) bool { return packet.Match(r.LocalFilter(), topic) })
	}
	for _, log := range o.store.Logs() {
		p := log.Partition()
		if metadata.IsReserved(p.Stream) || !o.drainsHere(p) {
			continue
		}
		topics, err := o.cfg.Retained.Topics(p)
		if err != nil {
			o.log.Warn("retained messages are not sent again over the bridge", "partition", p, "error", err)
		}
		for _, topic := range topics {
			if _, rule := outbound.Map(topic); rule == nil || isInbound(topic) {
				continue
			}
			m, _ := o.cfg.Retained.Get(topic)
			if topic == o.config.Uplink.MQTT.LocalStateTopic { // the stored message predates this connection
				m = &record.Message{Topic: topic, Payload: []byte(client.StateUp), QoS: 1}
			}
			if m != nil && !o.IsInBacklog(m) && !yield(m) {
				return
			}
		}
	}
}

// drainsOtherThan reports whether the site has assigned the drain of any partition but p to this gateway.
func (c *Cursors) drainsOtherThan(p metadata.PartitionID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.drains) > 1 || len(c.drains) == 1 && c.drains[p] == nil
}

// isRetrying reports whether any dead letters are being retried.
func (q *dlq) isRetrying() bool { return len(q.retryingSets()) > 0 }
