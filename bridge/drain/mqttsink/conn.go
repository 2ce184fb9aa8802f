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

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
)

const (
	// outBytes is the size of the write buffer.
	outBytes = 16 << 10
	// checkInterval is the interval between calls of checkSilence, and busyCheckInterval that while messages are in flight.
	checkInterval     = 5 * time.Second
	busyCheckInterval = 500 * time.Millisecond
	// stallTime is the time without a response, beyond the round trip, after which PINGREQ follows the messages in flight.
	stallTime = 500 * time.Millisecond
	// queuedBytes is how much a broker, a proxy or TLS may collect before the next message is handled.
	queuedBytes = 64 << 10
)

var (
	errUnanswered = errors.New("the broker did not acknowledge a message in time: its log may have the reason, such as a full disk or queue")
	errDropped    = fmt.Errorf("%w, or a rate limit", errUnanswered)
)

// conn is one connection to the broker. All flows share it.
//
// The reader's goroutine runs read and the methods that handle packets. Another one runs watch. The goroutines of the queues,
// or of Post, publish and await. Methods take their own locks, except write. The order is writing, then mu.
type conn struct {
	// Constant once the goroutines start.
	sink     *Sink
	ctx      context.Context // until the connection ends
	net      net.Conn
	mqtt     *client.Conn
	role     Role
	clientID string
	receiver client.Receiver // of role.Subscriber; nil without one
	negotiated
	window  *window
	opened  time.Time
	sending chan struct{} // wakes watch when a message is sent while none is in flight

	// The reader owns these.
	in       *packet.Reader
	releases bool // PUBRELs are in the buffer

	writing  sync.Mutex // guards the fields up to mu
	out      *bufio.Writer
	packet   []byte // buffer of the latest packet, for reuse
	writeErr error  // of the first write that failed

	// mu guards the fields below. Invariant: a message is in flights from before it is written until its last answer, and
	// messages are written in the order of their numbers, since publish holds writing too.
	mu             sync.Mutex
	flights        map[uint16]*flight // by packet identifier
	bytes          int                // of all flights
	lastID         uint16             // latest packet identifier
	sent           int64              // number of messages
	latestAnswered int64              // highest number of an answered message
	progress       time.Time          // when the last answer arrived, or the first unanswered message was sent
	received       time.Time          // when the last packet of the broker arrived
	pinged         bool               // PINGREQ was sent since then
	receivedBytes  int64              // mqtt.BytesReceived after the last packet, or at the last check
	refused        bool               // the last answer was a refusal: some brokers close the connection after it
	acked          int64              // number of messages that the broker has accepted
	pings          pings
	aliases        aliases
}

// pings tracks how far the broker has read: its PINGRESP shows that it has all messages before the PINGREQ.
type pings struct {
	open   int       // PINGREQs without a response
	last   int64     // number of the last message before the latest PINGREQ
	read   int64     // number of the last message that the broker is known to have read
	readAt time.Time // when that became known
}

// flight is a record that was sent, or will be sent next.
type flight struct {
	offset                         int64
	topic                          string
	mode                           sendMode
	credit                         credit
	qos                            byte
	isRetained, triesWithoutRetain bool       // see retainSupport
	number                         int64      // position of the message on its connection, from 1
	at                             time.Time  // when it was sent
	answer                         chan error // gets nil when the broker has taken the record

	// conn.mu guards these.
	defines  *alias // nil: the message defines no topic alias
	released bool   // QoS 2: PUBREC has arrived
}

// describe adds offset and topic of the record to an error.
func (f *flight) describe(err error) error {
	return fmt.Errorf("the record at offset %d for topic %.200q: %w", f.offset, f.topic, err)
}

func newConn(s *Sink, c *client.Conn) *conn {
	return &conn{sink: s, mqtt: c, net: c.Net, in: c.In, out: bufio.NewWriterSize(c.Net, outBytes), negotiated: negotiated{version: c.Protocol.Version()},
		flights: map[uint16]*flight{}, received: time.Now(), opened: time.Now(), sending: make(chan struct{}, 1)}
}

