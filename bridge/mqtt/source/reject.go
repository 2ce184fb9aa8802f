package source

import (
	"errors"
	"fmt"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// This file handles the messages that can't become a record in their stream. The broker deletes what is acknowledged, so
// they are kept for an operator first, like those of devices.

var (
	errUnmatched = errors.New("no rule in the bridge's topics lets it in")
	errReplayed  = errors.New("it is marked as replayed, which would hide it from the site; to accept replays, grant `topic write " +
		auth.MirrorTopic + "` in acl_file to a user with the bridge's name")
)

// Keeper provides the space for rejected messages, like mqtt.Keeper.
type Keeper interface {
	Reserve(from quota.Principal, client string, size int) error
}

// checkCopy returns an error if a record is marked as a copy without permission. The mark hides a record from the site, so
// it takes the same permission as from a device. Removing it instead would make devices here execute the old commands that
// another site replays to that broker.
func (c *Config) checkCopy(r *batch.Record) error {
	if record.IsCopy(r) && (c.Permissions == nil || !c.Permissions.MayPublish(auth.MirrorTopic)) {
		return errReplayed
	}
	return nil
}

// LocalTopic returns the topic under which a source would now store a message that was rejected, or an error if it would not.
func (c *Config) LocalTopic(rejected *batch.Record) (string, error) {
	local, rule := c.Topics.ToLocal().Map(string(rejected.Key))
	if rule == nil {
		return "", errUnmatched
	}
	return local, c.checkCopy(rejected)
}

// refuseUnmatched handles a message that no rule lets in, and reports whether that is all. Such messages usually come from the
// subscription of an earlier config, and would fill the space for rejected ones. MQTT 5 can tell the broker so.
func (c *connection) refuseUnmatched(m *inbound, invalid error) (isDone bool) {
	switch {
	case m.QoS == 0:
	case c.protocol == client.V5:
		m.reason = packet.NotAuthorized
	case invalid != nil:
		c.withhold(m, invalid)
	default:
		return false
	}
	return true
}

// keep appends a rejected message to the kept ones, under its remote topic. It returns errSkipped if the message is not kept.
func (c *connection) keep(m *inbound, rejectErr error, seq uint64) error {
	if m.QoS == 0 {
		c.reject(m, rejectErr.Error())
		return errSkipped
	}
	var rec batch.Record
	partition := c.router.MapRejected(&m.Publish, rejectErr.Error(), &rec)
	c.addOrigin(&rec, m.Topic)
	switch err := c.append(partition, string(m.Topic), &rec, m.QoS, seq); {
	case err == nil:
		c.reject(m, rejectErr.Error())
	case c.ctx.Err() != nil:
		return err
	default:
		c.withhold(m, rejectErr)
		return errSkipped
	}
	return nil
}

// reserve reserves the space for a record, if it is a rejected message.
func (c *connection) reserve(p metadata.PartitionID, r *batch.Record) error {
	if !metadata.IsKept(p.Stream) || c.config.Keeper == nil {
		return nil
	}
	return c.config.Keeper.Reserve(quota.Principal{User: c.config.Name}, c.config.Name, batch.SingleRecordSize(r))
}

// withhold leaves a message that can't even be kept with the broker, by not acknowledging it. Later ones still are.
func (c *connection) withhold(m *inbound, rejectErr error) {
	m.isWithheld = true
	reason := rejectErr.Error()
	if m.QoS > 0 {
		reason += "; it can't be kept, so it gets no acknowledgment and stays with the broker"
	}
	c.reject(m, reason)
}

// reject counts and reports a message that can't be stored in its stream.
func (c *connection) reject(m *inbound, reason string) {
	c.state.rejected.Add(1)
	text := fmt.Sprintf("message on topic %.100q: %s", m.Topic, reason) // the size is omitted, since a large payload has been truncated
	c.state.set(func(s *status.BridgeInbound) { s.LastRejected = text })
	c.rejected.Warn("a message was rejected", "message", text)
	if c.config.Report != nil {
		c.config.Report(problem.Problem{Kind: problem.MessagesRejected, Client: "bridge " + c.config.Name, Topic: string(m.Topic), Reason: reason})
	}
}
