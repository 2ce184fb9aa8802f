package drain

import (
	"sync"

	"cistern/gossip/metadata"
)

// Limits of reading.
const (
	// BufferBytesDefault is the default of Config.BufferBytes.
	BufferBytesDefault = 8 << 20
	// BufferBytesMin is the size of the largest batch. With a smaller budget it could not be read.
	BufferBytesMin = metadata.BatchBytesMax
	// ChunkBytes is the size of one read of a log. A chunk has several reads if their batches are merged.
	ChunkBytes = 128 << 10
)

// chunk is a buffer with the stored batches of one read, or with a new piece. Its memory is released when no
// batch of it is in flight or left to send. The flow's goroutine owns the chunk. A sender reads the batches that it
// sends, and rewrites their headers.
type chunk struct {
	buf      []byte
	rest     []byte // batches that were not sent yet
	inFlight int    // batches in flight
	ticket   *ticket
	pool     *bufferPool

	next int64 // the offset behind it
	end  int64 // the high watermark before it was read
}

// newChunk returns a chunk that owns buf and a granted ticket. It reduces the ticket to the size of buf.
func newChunk(buf []byte, t *ticket, pool *bufferPool) *chunk {
	buf = pool.fit(buf)
	t.keep(cap(buf))
	return &chunk{buf: buf, rest: buf, ticket: t, pool: pool}
}

// isPartlySent reports whether some of the chunk's batches were sent.
func (c *chunk) isPartlySent() bool { return len(c.rest) < len(c.buf) }

// releaseUnused releases the memory if no batch of it is in flight or left to send.
func (c *chunk) releaseUnused() {
	if c.inFlight == 0 && len(c.rest) == 0 && c.buf != nil {
		c.pool.put(c.buf)
		c.buf = nil
		c.ticket.release()
	}
}

// abandon releases the ticket. The buffer is not used again, since a sender may still read it.
func (c *chunk) abandon() {
	c.buf, c.rest = nil, nil
	c.ticket.release()
}

// bufferClasses is the number of buffer sizes. Each is twice the previous one. The largest fits every batch.
const bufferClasses = 4

// bufferPool reuses buffers. Without it, allocating a buffer for a large batch costs more than sending the batch.
type bufferPool struct {
	pools [bufferClasses]sync.Pool
}

func (p *bufferPool) capacity(class int) int {
	return min(ChunkBytes<<class, metadata.BatchBytesMax)
}

func (p *bufferPool) get() []byte { return p.fitting(0) }

// fitting returns an empty buffer with a capacity of n, or of the largest class if n is larger.
func (p *bufferPool) fitting(n int) []byte {
	class := 0
	for class < bufferClasses-1 && p.capacity(class) < n {
		class++
	}
	if b, ok := p.pools[class].Get().(*[]byte); ok {
		return (*b)[:0]
	}
	return make([]byte, 0, p.capacity(class))
}

// class returns the class of b's capacity, or -1 if b is not from the pool.
func (p *bufferPool) class(b []byte) int {
	for class := range p.pools {
		if cap(b) == p.capacity(class) {
			return class
		}
	}
	return -1
}

func (p *bufferPool) put(b []byte) {
	if class := p.class(b); class >= 0 {
		p.pools[class].Put(&b)
	}
}

// enlarge moves b to a buffer of the largest class, unless its own is as large.
func (p *bufferPool) enlarge(b []byte) []byte {
	if cap(b) >= metadata.BatchBytesMax {
		return b
	}
	large := append(p.fitting(metadata.BatchBytesMax), b...)
	p.put(b)
	return large
}

// fit copies b to a smaller buffer if it fills less than a quarter of its own. Otherwise many partitions
// with few records each would use up the budget.
func (p *bufferPool) fit(b []byte) []byte {
	if p.class(b) < 0 || len(b) > cap(b)/4 {
		return b
	}
	small := append(make([]byte, 0, len(b)), b...)
	p.put(b)
	return small
}
