package broker

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

// Limits on the records in Fetch responses that clients have not read yet.
const (
	maxRecordsBytes  = 32 << 20 // across all responses; the last batch of a response may exceed it
	maxResponseBytes = 4 << 20  // per response
	minResponseBytes = maxRecordsBytes / 2 / maxConns

	// readTimeout is how long a client may take to read a response while other clients of the same principal are
	// waiting for memory.
	readTimeout = 5 * time.Second
)

// recordMemory lends buffers to Fetch responses. The first half of maxRecordsBytes is shared, and each
// response gets at most a quarter of what remains of it. The second half is enough to give every connection
// minResponseBytes. However, a response always contains at least one batch, which can be larger than that. If
// memory runs out as a result, connections of the principal that uses the most are closed.
type recordMemory struct {
	pool *quota.Pool
	idle [responseClasses]sync.Pool // *[]byte buffers by size class: minResponseBytes, twice that, and so on
}

const responseClasses = 8

func newRecordMemory(report func(quota.Shortage)) *recordMemory {
	return &recordMemory{pool: quota.NewPool("memory for unread Fetch responses", maxRecordsBytes, readTimeout, report)}
}

// acquire returns an empty buffer for up to size bytes. It blocks while responses with very large batches are
// using all the memory, and returns nil if ctx is canceled. The callback closes the client's connection if it
// is evicted. The caller must resize the lease after each read.
func (m *recordMemory) acquire(ctx context.Context, h quota.Principal, size int, end func()) ([]byte, *quota.Lease) {
	part := max(minResponseBytes, min(maxResponseBytes, (maxRecordsBytes/2-int(m.pool.Used()))/4))
	class := 0
	for class+1 < responseClasses && classBytes(class) < size && classBytes(class+1) <= part {
		class++
	}
	need := int64(classBytes(class))
	if m.pool.Used()+need > maxRecordsBytes { // otherwise the space freed by one large batch would go to many responses, which would then all grow
		need = max(need, metadata.MaxLargeBatchBytes)
	}
	lease, err := m.pool.Acquire(ctx, h, need, end)
	if err != nil {
		return nil, nil
	}
	if b, ok := m.idle[class].Get().(*[]byte); ok {
		return (*b)[:0], lease
	}
	return make([]byte, 0, classBytes(class)), lease
}

func classBytes(class int) int { return minResponseBytes << class }

// release returns a buffer to the pool and releases its lease.
func (m *recordMemory) release(b []byte, lease *quota.Lease) {
	if class := bits.Len(uint(cap(b)/minResponseBytes)) - 1; class < responseClasses && cap(b) == classBytes(class) {
		m.idle[class].Put(&b)
	}
	lease.Release()
}
