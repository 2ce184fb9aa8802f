package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/status"
	"cistern/gossip/base/retry"
)

const (
	// maxFiltersPerPacket is the limit imposed by AWS IoT Core, which closes the connection after a larger
	// SUBSCRIBE.
	maxFiltersPerPacket = 8
	// sendNoRetained is the subscription option Retain Handling = 2 (MQTT 5, section 3.8.3.1).
	sendNoRetained packet.Options = 2 << 4
)

// Subscription identifiers (MQTT 5, section 3.8.2.1.2) show why the broker sent a message.
const (
	// idSnapshot is a bit that is set in an identifier until the broker has queued its retained messages; see
	// snapshots.
	idSnapshot = 1
	// idPlain is the identifier of all subscriptions that do not use their subscription.overlapID.
	idPlain = 2
)

// subscription is a topic filter on the broker.
type subscription struct {
	filter string
	qos    byte

	// overlaps lists the earlier filters that match some of the same topics. An MQTT 5 broker may send such a
	// message once per subscription. The copies for this subscription then carry overlapID, which is used
	// only if the broker has granted the earlier filters.
	overlaps  []string
	overlapID uint32
	// cover is a subscription that matches every topic of this one with at least the same QoS, or nil.
	// Without identifiers, the source avoids duplicates by subscribing to this one only if the broker rejects
	// the cover.
	cover *subscription
}

// request is a SUBSCRIBE.
type request struct {
	subscriptions []*subscription
	options       packet.Options // in addition to the QoS
	id            uint32         // 0 for none
}

// subscriptionsFor returns the subscriptions for the inbound rules. They are sorted by descending QoS, since
// the broker may drop the copy for a lower QoS.
func subscriptionsFor(rules topicmap.Rules) (all []*subscription) {
	rules = rules.Inbound()
	slices.SortStableFunc(rules, func(a, b topicmap.Rule) int { return cmp.Compare(b.QoS, a.QoS) })
	// The session may hold messages for subscriptions from an earlier config. The checksum keeps their
	// identifiers from being mistaken for the current ones.
	sum := crc32.ChecksumIEEE(fmt.Append(nil, rules))
	for _, r := range rules {
		s := &subscription{filter: r.RemoteFilter(), qos: byte(r.QoS), overlapID: 1<<27 | sum>>14<<9 | uint32(len(all))<<1}
		for _, earlier := range all {
			if packet.Overlap(earlier.filter, s.filter) {
				s.overlaps = append(s.overlaps, earlier.filter)
			}
		}
		if !slices.Contains(s.overlaps, s.filter) {
			all = append(all, s)
		}
	}
	for _, s := range all {
		for _, wide := range all {
			isWider := wide != s && wide.qos >= s.qos && topicmap.Covers(wide.filter, s.filter)
			if isWider && (s.cover == nil || topicmap.Covers(wide.filter, s.cover.filter)) {
				s.cover = wide
			}
		}
	}
	return all
}

// isExtraCopy reports whether p is a duplicate: the broker sent it only for subscriptions that overlap an
// earlier one, for which it also sends p.
func (s *Source) isExtraCopy(p *packet.Publish) bool {
	ids := p.Properties.Subscriptions()
	for _, id := range ids {
		i := slices.IndexFunc(s.subscriptions, func(sub *subscription) bool { return sub.overlapID == id&^idSnapshot })
		if i < 0 || !slices.ContainsFunc(s.subscriptions[i].overlaps, func(filter string) bool { return packet.Match(filter, p.Topic) }) {
			return false
		}
	}
	return len(ids) > 0
}

// subscribeAll subscribes to all topics, and returns when the connection closes. It retries rejected filters,
// since an operator may change the broker's ACL.
func (c *connection) subscribeAll() error {
	results := map[string]status.BridgeSubscription{}
	granted := func(s *subscription) bool { return results[s.filter].Granted }
	for {
		var covered []*subscription
		todo := slices.DeleteFunc(slices.Clone(c.subscriptions), func(s *subscription) bool {
			isCovered := s.cover != nil && !c.hasIDs
			if isCovered && !granted(s) {
				covered = append(covered, s)
			}
			return isCovered || granted(s)
		})
		if err := c.subscribeEach(todo, results); err != nil {
			return err
		}
		for _, s := range covered {
			if granted(s.cover) {
				results[s.filter] = status.BridgeSubscription{Filter: s.filter, Granted: true, QoS: results[s.cover.filter].QoS}
			}
		}
		if err := c.subscribeEach(slices.DeleteFunc(covered, granted), results); err != nil {
			return err
		}
		c.setSubscriptions(results)
		done := !slices.ContainsFunc(c.subscriptions, func(s *subscription) bool { return !granted(s) })
		if done || retry.Sleep(c.ctx, c.timing.resubscribe) != nil {
			<-c.ctx.Done()
			return context.Cause(c.ctx)
		}
	}
}

