package kafka

import (
	"time"

	"cistern/gossip/base/quota"
)

// While a request is waiting for memory, other requests from the same principal that are still being received
// must advance by minProgressBytes every stallTimeout. Otherwise their connections may be closed.
const (
	stallTimeout     = 500 * time.Millisecond
	minProgressBytes = 16 << 10
)

// RequestMemory limits the total size of the requests held in memory across all connections. Small, medium
// and large requests have separate pools, so that a few clients that send large requests slowly, or stall
// partway through, can't block the others.
type RequestMemory struct{ small, medium, large *quota.Pool }

const (
	maxSmallBytes  = 4 << 20            // total for requests of up to readBufferBytes
	maxMediumSize  = 1<<20 + 64<<10     // a request with one large batch
	maxMediumBytes = 15 * maxMediumSize // total for requests of up to maxMediumSize
)

// NewRequestMemory returns a RequestMemory for requests of up to maxSize bytes. The name of the resource and
// the report function are as in [quota.Limit].
func NewRequestMemory(resource string, maxSize int64, report func(quota.Shortage)) *RequestMemory {
	pool := func(size int64) *quota.Pool { return quota.NewPool(resource, size, stallTimeout, report) }
	return &RequestMemory{pool(maxSmallBytes), pool(maxMediumBytes), pool(maxSize)}
}

// acquire waits for the first bytes of a request to arrive, and then for enough free memory to hold it.
func (m *RequestMemory) acquire(c *ServerConn, size int64) (*quota.Lease, error) {
	c.nc.SetReadDeadline(time.Now().Add(ServerFrameTimeout))
	if _, err := c.in.Peek(int(min(size, readBufferBytes))); err != nil {
		return nil, err
	}
	pool := m.large
	switch {
	case size <= readBufferBytes:
		pool = m.small
	case size <= maxMediumSize:
		pool = m.medium
	}
	return pool.Acquire(c.ctx, c.Principal, size, c.Close)
}
