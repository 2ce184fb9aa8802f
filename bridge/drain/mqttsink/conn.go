package mqttsink

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

const (
	// outBytes is the size of the write buffer.
	outBytes = 16 << 10
	// checkInterval is how often checkLiveness is called. busyCheckInterval applies instead while messages are
	// in flight.
	checkInterval     = 5 * time.Second
	busyCheckInterval = 500 * time.Millisecond
	// stallTime is how long, beyond the round-trip time, messages in flight may go without a response before
	// a PINGREQ is sent after them.
	stallTime = 500 * time.Millisecond
	// queuedBytes is how much data a broker, a proxy or TLS may buffer before the next message is processed.
	queuedBytes = 64 << 10
)

var (
	errNoAck   = errors.New("the broker did not acknowledge a message in time: its log may have the reason, such as a full disk or queue")
	errDropped = fmt.Errorf("%w, or a rate limit", errNoAck)
)

// conn is one connection to the broker. All flows share it.
//
// One goroutine runs read and the packet handlers, and another runs watch. The goroutines of the queues, or
// of Post, call publish and await. All methods except write do their own locking. The lock order is writing,
// then mu.
type conn struct {
	// Immutable once the goroutines have started.
	sink     *Sink
	ctx      context.Context // canceled when the connection closes
	net      net.Conn
	mqtt     *client.Conn
	receiver client.Receiver // the receiver of Config.Subscriber, or nil
	negotiated
	window  *window
	opened  time.Time
	sending chan struct{} // wakes watch when a message is sent while none is in flight

	isReplacement bool // see Sink.isReplacing

	// Owned by the reader goroutine.
	in       *packet.Reader
	releases bool // there are PUBRELs in the write buffer

	writing  sync.Mutex // guards the fields up to mu
	out      *bufio.Writer
	packet   []byte // reusable buffer for encoding packets
	writeErr error  // the first write error

	// mu guards the fields below. A message is tracked from before it is written until its final response.
	// Messages are written in the order of their numbers, because publish also holds writing.
	mu               sync.Mutex
	inflight         map[uint16]*inflightMsg // by packet identifier
	bytes            int                     // total size of the messages in flight
	lastID           uint16                  // most recently used packet identifier
	sent             int64                   // number of messages sent
	afterQoS0        int64                   // a response to a message with this number or a higher one shows that the broker has read all at QoS 0
	highestResponded int64                   // highest number of any message that has a response
	progress         time.Time               // when the last response arrived, or when a message was sent with none in flight
	received         time.Time               // when the last packet from the broker arrived
	pinged           bool                    // a PINGREQ has been sent since then
	receivedBytes    int64                   // mqtt.BytesReceived after the last packet, or at the last check
	rejected         bool                    // the last response was a rejection, after which some brokers close the connection
	acked            int64                   // number of messages that the broker has accepted
	pings            pings
	aliases          aliases
}

// pings tracks how far the broker has read. A PINGRESP proves that it has received every message sent before
// the PINGREQ.
type pings struct {
	open   int       // PINGREQs without a response
	last   int64     // number of the last message before the latest PINGREQ
	read   int64     // number of the last message that the broker is known to have read
	readAt time.Time // when that became known

	answered chan struct{} // signaled when open drops to 0; may be nil
}

// inflightMsg is a record that has been sent or is about to be.
type inflightMsg struct {
	offset                       int64
	topic                        string
	payloadBytes                 int
	mode                         sendMode
	credit                       credit
	paced                        *pace.Reservation // nil except in a bridge
	qos                          byte
	retained, triesWithoutRetain bool       // see retainSupport
	number                       int64      // position of the message on its connection, starting at 1
	at                           time.Time  // when it was sent
	result                       chan error // receives nil once the broker has accepted the record

	// Guarded by conn.mu.
	defines  *alias // the topic alias that the message defines, or nil
	released bool   // QoS 2: PUBREC has arrived
}

// describe wraps err with the record's offset and topic.
func (m *inflightMsg) describe(err error) error {
	return fmt.Errorf("the record at offset %d for topic %.200q: %w", m.offset, m.topic, err)
}

func newConn(s *Sink, c *client.Conn) *conn {
	return &conn{sink: s, mqtt: c, net: c.Net, in: c.In, out: bufio.NewWriterSize(c.Net, outBytes), negotiated: negotiated{version: c.Protocol.Version()},
		inflight: map[uint16]*inflightMsg{}, received: time.Now(), opened: time.Now(), sending: make(chan struct{}, 1)}
}

