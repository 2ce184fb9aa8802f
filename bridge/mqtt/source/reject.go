package source

import (
	"errors"
	"fmt"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// This file handles the messages that can't become a record in their stream. The broker deletes what is acknowledged, so
// they are kept for an operator first, like those of devices.

var (
	errUnmatched = errors.New("no rule in the bridge's topics lets it in")
	errReplayed  = errors.New("it is marked as replayed, which would hide it from the site; to accept replays, grant `topic write " +
		auth.MirrorTopic + "` in acl_file to a user with the bridge's name")
)

// notReadWhole is why an oversized or malformed packet is not kept.
const notReadWhole = "it can't be read whole"

// Keeper provides the space for rejected messages, like mqtt.Keeper.
type Keeper interface {
	Reserve(from quota.Principal, client string, size int) error
	HasSpace(from quota.Principal, client string) bool
}

// checkCopy returns an error if a record is marked as a copy without permission. The mark hides a record from the site, so
// it takes the same permission as from a device. Removing it instead would make devices here execute the old commands that
// another site replays to that broker.
func (c *Config) checkCopy(r *batch.Record) error {
	if record.IsCopy(r) && !auth.MayMirror(c.Permissions) {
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
		c.withhold(m, invalid, notReadWhole)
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
	err := c.reserve(&rec)
	if err == nil {
		err = c.append(partition, string(m.Topic), &rec, m.QoS, seq)
	}
	switch {
	case err == nil:
		c.reject(m, rejectErr.Error())
		return nil
	case c.ctx.Err() != nil:
		return err
	case errors.Is(err, ingest.ErrTooLarge):
		c.withhold(m, rejectErr, problem.TooLargeToKeep)
	case errors.Is(err, ingest.ErrFull):
		c.withhold(m, rejectErr, problem.NoSpaceToKeep)
	default:
		c.withhold(m, rejectErr, "it can't be kept now: "+err.Error())
	}
	return errSkipped
}

var errSpaceToKeep = errors.New("reconnecting, so that the broker resends the rejected messages that could not be kept")

// spaceInterval is how often a connection that has withheld acknowledgments checks for space, and reports that.
const spaceInterval = 5 * time.Second

// reserve reserves the space for a rejected message. Once that has failed, it fails for the rest of the connection, to keep them
// in order. The connection ends when there is space.
func (c *connection) reserve(r *batch.Record) error {
	keeper := c.config.Keeper
	if keeper == nil || c.reserveErr != nil {
		return c.reserveErr
	}
	from := quota.Principal{User: c.config.Name}
	if c.reserveErr = keeper.Reserve(from, c.config.Name, batch.SingleRecordSize(r)); c.reserveErr != nil {
		go func() {
			for retry.Sleep(c.ctx, spaceInterval) == nil {
				if keeper.HasSpace(from, c.config.Name) {
					c.fail(errSpaceToKeep)
				}
			}
		}()
	}
	return c.reserveErr
}

// withhold leaves a message that can't be kept with the broker, by not acknowledging it. Later ones still are.
func (c *connection) withhold(m *inbound, rejectErr error, because string) {
	m.isWithheld = true
	reason := rejectErr.Error()
	if m.QoS > 0 {
		reason = problem.Withheld(reason, because)
		c.firstWithheld.Do(func() { go c.keepReporting() })
	}
	c.reject(m, reason)
}

// keepReporting keeps withheld messages in the status until the connection ends. Each takes one of the broker's places for
// messages in flight, and once those are gone, the bridge receives nothing that could cause another report.
func (c *connection) keepReporting() {
	for c.config.Report != nil && retry.Sleep(c.ctx, spaceInterval) == nil {
		c.config.Report(problem.Problem{Kind: problem.MessagesWithheld, Client: "bridge " + c.config.Name, IsOngoing: true})
	}
}

// reject counts and reports a message that can't be stored in its stream.
func (c *connection) reject(m *inbound, reason string) {
	kind := problem.MessagesRejected
	if m.isWithheld && m.QoS > 0 {
		kind = problem.MessagesWithheld
	}
	c.state.rejected.Add(1)
	text := fmt.Sprintf("message on topic %.100q: %s", m.Topic, reason) // the size is omitted, since a large payload has been truncated
	c.state.set(func(s *status.BridgeInbound) { s.LastRejected = text })
	c.rejected.Warn("a message was rejected", "message", text)
	if c.config.Report != nil {
		c.config.Report(problem.Problem{Kind: kind, Client: "bridge " + c.config.Name, Topic: string(m.Topic), Reason: reason})
	}
}
