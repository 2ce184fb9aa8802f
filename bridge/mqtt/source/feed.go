package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/pahoconn"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

const (
	// maxPacketSize is the size in bytes of the largest packet that is read in full. No batch can be larger.
	maxPacketSize = pahoconn.MaxPacketBytes
	// maxMessageBytes limits the combined size of topic and payload. A larger message may have been truncated
	// by pahoconn.
	maxMessageBytes = maxPacketSize - 5
)

var errTooLarge = fmt.Errorf("larger than %d bytes", maxMessageBytes)

// errSkipped is returned for a message that is not stored and has already been counted.
var errSkipped = errors.New("skipped")

// handle puts a message into the window. Calls must not be concurrent. invalid is the reason that the message
// cannot become a record, or nil.
func (c *connection) handle(m *inbound, invalid error) {
	if c.ctx.Err() != nil {
		return // the broker redelivers it on the next connection
	}
	if c.overflowed.Load() && m.QoS > 0 {
		return // likewise
	}
	c.state.received.Add(1)
	canAck := true // there is nothing to store
	switch _, rule := c.toLocal.Map(record.UnsafeString(m.Topic)); {
	case rule == nil: // a broker can send any topic, whatever the subscriptions
		c.state.unmatched.Add(1)
		c.rejected.Warn("the broker has sent a message that no rule lets in", "topic", fmt.Sprintf("%.100s", m.Topic))
		canAck = c.refuseUnmatched(m, invalid)
	case invalid != nil:
		c.withhold(m, invalid, notReadWhole)
	case c.isOwn(m):
		c.state.returned.Add(1)
	case c.isExtraCopy(&m.Publish):
	default:
		canAck = false
		c.snapshots.classify(m, c.hasIDs)
	}
	// While the disk is full, a QoS 0 message must not block the reading of the sink's acknowledgments.
	timeout := c.timing.windowFull
	mayDrop := c.shared && m.QoS == 0 && c.state.isBlocked()
	if mayDrop {
		timeout = 0
	}
	switch err := c.window.put(c.ctx, m, canAck, timeout); {
	case err == errWindowFull && mayDrop:
		c.dropQoS0(err)
	case err == errWindowFull && c.shared && m.QoS > 0:
		c.overflowed.Store(true)
		c.endOverflow()
	case err != nil:
		c.fail(err) // the broker redelivers this message on the next connection; later ones must not be stored before it
	}
}

// endOverflow closes a connection that has ignored messages, once the earlier ones are stored.
func (c *connection) endOverflow() {
	if c.overflowed.Load() && c.window.len() == 0 {
		c.fail(errWindowFull)
	}
}

// isOwn reports whether m is a record that this site has sent.
func (c *connection) isOwn(m *inbound) bool {
	mayBeEcho := c.shared && c.protocol == client.V311 && !m.Retain
	if mayBeEcho {
		return c.echoes.take(&m.Publish, time.Now())
	}
	return c.config.Origin.IsOwn(&m.Publish) || c.config.Origin.OfBridges().IsOwn(&m.Publish)
}

// feed appends the messages of the window in order, one at a time.
func (c *connection) feed() {
	var rec batch.Record
	for {
		seq, m, err := c.window.next(c.ctx)
		if err != nil {
			return
		}
		rec = batch.Record{Headers: rec.Headers[:0]}
		err = c.store(m, &rec, seq)
		if isRejected := err != nil && err != errSkipped && c.ctx.Err() == nil; isRejected {
			err = c.keep(m, err, seq)
		}
		switch {
		case err == nil:
			continue // Complete will allow the acknowledgment
		case c.ctx.Err() != nil:
			return
		}
		c.window.allowAck(seq)
		c.window.Flush()
	}
}