// publish sends a message, possibly replacing its topic with an alias. The message may stay buffered until
// the next flush.
func (c *conn) publish(p *packet.Publish, f *inflightMsg) {
	if c.receiver != nil {
		c.receiver.Publishing(p)
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	if p.QoS == 0 {
		if f.mode != checked {
			c.mu.Lock()
			c.afterQoS0 = c.sent + 1
			c.mu.Unlock()
		}
		c.write(p.AppendTo(nil, c.version))
		c.write(nil)
		if f.mode == checked { // the publisher determines its result
			return
		}
		f.mode = unacknowledged
		f.result <- nil
		return
	}
	c.mu.Lock()
	for c.lastID = c.lastID%client.MaxPublishID + 1; c.inflight[c.lastID] != nil; c.lastID = c.lastID%client.MaxPublishID + 1 { // the window is smaller than the number of identifiers
	}
	if len(c.inflight) == 0 {
		c.progress = time.Now()
		chans.Wake(c.sending)
	}
	c.sent++
	f.number = c.sent
	f.at = time.Now()
	f.qos = p.QoS
	f.retained = p.Retain
	c.inflight[c.lastID] = f
	c.bytes += f.credit.bytes
	p.PacketID = c.lastID
	f.defines = c.aliases.apply(p, c.maxSize)
	c.mu.Unlock()
	c.packet = p.AppendTo(c.packet[:0], c.version)
	c.write(c.packet)
	if f.number == 1 {
		c.write(nil) // sent in its own segment, it measures the round-trip time of the idle link
	}
	if cap(c.packet) > outBytes {
		c.packet = nil
	}
}

// flush flushes the write buffer. Callers must flush before waiting for a response.
func (c *conn) flush() {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write(nil)
}

// send implements client.Shared.Send.
func (c *conn) send(packets []byte) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write(packets)
	c.write(nil)
	return c.writeErr
}

// write writes a packet to the buffer, or flushes the buffer if packet is nil. After a write error, the
// reader gets closeTimeout to read the broker's DISCONNECT, which contains the reason. The caller must hold
// c.writing.
func (c *conn) write(packet []byte) {
	if c.writeErr != nil {
		return
	}
	var err error
	if packet == nil {
		err = c.out.Flush()
	} else {
		_, err = c.out.Write(packet)
	}
	if err != nil {
		c.writeErr = fmt.Errorf("writing: %w", err)
		c.net.SetReadDeadline(time.Now().Add(closeTimeout))
	}
}

// read handles packets from the broker until the connection closes, and returns the reason.
func (c *conn) read() error {
	for {
		h, body, err := client.ReadPacket(c.in)
		if err == nil {
			err = c.handle(h, body)
		}
		if err == nil {
			if c.releases && !c.in.Ready() { // send the PUBRELs for all buffered responses together
				c.releases = false
				c.flush()
			}
			continue
		}
		if _, ok := errors.AsType[*rejection](err); ok {
			return err
		}
		c.writing.Lock()
		err = cmp.Or(c.writeErr, err)
		c.writing.Unlock()
		return client.ExplainHangUp(err, c.sink.cfg.ClientID)
	}
}

// handle handles one packet from the broker.
func (c *conn) handle(h packet.Header, body []byte) error {
	c.mu.Lock()
	if h.Type != packet.TypePublish { // we don't respond to a QoS 0 PUBLISH, and the broker expects a packet within the keep alive
		c.received = time.Now()
		c.pinged = false
	}
	c.receivedBytes = c.mqtt.BytesReceived()
	c.mu.Unlock()
	switch h.Type {
	case packet.TypePublish, packet.TypePubrel, packet.TypeSuback:
		if c.receiver != nil {
			return c.receiver.Receive(h, body)
		}
		if h.Type == packet.TypePublish { // some brokers subscribe their clients to topics
			return nil
		}
	case packet.TypePuback, packet.TypePubrec, packet.TypePubcomp:
		var a packet.Ack
		if err := a.Decode(c.version, body); err != nil {
			return fmt.Errorf("%w: %w", client.ErrProtocol, err)
		}
		return c.handleAck(h.Type, &a)
	case packet.TypePingresp:
		c.handlePingresp()
		return nil
	case packet.TypeDisconnect:
		return withHint(client.DisconnectError(c.version, body))
	}
	return fmt.Errorf("%w: unexpected %s", client.ErrProtocol, h.Type)
}

// awaitRead waits until the broker has read all that was written, or returns the reason why the connection has closed.
// No message may be published meanwhile.
func (c *conn) awaitRead() error {
	read := make(chan struct{}, 1)
	c.mu.Lock()
	c.pings.open++
	c.pings.answered = read
	c.mu.Unlock()
	_ = c.send(packet.AppendPingreq(nil)) // an error closes the connection
	if chans.Await(c.ctx, read) != nil {
		return context.Cause(c.ctx)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.afterQoS0 = 0
	return nil
}

// hasUnreadQoS0 reports whether the broker may not have read all QoS 0 messages. One of them may then close the connection.
func (c *conn) hasUnreadQoS0() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.highestResponded < c.afterQoS0
}

