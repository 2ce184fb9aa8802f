package mqtt

import (
	"errors"
	"fmt"
	"sync"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/netutil/progress"
	"cistern/bridge/record"
)

// output holds the unsent bytes for one client. It is guarded by conn.mu, except that the writer reads taken
// without the lock.
type output struct {
	buf       *buffer // nil if the output is empty
	taken     *buffer // the buffer being written, or nil; its contents do not change
	responses int     // size of the acks and other responses in buf; bounded by Limits.OutputBytes
	writing   bool    // a goroutine is writing to the client
}

// buffer holds outgoing packets. Buffers are pooled, because idle clients do not need one.
type buffer struct {
	b          []byte
	large      []*largePacket // interleaved with the bytes of b when written
	largeBytes int            // size of large
}

const (
	maxPooledBytes  = 8 << 10  // larger buffers are not returned to the pool
	outputHighWater = 32 << 10 // no deliveries are added once the output reaches this size
)

var buffers = sync.Pool{New: func() any { return &buffer{b: make([]byte, 0, 256)} }}

func (b *buffer) free() {
	if cap(b.b) <= maxPooledBytes {
		*b = buffer{b: b.b[:0]}
		buffers.Put(b)
	}
}

// addLarge appends a large packet.
func (b *buffer) addLarge(p *largePacket) {
	p.at = len(b.b)
	b.large = append(b.large, p)
	b.largeBytes += p.size
}

// moveFrom appends other's packets to b, taking ownership of the large ones.
func (b *buffer) moveFrom(other *buffer) {
	from := 0
	for _, p := range other.large {
		b.b = append(b.b, other.b[from:p.at]...)
		from = p.at
		b.addLarge(p)
	}
	b.b = append(b.b, other.b[from:]...)
	other.large = nil
}

// size returns the size of the packets. b may be nil.
func (b *buffer) size() int {
	if b == nil {
		return 0
	}
	return len(b.b) + b.largeBytes
}

// ownBytes returns the memory that b uses outside of Server.large. b may be nil.
func (b *buffer) ownBytes() int {
	if b == nil {
		return 0
	}
	return len(b.b) + len(b.large)*record.Overhead
}

// size returns the number of bytes waiting to be taken. total and ownBytes also count the buffer being
// written.
func (o *output) size() int     { return o.buf.size() }
func (o *output) total() int    { return o.buf.size() + o.taken.size() }
func (o *output) ownBytes() int { return o.buf.ownBytes() + o.taken.ownBytes() }

// open returns the buffer to append to.
func (o *output) open() *buffer {
	if o.buf == nil {
		o.buf = buffers.Get().(*buffer)
	}
	return o.buf
}

// respondLocked queues a response, which write appends to a buffer. If the client is not reading its
// responses, the connection is closed. mu must be held.
func (c *conn) respondLocked(write func([]byte) []byte) {
	if c.ended.Load() && c.skipDisconnect {
		return
	}
	b := c.output.open()
	before := len(b.b)
	b.b = write(b.b)
	c.countResponse(len(b.b) - before)
}

// ack queues a PUBACK, PUBREC, PUBREL or PUBCOMP without allocating a closure. mu must be held.
func (c *conn) ack(t packet.Type, id uint16, r packet.Reason) {
	b := c.output.open()
	before := len(b.b)
	b.b = packet.AppendAck(b.b, c.version, t, id, r)
	c.countResponse(len(b.b) - before)
}

// countResponse accounts for a queued response of n bytes, and closes the connection if a limit is exceeded.
// mu must be held.
func (c *conn) countResponse(n int) {
	if n > c.clientLimits.maxPacketSize {
		c.killLocked(packet.PacketTooLarge, "its Maximum Packet Size is too small for a response")
		return
	}
	c.s.count.packetsOut.Inc()
	c.output.responses += n
	if c.output.responses > c.s.limits.OutputBytes {
		c.killLocked(packet.QuotaExceeded, "it is not reading the responses to its packets")
	}
}

// flush starts writing the output, unless a write is already in progress. mu must be held.
func (c *conn) flush() {
	if c.output.size() > 0 && !c.output.writing && !c.closed {
		c.output.writing = true
		c.s.writers.add(c)
	}
}

// take removes and returns the buffer, or nil. The caller must call freeTaken. mu must be held.
func (o *output) take() *buffer {
	o.taken = o.buf
	o.buf = nil
	o.responses = 0
	return o.taken
}

// freeTaken frees the buffer that take returned. mu must be held.
func (c *conn) freeTaken(o *output) {
	if o.taken == nil {
		return
	}
	for _, p := range o.taken.large {
		c.s.large.release(p)
	}
	o.taken.free()
	o.taken = nil
}

// write writes the taken buffer b, starting at offset sent, and then keeps writing until the output is empty.
// It runs on a worker, as the writer for a slow client.
func (c *conn) write(b *buffer, sent int) {
	for {
		err := c.writeBuffer(b, sent)
		c.mu.Lock()
		c.freeTaken(&c.output)
		if err == nil {
			c.refill()
		}
		if err != nil || c.output.size() == 0 {
			c.written(err)
			c.mu.Unlock()
			return
		}
		b = c.output.take()
		sent = 0
		c.mu.Unlock()
	}
}

// writeBuffer writes b, starting at offset sent. It runs on the writer.
func (c *conn) writeBuffer(b *buffer, sent int) error {
	for _, p := range b.large {
		if err := c.writeAll(b.b[sent:p.at]); err != nil {
			return err
		}
		if err := c.writeLarge(p); err != nil {
			return err
		}
		sent = p.at
	}
	return c.writeAll(b.b[sent:])
}

// writeAll writes b, blocking for as long as the client makes progress. It runs on the writer.
func (c *conn) writeAll(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	n, err := progress.Write(c.net, b, c.s.limits.WriteTimeout)
	c.s.count.bytesOut.Add(n)
	return err
}

// written is called when the writer is done. mu must be held.
func (c *conn) written(err error) {
	if err != nil {
		c.killLocked(c.writeFailure(err))
		c.output.take()
		c.freeTaken(&c.output)
	}
	c.output.writing = false
	c.changed.Broadcast()
}

// writeFailure returns the reason for closing a connection after a write error. It runs on the writer.
func (c *conn) writeFailure(err error) (r packet.Reason, reason string) {
	switch perr, isPacketErr := errors.AsType[*packet.Error](err); {
	case errors.Is(err, progress.ErrStalled):
		return packet.KeepAliveTimeout, fmt.Sprintf("it has received nothing for %s: it is not reading, or its network has failed", c.s.limits.WriteTimeout)
	case isPacketErr:
		return perr.Reason, perr.Detail
	}
	return packet.Success, "" // the client has disconnected
}

// flushAndWait writes the output and waits until it is empty. mu must be held.
func (c *conn) flushAndWait() {
	c.flush()
	for c.output.writing {
		c.changed.Wait()
	}
}
