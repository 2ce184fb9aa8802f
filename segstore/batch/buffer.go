package batch

import (
	"math/bits"
	"sync"
)

// IdleBytesMax is the size of the largest buffer that a Builder keeps after a Reset.
const IdleBytesMax = 8 << 10

// ownBytesMin is the size of a Builder's first buffer. It fits one record of a sensor.
const ownBytesMin = 256

// The sizes of larger buffers are powers of two, with a pool for each size. A builder
// that needs a larger buffer returns the smaller one to its pool. The largest fits any
// batch, also after the drain has added headers to its records.
const (
	pooledBitsMin = 14 // 16 KiB
	pooledBitsMax = 22 // 4 MiB. Without added headers, a batch has at most 3 MiB
)

var bufferPools [pooledBitsMax - pooledBitsMin + 1]sync.Pool

type pooledBuffer struct{ b []byte }

// takeBuffer returns an empty buffer for at least size bytes.
func takeBuffer(size int) *pooledBuffer {
	class := max(bits.Len(uint(size-1)), pooledBitsMin) - pooledBitsMin
	if p, ok := bufferPools[class].Get().(*pooledBuffer); ok {
		return p
	}
	return &pooledBuffer{b: make([]byte, 0, 1<<(class+pooledBitsMin))}
}

func (p *pooledBuffer) returnToPool() {
	class := bits.Len(uint(cap(p.b)-1)) - pooledBitsMin
	bufferPools[class].Put(p)
}

// reserve makes room for size bytes more.
func (b *Builder) reserve(size int) {
	need := len(b.records) + size
	switch {
	case need <= cap(b.records):
	case need <= IdleBytesMax:
		b.own = make([]byte, 0, min(IdleBytesMax, max(need, 2*cap(b.own), ownBytesMin)))
		b.records = append(b.own, b.records...)
	default:
		next := takeBuffer(need)
		records := append(next.b, b.records...)
		b.release()
		b.pooled, b.records = next, records
	}
}

// release removes all records, and returns the pooled buffer.
func (b *Builder) release() {
	if b.pooled != nil {
		b.pooled.returnToPool()
		b.pooled = nil
	}
	b.records = b.own[:0]
}
