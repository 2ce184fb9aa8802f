package drain

import (
	"slices"
	"sync"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// budget limits the total memory of all read buffers. Tickets are granted in request order, so that
// partitions take turns. Ranges can't use the reserve, so new records never have to wait for memory that a
// backlog is holding.
type budget struct {
	mu       sync.Mutex
	max      int
	reserve  int // the part of max that only live flows may use
	used     int
	live     []*ticket // queued requests of live flows
	backfill []*ticket
}

// ticket is a request for memory. granted is closed once the owner may use size bytes.
type ticket struct {
	budget  *budget
	granted chan struct{}
	flow    Flow
	size    int  // guarded by budget.mu
	done    bool // the ticket has been released
}

// request returns a ticket for n bytes. n must not exceed the budget minus its reserve.
func (b *budget) request(flow Flow, n int) *ticket {
	t := &ticket{budget: b, flow: flow, granted: make(chan struct{}), size: n}
	b.mu.Lock()
	defer b.mu.Unlock()
	queue := b.queue(flow)
	*queue = append(*queue, t)
	b.grant()
	return t
}

// charge returns a granted ticket for n bytes that are already in use. If that exceeds the budget, no further
// tickets are granted until enough memory has been released.
func (b *budget) charge(n int) *ticket {
	t := &ticket{budget: b, granted: make(chan struct{}), size: n}
	close(t.granted)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used += n
	return t
}

// exceeded reports whether more bytes are in use than the budget allows.
func (b *budget) exceeded() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used > b.max
}

func (b *budget) queue(flow Flow) *[]*ticket {
	if flow == Backfill {
		return &b.backfill
	}
	return &b.live
}

// grant grants as many queued tickets as the budget allows. The caller holds b.mu.
func (b *budget) grant() {
	b.grantUpTo(&b.live, b.max)
	if len(b.live) == 0 {
		b.grantUpTo(&b.backfill, b.max-b.reserve)
	}
}

func (b *budget) grantUpTo(queue *[]*ticket, limit int) {
	for w := *queue; len(w) > 0 && b.used+w[0].size <= limit; w = *queue {
		b.used += w[0].size
		close(w[0].granted)
		w[0] = nil
		*queue = w[1:]
	}
}

// isGranted reports whether the owner may use the bytes.
func (t *ticket) isGranted() bool { return chans.IsReady(t.granted) }

// shrink reduces a granted ticket to n bytes.
func (t *ticket) shrink(n int) {
	t.budget.mu.Lock()
	defer t.budget.mu.Unlock()
	t.budget.used += n - t.size
	t.size = n
	t.budget.grant()
}

// release returns the memory to the budget, or withdraws the request if it is still queued. It is idempotent.
func (t *ticket) release() {
	b := t.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if t.done {
		return
	}
	t.done = true
	if t.isGranted() {
		b.used -= t.size
	} else {
		queue := b.queue(t.flow)
		*queue = slices.DeleteFunc(*queue, func(w *ticket) bool { return w == t })
	}
	b.grant()
}

// inUse returns the number of bytes in use.
func (b *budget) inUse() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// Buffer sizes.
const (
	// DefaultBufferBytes is the default for Config.BufferBytes.
	DefaultBufferBytes = 8 << 20
	// MinBufferBytes is the size of the largest batch, which could not be read with a smaller budget.
	MinBufferBytes = metadata.MaxBatchBytes
	// ChunkBytes is the size of a single read from a log. A chunk spans several reads when their batches are
	// merged.
	ChunkBytes = 128 << 10
)

// chunk is a buffer that holds either stored batches read from the log or a newly built outgoing batch. Its
// memory is released once none of its batches is in flight or left to send. The flow's goroutine owns the
// chunk, but a sender reads the batches it sends and rewrites their headers.
type chunk struct {
	buf      []byte
	rest     []byte // batches not yet sent
	inFlight int    // batches in flight
	ticket   *ticket
	pool     *bufferPool

	next int64 // offset after the chunk's last record
	end  int64 // the high watermark just before the chunk was read
}

// newChunk returns a chunk that takes ownership of buf and the granted ticket t. It shrinks the ticket to the
// size of buf.
func newChunk(buf []byte, t *ticket, pool *bufferPool) *chunk {
	buf = pool.shrink(buf)
	t.shrink(cap(buf))
	return &chunk{buf: buf, rest: buf, ticket: t, pool: pool}
}

// isPartlySent reports whether some of the chunk's batches were sent.
func (c *chunk) isPartlySent() bool { return len(c.rest) < len(c.buf) }

// releaseUnused releases the chunk's memory if none of its batches is in flight or left to send.
func (c *chunk) releaseUnused() {
	if c.inFlight == 0 && len(c.rest) == 0 && c.buf != nil {
		c.pool.put(c.buf)
		c.buf = nil
		c.ticket.release()
	}
}

// abandon releases the ticket but does not recycle the buffer, because a sender may still be reading it.
func (c *chunk) abandon() {
	c.buf = nil
	c.rest = nil
	c.ticket.release()
}

// bufferClasses is the number of buffer size classes. Each is twice as large as the previous one, and the
// largest can hold any batch.
const bufferClasses = 4

// bufferPool reuses buffers. Without it, allocating a buffer for a large batch costs more than sending the batch.
type bufferPool struct {
	pools [bufferClasses]sync.Pool
}

func (p *bufferPool) capacity(class int) int {
	return min(ChunkBytes<<class, metadata.MaxBatchBytes)
}

func (p *bufferPool) get() []byte { return p.getAtLeast(0) }

// getAtLeast returns an empty buffer with a capacity of at least n, or one of the largest class if n exceeds
// that.
func (p *bufferPool) getAtLeast(n int) []byte {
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

// grow moves b to a buffer of the largest class, unless it is already that large.
func (p *bufferPool) grow(b []byte) []byte {
	if cap(b) >= metadata.MaxBatchBytes {
		return b
	}
	large := append(p.getAtLeast(metadata.MaxBatchBytes), b...)
	p.put(b)
	return large
}

// shrink copies b to a smaller buffer if it uses less than a quarter of its capacity. Otherwise, many partitions
// with only a few records each would exhaust the budget.
func (p *bufferPool) shrink(b []byte) []byte {
	if p.class(b) < 0 || len(b) > cap(b)/4 {
		return b
	}
	small := append(make([]byte, 0, len(b)), b...)
	p.put(b)
	return small
}

// consume removes the stored batches that p has consumed from the chunk.
func (a *attempt) consume(p *outBatch) {
	if a.chunk == nil {
		return // p is a merged batch, so the chunk has already been dropped
	}
	a.chunk.rest = a.chunk.rest[p.used:]
	if len(a.chunk.rest) == 0 || !a.cursor.Mask.IsZero() { // with a mask, the next record may be several batches ahead
		a.dropChunk()
	}
}

// drop discards the records that have been read but not sent.
func (a *attempt) drop() {
	a.pacing.cancel()
	a.discardReady()
	a.dropChunk()
}

// dropChunk discards the rest of the chunk. Its memory is released once no batch in flight refers to it.
func (a *attempt) dropChunk() {
	if a.chunk != nil {
		a.chunk.rest = nil
		a.chunk.releaseUnused()
		a.chunk = nil
	}
}
