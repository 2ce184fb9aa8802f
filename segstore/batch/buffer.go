package batch

import (
	"math/bits"
	"sync"
)

// MaxIdleBytes is the size of the largest buffer that a Builder retains after Reset.
const MaxIdleBytes = 8 << 10

// initialBufferBytes is the size of a Builder's first buffer, which is enough for one sensor record.
const initialBufferBytes = 256

// Larger buffers have power-of-two sizes, with one pool per size. A builder that outgrows a buffer returns it
// to its pool. The largest size fits any batch, even after the drain has added headers to its records.
const (
	minPooledBits = 14 // 16 KiB
	maxPooledBits = 22 // 4 MiB; without added headers a batch is at most 3 MiB
)

var bufferPools [maxPooledBits - minPooledBits + 1]sync.Pool

type pooledBuffer struct{ b []byte }

// getBuffer returns an empty buffer with a capacity of at least size bytes.
func getBuffer(size int) *pooledBuffer {
	class := max(bits.Len(uint(size-1)), minPooledBits) - minPooledBits
	if p, ok := bufferPools[class].Get().(*pooledBuffer); ok {
		return p
	}
	return &pooledBuffer{b: make([]byte, 0, 1<<(class+minPooledBits))}
}

func (p *pooledBuffer) returnToPool() {
	class := bits.Len(uint(cap(p.b)-1)) - minPooledBits
	bufferPools[class].Put(p)
}

// reserve ensures that there is space for size more bytes.
func (b *Builder) reserve(size int) {
	need := len(b.records) + size
	switch {
	case need <= cap(b.records):
	case need <= MaxIdleBytes:
		b.own = make([]byte, 0, min(MaxIdleBytes, max(need, 2*cap(b.own), initialBufferBytes)))
		b.records = append(b.own, b.records...)
	default:
		next := getBuffer(need)
		records := append(next.b, b.records...)
		b.release()
		b.pooled = next
		b.records = records
	}
}

// release removes all records and returns the pooled buffer to its pool.
func (b *Builder) release() {
	if b.pooled != nil {
		b.pooled.returnToPool()
		b.pooled = nil
	}
	b.records = b.own[:0]
}
