package broker

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

// Limits of the records in Fetch responses that clients have not taken yet.
const (
	maxRecordsBytes  = 32 << 20 // of all responses together; the last batch of a response may exceed it
	maxResponseBytes = 4 << 20  // of one response
	minResponseBytes = maxRecordsBytes / 2 / maxConns

	// readTime is how long a client may take to read a response while others of its holder wait for the memory.
	readTime = 5 * time.Second
)

// recordMemory lends buffers to Fetch responses. The first half of maxRecordsBytes is shared: each response gets at most
// a quarter of the rest. The other half is enough for minResponseBytes for each connection. But a response has at least one
// batch, which may be larger. So if all memory is used, connections of the holder with the most are ended.
type recordMemory struct {
	pool *quota.Pool
	idle [responseClasses]sync.Pool // of *[]byte: buffers of minResponseBytes, twice that, and so on
}

const responseClasses = 8

func newRecordMemory(report func(quota.Shortage)) *recordMemory {
	return &recordMemory{pool: quota.NewPool("memory for Fetch responses that are not read", maxRecordsBytes, readTime, report)}
}

// take returns an empty buffer for up to size bytes. It waits while responses with very large batches use all memory, and
// returns nil if ctx ends. end ends the client's connection. The caller resizes the use after each read.
func (m *recordMemory) take(ctx context.Context, h quota.Principal, size int, end func()) ([]byte, *quota.Lease) {
	part := max(minResponseBytes, min(maxResponseBytes, (maxRecordsBytes/2-int(m.pool.Used()))/4))
	class := 0
	for class+1 < responseClasses && classBytes(class) < size && classBytes(class+1) <= part {
		class++
	}
	need := int64(classBytes(class))
	if m.pool.Used()+need > maxRecordsBytes { // otherwise the room of one large batch would go to many, which then grow
		need = max(need, metadata.MaxLargeBatchBytes)
	}
	use, err := m.pool.Acquire(ctx, h, need, end)
	if err != nil {
		return nil, nil
	}
	if b, ok := m.idle[class].Get().(*[]byte); ok {
		return (*b)[:0], use
	}
	return make([]byte, 0, classBytes(class)), use
}

func classBytes(class int) int { return minResponseBytes << class }

// give returns a buffer.
func (m *recordMemory) give(b []byte, use *quota.Lease) {
	if class := bits.Len(uint(cap(b)/minResponseBytes)) - 1; class < responseClasses && cap(b) == classBytes(class) {
		m.idle[class].Put(&b)
	}
	use.Release()
}
