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

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/retry"
)

const (
	// inBytesMax bounds the packets of the broker. It sends only answers.
	inBytesMax = 64 << 10
	// outBytes is the size of the write buffer.
	outBytes = 16 << 10
	// checkInterval is the interval between calls of checkSilence.
	checkInterval = 5 * time.Second
)

var (
	errUnanswered = errors.New("the broker did not acknowledge a message in time: its log may have the reason, such as a full disk or queue")
	errSilent     = errors.New("the broker did not answer PINGREQ in time")
	errProtocol   = errors.New("the broker violated the MQTT protocol")
)

// conn is one connection to the broker. All flows share it.
//
// The reader's goroutine runs read and the methods that handle packets. Another one runs watch. The goroutines of the queues,
// or of Post, publish and await. Methods take their own locks, except write. The order is writing, then mu.
type conn struct {
	// Constant once the goroutines start.
	sink *Sink
	ctx  context.Context // until the connection ends
	net  net.Conn
	negotiated
	window *window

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
	refused        bool               // the last answer was a refusal: some brokers close the connection after it
}

// flight is a record that was sent, or will be sent next.
type flight struct {
	offset int64
	topic  string
	mode   sendMode
	credit credit
	number int64      // position of the message on its connection, from 1
	at     time.Time  // when it was sent
	answer chan error // gets nil when the broker has taken the record
}

// describe adds offset and topic of the record to an error.
func (f *flight) describe(err error) error {
	return fmt.Errorf("the record at offset %d for topic %.200q: %w", f.offset, f.topic, err)
}

func newConn(s *Sink, nc net.Conn) *conn {
	return &conn{sink: s, net: nc, in: packet.NewReader(nc, inBytesMax, nil), out: bufio.NewWriterSize(nc, outBytes),
		flights: map[uint16]*flight{}, received: time.Now()}
}

// publish sends a message. It may stay in the buffer until flush.
func (c *conn) publish(p *packet.Publish, f *flight) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.mu.Lock()
	for c.lastID++; c.lastID == 0 || c.flights[c.lastID] != nil; c.lastID++ { // the window is smaller than the number of identifiers
	}
	if len(c.flights) == 0 {
		c.progress = time.Now()
	}
	c.sent++
	f.number, f.at = c.sent, time.Now()
	c.flights[c.lastID] = f
	c.bytes += int(f.credit.bytes)
	p.PacketID = c.lastID
	c.mu.Unlock()
	c.packet = p.AppendTo(c.packet[:0], c.version)
	c.write(c.packet)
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
		h, body, err := c.in.Next()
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
		if retry.HungUp(err) {
			return fmt.Errorf("the broker ended the connection; if this repeats, read its log for the reason, such as another client with the id %q, a forbidden topic, or a message that is too large (%w)", c.sink.cfg.ClientID, err)
		}
		return err
	}
}

// handle handles a packet of the broker.
func (c *conn) handle(h packet.Header, body []byte) error {
	c.mu.Lock()
	c.received, c.pinged = time.Now(), false
	c.mu.Unlock()
	switch h.Type {
	case packet.TypePuback, packet.TypePubrec, packet.TypePubcomp:
		var a packet.Ack
		if err := a.Decode(c.version, body); err != nil {
			return fmt.Errorf("%w: %w", errProtocol, err)
		}
		return c.handleAnswer(h.Type, &a)
	case packet.TypePingresp, packet.TypePublish: // some brokers subscribe their clients to topics
		return nil
	case packet.TypeDisconnect:
		var d packet.Disconnect
		if err := d.Decode(c.version, body); err != nil {
			return fmt.Errorf("%w: %w", errProtocol, err)
		}
		return newRefusal(h.Type, d.Reason, &d.Properties)
	}
	return fmt.Errorf("%w: unexpected %s", errProtocol, h.Type)
}

// handleAnswer handles the answer to a message.
func (c *conn) handleAnswer(t packet.Type, a *packet.Ack) error {
	c.mu.Lock()
	f := c.flights[a.PacketID]
	if f == nil || (t == packet.TypePuback) != (c.qos == 1) {
		c.mu.Unlock()
		return fmt.Errorf("%w: unexpected %s", errProtocol, t)
	}
	if a.Reason == packet.NoMatchingSubscribers {
		c.sink.unsubscribed.add(f.topic)
	}
	if t == packet.TypePubrec && !a.Reason.Failed() { // QoS 2: PUBREL and PUBCOMP follow
		c.mu.Unlock()
		c.release(a.PacketID)
		return nil
	}
	delete(c.flights, a.PacketID)
	c.bytes -= int(f.credit.bytes)
	c.latestAnswered, c.progress, c.refused = max(c.latestAnswered, f.number), time.Now(), a.Reason.Failed()
	c.mu.Unlock()
	if a.Reason.Failed() {
		f.answer <- newRefusal(t, a.Reason, &a.Properties)
	} else {
		f.answer <- nil
	}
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
	interval := min(checkInterval, c.sink.timing.answer/2)
	for retry.Sleep(c.ctx, retry.UntilNext(interval)) == nil {
		ping, err := c.checkSilence(time.Now())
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
	return context.Cause(c.ctx)
}

// checkSilence reports whether to send PINGREQ. It returns an error if the broker is silent. On a slow uplink the
// timeout is longer, since PINGREQ arrives after the messages that were sent before.
func (c *conn) checkSilence(now time.Time) (ping bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	timeout := c.sink.timing.answer + sendTime(c.bytes)
	if len(c.flights) > 0 && now.Sub(c.progress) >= timeout {
		return false, errUnanswered
	}
	for _, f := range c.flights {
		if f.number < c.latestAnswered && now.Sub(f.at) >= timeout {
			return false, errUnanswered
		}
	}
	silence := now.Sub(c.received)
	if silence >= c.ping+timeout {
		return false, errSilent
	}
	ping = silence >= c.ping && !c.pinged
	c.pinged = c.pinged || ping
	return ping, nil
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
	return f.number < c.latestAnswered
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

// close ends the connection. If clean is set, the broker gets DISCONNECT, and time to read the messages before it.
// Otherwise a new connection with the same client id could make it drop these messages.
func (c *conn) close(clean bool) {
	if !clean {
		c.net.Close()
		return
	}
	time.AfterFunc(closeTimeout, func() { c.net.Close() })
	c.writing.Lock()
	defer c.writing.Unlock()
	c.write((&packet.Disconnect{}).AppendTo(nil, c.version))
	c.write(nil)
}