// subscribeEach subscribes in as few packets as possible, and adds the broker's responses to results.
func (c *connection) subscribeEach(todo []*subscription, results map[string]status.BridgeSubscription) error {
	for len(todo) > 0 {
		n := c.batchSize(todo)
		if err := c.subscribeBatch(todo[:n], results); err != nil {
			return err
		}
		todo = todo[n:]
	}
	return nil
}

// batchSize returns how many of the subscriptions go into the next SUBSCRIBE, in which they all share one
// identifier.
func (c *connection) batchSize(next []*subscription) int {
	next = next[:min(len(next), maxFiltersPerPacket)]
	if i := slices.IndexFunc(next, func(s *subscription) bool { return len(s.overlaps) > 0 }); i >= 0 && c.hasIDs {
		return max(i, 1)
	}
	return len(next)
}

// subscribeBatch does the work of subscribeEach for one packet.
func (c *connection) subscribeBatch(batch []*subscription, results map[string]status.BridgeSubscription) error {
	requests := []request{{subscriptions: batch}}
	if c.protocol == client.V5 {
		requests[0].options = packet.BridgeOptions
	}
	if c.hasIDs {
		id := uint32(idPlain)
		first := batch[0]
		limited := func(filter string) bool {
			return results[filter].QoS < min(first.qos, c.maxQoS) || !results[filter].Granted
		}
		if len(first.overlaps) > 0 && !slices.ContainsFunc(first.overlaps, limited) {
			id = first.overlapID
		}
		requests = []request{{batch, packet.BridgeOptions, id | idSnapshot}, {batch, packet.BridgeOptions | sendNoRetained, id}}
	}
	codes, err := c.awaitSuback(requests)
	if err != nil {
		return err
	}
	if len(codes) != len(batch) {
		return fmt.Errorf("%w: SUBACK has %d reason codes for %d filters", client.ErrProtocol, len(codes), len(batch))
	}
	for i, s := range batch {
		result := status.BridgeSubscription{Filter: s.filter, Granted: true, QoS: codes[i]}
		switch {
		case codes[i] > 2:
			result = status.BridgeSubscription{Filter: s.filter, Error: fmt.Sprintf("the broker rejected the subscription (%s): check its ACL", packet.Reason(codes[i]))}
		case result.QoS == 0 && s.qos > 0:
			result.Error = fmt.Sprintf("the broker granted QoS 0 instead of %d: it may lose messages", s.qos)
		}
		if result.Error != "" {
			c.log.Error("subscription rejected or limited", "filter", s.filter, "error", result.Error)
			c.state.setError(fmt.Errorf("topic %q: %s", s.filter, result.Error))
		}
		results[s.filter] = result
	}
	return nil
}

// awaitSuback sends the requests and returns the reason codes of the last one.
func (c *connection) awaitSuback(requests []request) ([]byte, error) {
	result, err := c.subscribe(requests...)
	if err != nil {
		return nil, fmt.Errorf("subscribe: %w", err)
	}
	timeout := c.timing.subscribe
	if c.shared {
		timeout = c.timing.sharedSubscribe
	}
	for {
		received := c.state.received.Load()
		select {
		case codes := <-result:
			return codes, nil
		case <-c.ctx.Done():
			return nil, context.Cause(c.ctx)
		case <-time.After(timeout):
		}
		if c.state.received.Load() == received { // otherwise SUBACK may be queued behind the messages
			return nil, errors.New("subscribe: the broker did not respond")
		}
	}
}

// setSubscriptions records the broker's responses in the status.
func (c *connection) setSubscriptions(results map[string]status.BridgeSubscription) {
	var all []status.BridgeSubscription
	for _, s := range c.subscriptions {
		all = append(all, results[s.filter])
	}
	c.state.set(func(st *status.BridgeInbound) { st.Subscriptions = all })
}