// publish sends a message, and may replace its topic by an alias. The message may stay in the buffer until flush.
func (c *conn) publish(p *packet.Publish, f *flight) {
	if c.receiver != nil {
		c.receiver.Publishing(p)
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	c.mu.Lock()
	for c.lastID = c.lastID%client.MaxPublishID + 1; c.flights[c.lastID] != nil; c.lastID = c.lastID%client.MaxPublishID + 1 { // the window is smaller than the number of identifiers
	}
	if len(c.flights) == 0 {
		c.progress = time.Now()
		retry.Wake(c.sending)
	}
	c.sent++
	f.number, f.at, f.qos, f.isRetained = c.sent, time.Now(), p.QoS, p.Retain
	c.flights[c.lastID] = f
	c.bytes += f.credit.bytes
	p.PacketID = c.lastID
	f.defines = c.aliases.apply(p, c.sizeMax)
	c.mu.Unlock()
	c.packet = p.AppendTo(c.packet[:0], c.version)
	c.write(c.packet)
	if f.number == 1 {
		c.write(nil) // in a segment of its own, it measures the round trip of the idle link
	}
	if cap(c.packet) > outBytes {
		c.packet = nil
	}
}

// flush sends the buffer. Callers flush before they wait for an answer.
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

// write writes a packet to the buffer. If packet is nil, it flushes the buffer. After a failure the reader has
// closeTimeout to read the DISCONNECT of the broker, which has the reason. The caller holds c.writing.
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

// read handles the packets of the broker until the connection ends. It returns the reason.
func (c *conn) read() error {
	for {
		h, body, err := client.ReadPacket(c.in)
		if err == nil {
			c.sink.uplink.Answered()
			err = c.handle(h, body)
		}
		if err == nil {
			if c.releases && !c.in.Ready() { // the PUBRELs of all answers that were waiting leave together
				c.releases = false
				c.flush()
			}
			continue
		}
		if _, ok := errors.AsType[*refusal](err); ok {
			return err
		}
		c.writing.Lock()
		err = cmp.Or(c.writeErr, err)
		c.writing.Unlock()
		return client.ExplainHangUp(err, c.clientID)
	}
}

// handle handles a packet of the broker.
func (c *conn) handle(h packet.Header, body []byte) error {
	c.mu.Lock()
	if h.Type != packet.TypePublish { // with QoS 0 it gets no response, and the broker expects a packet within the keep alive
		c.received, c.pinged = time.Now(), false
	}
	c.receivedBytes = c.mqtt.BytesReceived()
	c.mu.Unlock()
	switch h.Type {
	case packet.TypePublish, packet.TypePubrel, packet.TypeSuback, packet.TypeUnsuback:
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
		return c.handleAnswer(h.Type, &a)
	case packet.TypePingresp:
		c.handlePingresp()
		return nil
	case packet.TypeDisconnect:
		return withHint(client.DisconnectError(c.version, body))
	}
	return fmt.Errorf("%w: unexpected %s", client.ErrProtocol, h.Type)
}

func (c *conn) handlePingresp() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pings.open == 1 {
		c.pings.read, c.pings.readAt = c.pings.last, time.Now()
	}
	c.pings.open = max(0, c.pings.open-1)
}

// handleAnswer handles the answer to a message.
func (c *conn) handleAnswer(t packet.Type, a *packet.Ack) error {
	now := time.Now()
	c.mu.Lock()
	f := c.flights[a.PacketID]
	if f == nil || (t == packet.TypePuback) != (f.qos == 1) {
		c.mu.Unlock()
		return fmt.Errorf("%w: unexpected %s", client.ErrProtocol, t)
	}
	if a.Reason == packet.NoMatchingSubscribers && !f.isRetained {
		c.sink.unsubscribed.add(f.topic)
	}
	c.latestAnswered, c.progress = max(c.latestAnswered, f.number), now
	if t == packet.TypePubrec && !a.Reason.Failed() { // QoS 2: PUBREL and PUBCOMP follow
		f.released = true
		c.mu.Unlock()
		c.release(a.PacketID)
		return nil
	}
	delete(c.flights, a.PacketID)
	c.bytes -= f.credit.bytes
	accepted := !a.Reason.Failed()
	c.refused = !accepted
	if accepted {
		c.acked++
	}
	if f.defines != nil {
		f.defines.settle(accepted)
	}
	c.mu.Unlock()

	if accepted {
		if f.isRetained || f.triesWithoutRetain {
			c.sink.noteRetain(f.isRetained)
		}
		c.window.acknowledge(f.credit, now.Sub(f.at), now)
		c.sink.throttle.acknowledge(now)
		f.answer <- nil
		return nil
	}
	refused := newRefusal(t, a.Reason, &a.Properties)
	if refused.isThrottling() {
		c.sink.throttle.rejected(now)
	}
	if a.Reason == packet.RetainNotSupported && f.isRetained {
		c.sink.noteRetain(false)
	}
	f.answer <- refused
	return nil
}

// release writes PUBREL to the buffer. read flushes it.
func (c *conn) release(id uint16) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write(packet.AppendAck(nil, c.version, packet.TypePubrel, id, packet.Success))
	c.releases = true
}