func (c *conn) handlePingresp() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pings.open == 1 {
		c.pings.read = c.pings.last
		c.pings.readAt = time.Now()
		chans.Wake(c.pings.answered)
	}
	c.pings.open = max(0, c.pings.open-1)
}

// handleAck handles the broker's response to a message.
func (c *conn) handleAck(t packet.Type, a *packet.Ack) error {
	now := time.Now()
	c.mu.Lock()
	f := c.inflight[a.PacketID]
	if f == nil || (t == packet.TypePuback) != (f.qos == 1) {
		c.mu.Unlock()
		return fmt.Errorf("%w: unexpected %s", client.ErrProtocol, t)
	}
	if a.Reason == packet.NoMatchingSubscribers && !f.retained {
		c.sink.unsubscribed.add(f.topic)
	}
	c.highestResponded = max(c.highestResponded, f.number)
	c.progress = now
	if t == packet.TypePubrec && !a.Reason.Failed() { // QoS 2: PUBREL and PUBCOMP follow
		f.released = true
		c.mu.Unlock()
		c.release(a.PacketID)
		return nil
	}
	delete(c.inflight, a.PacketID)
	c.bytes -= f.credit.bytes
	accepted := !a.Reason.Failed()
	c.rejected = !accepted
	if accepted {
		c.acked++
	}
	if f.defines != nil {
		f.defines.settle(accepted)
	}
	c.mu.Unlock()

	if accepted {
		if f.retained || f.triesWithoutRetain {
			c.sink.recordRetainSupport(f.retained)
		}
		c.window.acknowledge(f.credit, now.Sub(f.at), now)
		c.sink.throttle.acknowledge(now)
		f.result <- nil
		return nil
	}
	rejected := newRejection(t, a.Reason, &a.Properties)
	if rejected.isThrottling() {
		c.sink.throttle.rejected(now)
	}
	if a.Reason == packet.RetainNotSupported && f.retained {
		c.sink.recordRetainSupport(false)
	}
	f.result <- rejected
	return nil
}

// release writes a PUBREL to the buffer. The read loop flushes it.
func (c *conn) release(id uint16) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write(packet.AppendAck(nil, c.version, packet.TypePubrel, id, packet.Success))
	c.releases = true
}

// watch sends a PINGREQ whenever one is due. It returns when the connection closes or the broker becomes
// unresponsive.
func (c *conn) watch() error {
	for {
		c.mu.Lock()
		interval := checkInterval
		sending := c.sending
		if len(c.inflight) > 0 {
			interval = busyCheckInterval
			sending = nil
		}
		c.mu.Unlock()
		select {
		case <-c.ctx.Done():
			return context.Cause(c.ctx)
		case <-sending:
			continue
		case <-time.After(retry.UntilNext(min(interval, c.sink.timing.response/2))):
		}
		c.trackPartialRead()
		ping, err := c.checkLiveness(time.Now(), c.window.slowestRTT())
		if err != nil {
			return err
		}
		if ping {
			c.writing.Lock()
			c.write(packet.AppendPingreq(nil))
			c.write(nil)
			c.writing.Unlock()
		}
	}
}

// trackPartialRead counts the bytes of a partially received message for the receiver as progress. On a slow
// link, responses may be stuck behind a large message for minutes.
func (c *conn) trackPartialRead() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.mqtt.BytesReceived(); c.receiver != nil && n > c.receivedBytes {
		c.receivedBytes = n
		c.received = time.Now()
		c.progress = time.Now()
	}
}

// checkLiveness reports whether a PINGREQ should be sent. It returns an error if the broker is unresponsive or
// has dropped a message. rtt is the longest time that any acknowledgment has taken.
func (c *conn) checkLiveness(now time.Time, rtt time.Duration) (ping bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	drop := c.sink.timing.drop
	if c.sink.throttle.isPacing() { // drops are expected, and each one stalls the connection until it is detected
		drop /= 3
	}
	largest := 0
	for _, f := range c.inflight {
		largest = max(largest, f.credit.bytes)
		if c.isDropped(f, now.Add(-drop-2*rtt)) {
			return false, errDropped
		}
	}
	// On a slow uplink, the next response can't come until the next message has been transferred.
	timeout := c.sink.timing.response + sendTime(min(c.bytes, largest+queuedBytes))
	stalled := now.Sub(c.progress)
	silence := now.Sub(c.received)
	if len(c.inflight) > 0 && stalled >= timeout {
		return false, errNoAck
	}
	if silence >= c.ping+timeout {
		return false, client.ErrPingTimeout
	}

	keepAliveDue := silence >= c.ping && !c.pinged
	// The PINGRESP will show whether the messages are still in transit or the broker has already read them.
	isStalled := len(c.inflight) > 0 && stalled >= stallTime+rtt
	sentSincePing := c.pings.last < c.sent
	checkDue := isStalled && sentSincePing && c.pings.open == 0
	if !keepAliveDue && !checkDue {
		return false, nil
	}
	c.pinged = true
	c.pings.open++
	c.pings.last = c.sent
	return true, nil
}

