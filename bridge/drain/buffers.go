package drain

import (
	"slices"
	"sync"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// budget limits the memory of all read buffers. Tickets are granted in the order of requests, so that
// partitions take turns. Ranges can't use the reserve, so that new records never wait for the memory of a
// backlog.
type budget struct {
	mu       sync.Mutex
	max      int
	reserve  int // the part of max that only live flows may use
	used     int
	waiting  []*ticket // for the live flows
	backfill []*ticket
}

// ticket is a request for memory. granted is closed when the owner may use size bytes.
type ticket struct {
	budget  *budget
	granted chan struct{}
	flow    Flow
	size    int  // guarded by budget.mu
	done    bool // released
}

// request returns a ticket for n bytes. n must not exceed the budget without its reserve.
func (b *budget) request(flow Flow, n int) *ticket {
	t := &ticket{budget: b, flow: flow, granted: make(chan struct{}), size: n}
	b.mu.Lock()
	defer b.mu.Unlock()
	queue := b.queue(flow)
	*queue = append(*queue, t)
	b.grant()
	return t
}

// take returns a granted ticket for n bytes that are in use already. If that exceeds the budget, no other ticket
// is granted until enough memory is released.
func (b *budget) take(n int) *ticket {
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
	return &b.waiting
}

// grant grants the tickets that there is room for. The caller holds b.mu.
func (b *budget) grant() {
	b.grantUpTo(&b.waiting, b.max)
	if len(b.waiting) == 0 {
		b.grantUpTo(&b.backfill, b.max-b.reserve)
	}
}

func (b *budget) grantUpTo(queue *[]*ticket, most int) {
	for w := *queue; len(w) > 0 && b.used+w[0].size <= most; w = *queue {
		b.used += w[0].size
		close(w[0].granted)
		w[0] = nil
		*queue = w[1:]
	}
}

// isGranted reports whether the owner may use the bytes.
func (t *ticket) isGranted() bool { return retry.IsReady(t.granted) }

// keep reduces a granted ticket to n bytes.
func (t *ticket) keep(n int) {
	t.budget.mu.Lock()
	defer t.budget.mu.Unlock()
	t.budget.used += n - t.size
	t.size = n
	t.budget.grant()
}

// release returns the memory, or withdraws the request. It may be called more than once.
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

// Limits of reading.
const (
	// BufferBytesDefault is the default of Config.BufferBytes.
	BufferBytesDefault = 8 << 20
	// MinBufferBytes is the size of the largest batch. With a smaller budget it could not be read.
	MinBufferBytes = metadata.MaxBatchBytes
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
	return min(ChunkBytes<<class, metadata.MaxBatchBytes)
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
	if cap(b) >= metadata.MaxBatchBytes {
		return b
	}
	large := append(p.fitting(metadata.MaxBatchBytes), b...)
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

// useUp removes the stored batches that p has used up from the chunk.
func (a *attempt) useUp(p *readyPiece) {
	if a.chunk == nil {
		return // p is merged, and did not keep it
	}
	a.chunk.rest = a.chunk.rest[p.used:]
	if len(a.chunk.rest) == 0 {
		a.dropChunk()
	}
}

// drop discards the records that were read and not sent.
func (a *attempt) drop() {
	a.request.cancel()
	a.discardPiece()
	a.dropChunk()
}

// dropChunk discards the rest of the chunk. Its memory is released when no piece in flight needs it.
func (a *attempt) dropChunk() {
	if a.chunk != nil {
		a.chunk.rest = nil
		a.chunk.releaseUnused()
		a.chunk = nil
	}
}
