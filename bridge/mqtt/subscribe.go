package mqtt

import (
	"errors"
	"strings"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/gossip/metadata"
)

// subscribe handles a SUBSCRIBE. The SUBACK carries a reason code for each filter.
func (c *conn) subscribe(body []byte) error {
	var p packet.Subscribe
	if err := p.Decode(c.version, body); err != nil {
		return err
	}
	if err := c.rejectLoop(&p); err != nil {
		return err
	}
	c.awaitPublished()
	var filters []string
	for filter := range p.Filters() {
		if len(filters) < c.s.limits.Subscriptions {
			filters = append(filters, string(filter))
		}
	}
	defer c.awaitInterest(filters)()
	c.mu.Lock()
	c.paused = true
	c.mu.Unlock()
	changed := map[int]string{} // filters of new subscriptions, by their index in the packet
	ack := packet.Suback{PacketID: p.PacketID}
	id := p.Properties.Number(packet.SubscriptionIdentifier, 0)
	for filter, options := range p.Filters() {
		if err := c.checkStop(); err != nil { // each filter can take seconds while a partition is unreadable
			return err
		}
		if c.bridge {
			options |= packet.BridgeOptions
		}
		sub := packet.Subscription{Filter: string(filter), Options: options, ID: id}
		reason := packet.QuotaExceeded
		saved := false
		if len(ack.Reasons) < c.s.limits.Subscriptions { // bounds the time spent on a packet with many filters
			saved = c.reader != nil && c.reader.Find(sub.Filter) == sub && !c.unsaved[sub.Filter]
			reason = c.subscribeOne(sub)
		}
		if !reason.Failed() && !saved {
			changed[len(ack.Reasons)] = sub.Filter
			delete(c.unsaved, sub.Filter)
		}
		ack.Reasons = append(ack.Reasons, byte(reason))
	}
	if c.reader != nil {
		c.reader.EndRequest()
	}
	reason := ""
	if len(changed) > 0 && c.saveSubscriptions() != nil {
		reason = "the subscription is valid for this connection, but can't be saved with the session right now"
		for i, filter := range changed {
			ack.Reasons[i] = byte(packet.UnspecifiedError)
			c.markUnsaved(filter)
		}
	}
	c.queueSuback(&ack, packet.TypeSuback, reason)
	return nil
}

// awaitPublished waits for the QoS 1 and 2 messages that the client published before its SUBSCRIBE to be committed.
// Otherwise the new subscription would receive all of them, rather than only the retained ones.
func (c *conn) awaitPublished() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.awaitAcksBriefly(func() bool { return c.acks.Len() > 0 && c.checkStop() == nil })
}

// awaitInterest does the same for the messages of all clients that are retained or waiting to share a commit,
// here and on gateways with a write budget. release must be called once the subscriptions exist.
func (c *conn) awaitInterest(filters []string) (release func()) {
	var allowed []string
	for _, filter := range filters {
		if c.maySubscribe(filter) {
			allowed = append(allowed, topicFilter(filter))
		}
	}
	return c.s.config.Interest.AwaitLive(c.ctx, allowed)
}

func (c *conn) subscribeOne(s packet.Subscription) packet.Reason {
	filter := s.Filter
	c.forgetDenied(func(denied string) bool { return denied == filter })
	switch {
	case strings.Count(filter, "/") >= maxTopicLevels:
		return packet.TopicFilterInvalid
	case strings.HasPrefix(filter, packet.SharedPrefix) && fanout.SharedFilter(filter) == "":
		return packet.TopicFilterInvalid
	case !c.maySubscribe(filter):
		c.deny(s)
		return packet.NotAuthorized
	case c.s.config.Logs == nil:
		return packet.ImplementationSpecificError
	}
	c.expectDeliveries(nil)
	if c.reader.Count() >= c.s.limits.Subscriptions && !c.reader.Has(filter) {
		return packet.QuotaExceeded
	}
	partitions := c.s.partitions(topicFilter(filter))
	c.s.extendSubscriptions()
	switch err := c.reader.Subscribe(s, partitions); {
	case errors.Is(err, packet.ErrNoMemory): // already reported
		return packet.QuotaExceeded
	case errors.Is(err, fanout.ErrShapes):
		c.report(problem.Problem{Kind: problem.SubscriptionsRejected, Topic: filter, Reason: err.Error()})
		return packet.QuotaExceeded
	case err != nil:
		c.s.limiter.Warn("mqtt: can't subscribe", "client", c.client, "filter", displayName(filter), "error", err)
		return packet.UnspecifiedError
	}
	c.noLocal = c.noLocal || s.Options.NoLocal()
	return packet.Reason(s.Options.QoS())
}

// expectDeliveries creates the reader and the delivery queue. positions comes from a restored session, and is
// otherwise nil.
func (c *conn) expectDeliveries(positions map[metadata.PartitionID]int64) {
	if c.reader != nil {
		return
	}
	c.usedLocally.Store(true)
	c.reader = c.s.fanout.Join(c, c.client, positions)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deliveries = &deliveries{reader: c.reader, hasSession: c.expiry != 0}
}

// unsubscribe handles an UNSUBSCRIBE. The UNSUBACK carries a reason code for each filter.
func (c *conn) unsubscribe(body []byte) error {
	var p packet.Unsubscribe
	if err := p.Decode(c.version, body); err != nil {
		return err
	}
	ack := packet.Suback{PacketID: p.PacketID}
	changed := false
	for filter := range p.Filters() {
		reason := packet.NoSubscriptionExisted
		if c.removeSubscription(string(filter)) {
			reason = packet.Success
			changed = true
		}
		ack.Reasons = append(ack.Reasons, byte(reason))
	}
	if changed {
		_ = c.saveSubscriptions() // it logs its error
	}
	c.queueSuback(&ack, packet.TypeUnsuback, "")
	return nil
}

// removeSubscription removes a subscription. It reports whether the client had one with this filter.
func (c *conn) removeSubscription(filter string) bool {
	delete(c.unsaved, filter)
	c.forgetDenied(func(denied string) bool { return denied == filter })
	return c.reader != nil && c.reader.Unsubscribe(filter)
}

// markUnsaved makes the next SUBSCRIBE with this filter save the session.
func (c *conn) markUnsaved(filter string) {
	if c.unsaved == nil {
		c.unsaved = map[string]bool{}
	}
	c.unsaved[filter] = true
}

// queueSuback queues a SUBACK or UNSUBACK.
func (c *conn) queueSuback(ack *packet.Suback, t packet.Type, reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.clientLimits.wantsProblemInfo {
		reason = ""
	}
	c.respondWithReason(&ack.Properties, reason, func(b []byte) []byte { return ack.AppendTo(b, c.version, t) })
	c.paused = false
	c.fillOutput()
}