// store maps a message to its local topic and appends it.
func (c *connection) store(m *inbound, rec *batch.Record, seq uint64) error {
	remote := m.Topic
	local, rule := c.toLocal.Map(record.UnsafeString(remote))
	if rule == nil {
		return errUnmatched
	}
	m.Topic = record.UnsafeBytes(local)
	defer func() { m.Topic = remote }() // keep needs it
	partition, err := c.router.Map(&m.Publish, rec)
	if err != nil {
		return err
	}
	if err := c.config.checkCopy(rec); err != nil {
		return err
	}
	if m.mayBeSnapshot {
		isObsolete, first := c.compare(m, remote)
		if isObsolete {
			c.state.skipped.Add(1)
			return errSkipped
		}
		if first || !c.mayBeQueued() { // a change to a known value is no older than the previous connection
			rec.Headers = slices.Insert(rec.Headers, 0, batch.RecordHeader{Key: record.HeaderSnapshot, Value: []byte("1")})
		}
	}
	c.addOrigin(rec, remote)
	if m.Retain && c.shared {
		c.snapshots.markReceived(remote)
	}
	err = c.append(partition, local, rec, m.QoS, seq)
	if err == nil && m.Retain {
		track(&c.snapshots.stored, hashBytes(m.Topic), hashBytes(m.Payload))
	}
	return err
}

// addOrigin adds the headers that keep a message from going back to where it came from.
func (c *connection) addOrigin(rec *batch.Record, remote []byte) {
	rec.Headers = slices.Insert(rec.Headers, 0, batch.RecordHeader{Key: record.HeaderBridge, Value: record.UnsafeBytes(c.config.Name)})
	// The upstream already has it, and sites that read each other's topics would pass it back and forth.
	if c.isFromUpstream && strings.HasPrefix(record.UnsafeString(remote), c.uplink.Prefix) {
		rec.Headers = slices.Insert(rec.Headers, 0, batch.RecordHeader{Key: record.HeaderSource, Value: []byte(c.uplink.URL)})
	}
}

// SetUnstored sets the function that passes QoS 0 records to local subscribers when they are rejected because
// the disk is full. f must not block or retain the record. SetUnstored must be called before Run.
func (s *Source) SetUnstored(f func(metadata.PartitionID, *batch.Record)) { s.unstored = f }

// dropQoS0 counts a QoS 0 message that the gateway could not store.
func (c *connection) dropQoS0(err error) {
	c.state.dropped.Add(1)
	c.state.setError(fmt.Errorf("a QoS 0 message was dropped: %w", err))
}

// append appends a record, retrying while the gateway rejects it. It returns an error if the record does not fit
// its stream, if a QoS 0 record is rejected, or if the connection has closed.
func (c *connection) append(p metadata.PartitionID, topic string, r *batch.Record, qos byte, seq uint64) error {
	// The broker waits for acknowledgments, which are sent in order, and for space in the window.
	from := ingest.Sender{Topic: topic, HasUnacked: qos > 0}
	if qos == 0 && !c.window.isHalfFull() {
		from.Patience = ingest.Unawaited
	}
	backoff := retry.Backoff{Min: c.timing.minRetry, Max: c.timing.maxRetry}
	for retry := false; ; retry = true {
		err := c.appender.AppendFrom(c.ctx, from, p, r, c.window, seq)
		switch {
		case err == nil:
			if retry {
				c.state.setBlocked("")
			}
			return nil
		case errors.Is(err, ingest.ErrTooLarge) || c.ctx.Err() != nil:
			return err
		case qos == 0:
			if errors.Is(err, ingest.ErrFull) && c.unstored != nil {
				c.unstored(p, r)
			}
			c.dropQoS0(err)
			return errSkipped
		}
		if !retry {
			c.log.Warn("the gateway can't store messages now; the broker keeps them", "partition", p, "error", err)
		}
		c.state.setBlocked(err.Error())
		if err := backoff.Sleep(c.ctx); err != nil {
			return err
		}
	}
}

// acknowledge sends acknowledgments in order of arrival, until ctx is canceled or the window is finished.
func (c *connection) acknowledge(ctx context.Context) {
	var messages []*inbound
	for {
		var err error
		if messages, err = c.window.ready(ctx, messages); err != nil || len(messages) == 0 {
			return
		}
		n := len(messages)
		c.ack(slices.DeleteFunc(messages, func(m *inbound) bool { return m.isWithheld }))
		c.window.release(n)
		c.endOverflow()
		clear(messages) // frees the payloads
	}
}