// watch sends PINGREQ when it is due. It returns when the connection ends, or when the broker is silent.
func (c *conn) watch() error {
	for {
		c.mu.Lock()
		interval, sending := checkInterval, c.sending
		if len(c.flights) > 0 {
			interval, sending = busyCheckInterval, nil
		}
		c.mu.Unlock()
		select {
		case <-c.ctx.Done():
			return context.Cause(c.ctx)
		case <-sending:
			continue
		case <-time.After(retry.UntilNext(min(interval, c.sink.timing.answer/2))):
		}
		c.noteIncomplete()
		ping, err := c.checkSilence(time.Now(), c.window.slowestRTT())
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

// noteIncomplete counts it as progress while a message for the receiver is still arriving. On a slow link, responses may wait behind a
// large one for minutes.
func (c *conn) noteIncomplete() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.mqtt.BytesReceived(); c.receiver != nil && n > c.receivedBytes {
		c.receivedBytes, c.received, c.progress = n, time.Now(), time.Now()
	}
}

// checkSilence reports whether to send PINGREQ. It returns an error if the broker is silent, or has dropped a message.
// rtt is the longest time that an acknowledgment has taken.
func (c *conn) checkSilence(now time.Time, rtt time.Duration) (ping bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	drop := c.sink.timing.drop
	if c.sink.throttle.isPacing() { // drops are expected, and each stalls the connection until it is noticed
		drop /= 3
	}
	largest := 0
	for _, f := range c.flights {
		largest = max(largest, f.credit.bytes)
		if c.isDropped(f, now.Add(-drop-2*rtt)) {
			return false, errDropped
		}
	}
	// On a slow uplink, the next response has to wait until the next message has arrived.
	timeout := c.sink.timing.answer + sendTime(min(c.bytes, largest+queuedBytes))
	stalled, silence := now.Sub(c.progress), now.Sub(c.received)
	if len(c.flights) > 0 && stalled >= timeout {
		return false, errUnanswered
	}
	if silence >= c.ping+timeout {
		return false, client.ErrSilent
	}

	keepAliveDue := silence >= c.ping && !c.pinged
	// PINGRESP will show whether the messages are still on their way, or the broker has read them.
	isStalled := len(c.flights) > 0 && stalled >= stallTime+rtt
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

// isDropped reports whether the broker had read the message f before the deadline, and has not responded. A broker that has
// acknowledged nothing yet may just be slow. The caller holds c.mu.
func (c *conn) isDropped(f *flight, deadline time.Time) bool {
	switch {
	case c.acked == 0 || f.released:
		return false
	case f.number < c.latestAnswered:
		return !f.at.After(deadline)
	case f.number <= c.pings.read: // but a broker that delays messages acknowledges one now and then
		return !c.pings.readAt.After(deadline) && !c.progress.After(deadline)
	}
	return false
}

// explainEnd tells the throttle what the error that ends the connection suggests about a rate limit. It returns err.
func (c *conn) explainEnd(err error) error {
	if c.ctx.Err() != nil {
		return err // the connection had ended before
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	suspected, anyRetained := false, false
	for _, f := range c.flights {
		suspected = suspected || f.mode == delayed
		anyRetained = anyRetained || f.isRetained
	}
	refused, hasReason := errors.AsType[*refusal](err)
	closedWithoutReason := retry.HungUp(err) && !c.refused
	reasonIsUnclear := hasReason && answers[refused.Reason].meaning == unclear
	unexplained := closedWithoutReason || reasonIsUnclear
	switch t, now := &c.sink.throttle, time.Now(); {
	case hasReason && refused.isThrottling():
		t.rejected(now)
	case hasReason && refused.Reason == packet.RetainNotSupported && anyRetained:
		c.sink.noteRetain(false)
	case suspected:
		t.blameRecord()
	case errors.Is(err, errDropped):
		t.dropped(now)
	case unexplained && len(c.flights) > 0:
		t.closed(now, now.Sub(c.opened), c.acked)
	}
	return err
}

// await waits for the answer to a message. It returns nil, a *refusal, or the reason why the connection has ended.
func (c *conn) await(f *flight) error {
	select {
	case err := <-f.answer:
		return err
	case <-c.ctx.Done():
	}
	select {
	case err := <-f.answer: // it arrived just before the end
		return err
	default:
		return context.Cause(c.ctx)
	}
}

// isOvertaken reports whether the broker has answered a later message than f.
func (c *conn) isOvertaken(f *flight) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return f.number < c.latestAnswered && !f.released
}

// isAlone reports whether only one message was unanswered when the connection ended.
func (c *conn) isAlone() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.flights) == 1
}

// hasRefused reports whether the broker's last answer before the end was a refusal.
func (c *conn) hasRefused() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.refused
}

// close ends the connection for a reason. If that is context.Canceled, the broker gets DISCONNECT, and time to read the messages before it.
// Otherwise a new connection with the same client id could make it drop these messages.
func (c *conn) close(reason error) {
	isClean := errors.Is(reason, context.Canceled)
	if !isClean {
		c.net.Close()
	}
	if c.receiver != nil {
		stuck := time.AfterFunc(2*closeTimeout, func() { c.net.Close() })
		c.receiver.Detach(reason)
		stuck.Stop()
	}
	if !isClean {
		return
	}
	time.AfterFunc(closeTimeout, func() { c.net.Close() })
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write(c.mqtt.AppendDisconnect(nil))
	c.write(nil)
}

// slowBytes is the bandwidth, in bytes per second, below which a connection may time out while the broker still reads.
const slowBytes = 2 << 10

// sendTime returns the time that unanswered bytes add to the timeout of an answer. A write returns when the kernel has its
// bytes, which is long before they arrive on a slow uplink.
func sendTime(bytes int) time.Duration { return time.Duration(bytes/slowBytes) * time.Second }