// isDropped reports whether the broker read message f before the deadline and has not responded to it. A
// broker that has not acknowledged anything yet may just be slow, unless a record has ended the previous
// connection. The caller must hold c.mu.
func (c *conn) isDropped(f *inflightMsg, deadline time.Time) bool {
	switch {
	case c.acked == 0 && !c.isReplacement, f.released:
		return false
	case f.number < c.highestResponded:
		return !f.at.After(deadline)
	case f.number <= c.pings.read: // a broker that is only delaying messages still acknowledges one occasionally
		return !c.pings.readAt.After(deadline) && !c.progress.After(deadline)
	}
	return false
}

// informThrottle tells the throttle what err, the error that is closing the connection, suggests about a rate
// limit. It returns err.
func (c *conn) informThrottle(err error) error {
	if c.ctx.Err() != nil {
		return err // the connection was already closed
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	suspected := false
	anyRetained := false
	for _, f := range c.inflight {
		suspected = suspected || f.mode == delayed || f.mode == doubted
		anyRetained = anyRetained || f.retained
	}
	rejected, hasReason := errors.AsType[*rejection](err)
	closedWithoutReason := retry.HungUp(err) && !c.rejected
	reasonIsAmbiguous := hasReason && reasonCodes[rejected.Reason].class == ambiguous
	unexplained := closedWithoutReason || reasonIsAmbiguous
	switch t, now := &c.sink.throttle, time.Now(); {
	case hasReason && rejected.isThrottling():
		t.rejected(now)
	case hasReason && rejected.Reason == packet.RetainNotSupported && anyRetained:
		c.sink.recordRetainSupport(false)
	case suspected:
		t.blameRecord()
	case errors.Is(err, errDropped):
		t.dropped(now)
	case unexplained && len(c.inflight) > 0:
		t.closed(now, now.Sub(c.opened), c.acked)
	}
	return err
}

// await waits for the response to a message. It returns nil, the broker's rejection, or the reason why the
// connection closed.
func (c *conn) await(f *inflightMsg) error {
	select {
	case err := <-f.result:
		return err
	case <-c.ctx.Done():
	}
	select {
	case err := <-f.result: // it arrived just before the connection closed
		return err
	default:
		return context.Cause(c.ctx)
	}
}

// isOvertaken reports whether the broker has responded to a message that was sent after f.
func (c *conn) isOvertaken(f *inflightMsg) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return f.number < c.highestResponded && !f.released
}

// hasSingleInflight reports whether exactly one message was in flight when the connection closed, and none at QoS 0.
func (c *conn) hasSingleInflight() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.inflight) == 1 && c.highestResponded >= c.afterQoS0
}

// hasRejected reports whether the broker's last response before the connection closed was a rejection.
func (c *conn) hasRejected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rejected
}

// close closes the connection for the given reason. If the reason is context.Canceled, it sends DISCONNECT
// and gives the broker time to read the preceding messages. Without that, a new connection with the same
// client ID could make the broker drop them.
func (c *conn) close(reason error) {
	clean := errors.Is(reason, context.Canceled)
	if !clean {
		c.net.Close()
	}
	if c.receiver != nil {
		stuck := time.AfterFunc(2*closeTimeout, func() { c.net.Close() })
		c.receiver.Detach(reason)
		stuck.Stop()
	}
	if !clean {
		return
	}
	time.AfterFunc(closeTimeout, func() { c.net.Close() })
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write(c.mqtt.AppendDisconnect(nil))
	c.write(nil)
}

// minBandwidth is the bandwidth, in bytes per second, below which a connection may time out even though the
// broker is still reading.
const minBandwidth = 2 << 10

// sendTime returns how much the given bytes in flight add to the response timeout. A write returns as soon as
// the kernel has the bytes, which on a slow uplink is long before they arrive.
func sendTime(bytes int) time.Duration { return time.Duration(bytes/minBandwidth) * time.Second }
