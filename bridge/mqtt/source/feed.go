package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/pahoconn"
	"cistern/bridge/record"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

const (
	// maxPacketSize limits the packets that are read whole, in bytes. No batch is larger.
	maxPacketSize = pahoconn.PacketBytesMax
	// messageBytesMax limits the size of topic and payload. pahoconn may have cut off the end of a larger message.
	messageBytesMax = maxPacketSize - 5
)

var errTooLarge = fmt.Errorf("larger than %d bytes", messageBytesMax)

// errSkipped is the result for a message that is not stored, and has been counted.
var errSkipped = errors.New("skipped")

// handle puts a message into the window. It is called for one message after the other. invalid is the reason why the message can't
// become a record, or nil.
func (c *connection) handle(m *inbound, invalid error) {
	if c.ctx.Err() != nil {
		return // the broker sends it again on the next connection
	}
	c.state.received.Add(1)
	canAck := true // without storing the message
	switch {
	case invalid != nil:
		c.reject(m, invalid)
	case c.isOwn(m):
		c.state.returned.Add(1)
	case c.isExtraCopy(&m.Publish):
	default:
		canAck = false
		c.snapshots.classify(m, c.hasIDs)
	}
	// While the disk is full, only the uplink frees it. So a QoS 0 message must not keep the uplink's acknowledgments from being read.
	timeout := c.timing.windowFull
	mayDrop := c.isShared && m.QoS == 0 && c.state.isWaiting()
	if mayDrop {
		timeout = 0
	}
	switch err := c.window.put(c.ctx, m, canAck, timeout); {
	case err == errWindowFull && mayDrop:
		c.dropQoS0(err)
	case err != nil:
		c.fail(err) // the broker sends this message again on the next connection. Later ones must not be stored before it
	}
}

// isOwn reports whether m is a record that the site has sent upstream.
func (c *connection) isOwn(m *inbound) bool {
	mayBeEcho := c.isShared && c.protocol == client.V311 && !m.Retain
	if mayBeEcho {
		return c.echoes.take(&m.Publish, time.Now())
	}
	return c.uplink != nil && c.uplink.Origin.IsOwn(&m.Publish)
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
		switch err := c.store(m, &rec, seq); {
		case err == nil:
			continue // Complete allows the acknowledgement
		case c.ctx.Err() != nil:
			return
		case err != errSkipped:
			c.reject(m, err)
		}
		c.window.allowAck(seq)
		c.window.Flush()
	}
}

// store gives a message its topic on site, and appends it. A message that matches no rule keeps its topic, as in Mosquitto.
func (c *connection) store(m *inbound, rec *batch.Record, seq uint64) error {
	remote := m.Topic
	local, _ := c.toLocal.Map(record.UnsafeString(remote))
	m.Topic = record.UnsafeBytes(local)
	partition, err := c.router.Map(&m.Publish, rec)
	if err != nil {
		return err
	}
	if m.mayBeSnapshot {
		isObsolete, isFirst := c.compare(m, remote)
		if isObsolete {
			c.state.skipped.Add(1)
			return errSkipped
		}
		if isFirst || !c.mayBeQueued() { // a change of a known value is no older than the last connection
			rec.Headers = slices.Insert(rec.Headers, 0, batch.RecordHeader{Key: record.HeaderSnapshot, Value: []byte("1")})
		}
	}
	if c.wouldReturn(local, record.UnsafeString(remote)) {
		rec.Headers = slices.Insert(rec.Headers, 0, batch.RecordHeader{Key: record.HeaderSource, Value: []byte(c.uplink.URL)})
	}
	if m.Retain && c.isShared {
		c.snapshots.noteReceived(remote)
	}
	err = c.append(partition, rec, m.QoS, seq)
	if err == nil && m.Retain {
		track(&c.snapshots.stored, hashOf(m.Topic), hashOf(m.Payload))
	}
	return err
}

// SetUnstored sets the function that gets the QoS 0 records which a full disk has rejected, for the subscribers on site. It must
// not block, nor keep the record. SetUnstored is called before Run.
func (s *Source) SetUnstored(f func(metadata.PartitionID, *batch.Record)) { s.unstored = f }

// dropQoS0 counts a QoS 0 message that the gateway could not store.
func (c *connection) dropQoS0(err error) {
	c.state.dropped.Add(1)
	c.state.setError(fmt.Errorf("mqtt source %s: a QoS 0 message was dropped: %w", c.config.URL, err))
}

// append appends a record, and retries if the gateway refuses it. It returns an error if the record can't be
// stored, if it is refused and has QoS 0, or if the connection has ended.
func (c *connection) append(p metadata.PartitionID, r *batch.Record, qos byte, seq uint64) error {
	pause := retry.Backoff{Min: c.timing.retryMin, Max: c.timing.retryMax}
	for isRetry := false; ; isRetry = true {
		err := c.appender.Append(c.ctx, p, r, c.window, seq)
		switch {
		case err == nil:
			if isRetry {
				c.state.setWaiting("")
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
		if !isRetry {
			c.log.Warn("the gateway can't store messages now; the broker keeps them", "partition", p, "error", err)
		}
		c.state.setWaiting(err.Error())
		if err := pause.Sleep(c.ctx); err != nil {
			return err
		}
	}
}

// acknowledge sends acknowledgements in order of arrival, until ctx ends or the window is finished.
func (c *connection) acknowledge(ctx context.Context) {
	var messages []*inbound
	for {
		var err error
		if messages, err = c.window.ready(ctx, messages); err != nil || len(messages) == 0 {
			return
		}
		c.ack(messages)
		c.window.release(len(messages))
		clear(messages) // frees the payloads
	}
}

// reject counts a message that can never be stored.
func (c *connection) reject(m *inbound, err error) {
	c.state.rejected.Add(1)
	text := fmt.Sprintf("message on topic %.100q: %v", m.Topic, err) // without its size, since a large payload was cut off
	c.state.set(func(s *Status) { s.LastRejected = text })
	c.rejected.Warn("a message can't be stored and was acknowledged", incident.MessagesMissed.Attr(), "reason", err, "message", text)
}
