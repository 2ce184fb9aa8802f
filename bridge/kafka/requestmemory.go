package kafka

import (
	"time"

	"cistern/gossip/base/quota"
)

// While a request waits for memory, those of its own holder that are being received have to make progress: arrivalBytes
// within each arrivalTime. Otherwise their connections may end.
const (
	arrivalTime  = 500 * time.Millisecond
	arrivalBytes = 16 << 10
)

// RequestMemory limits the bytes of requests in memory, of all connections together. Small, medium and large requests have
// room of their own, so that a few clients that send large requests slowly, or stop in the middle, don't block the others.
type RequestMemory struct{ small, medium, large *quota.Pool }

const (
	maxSmallBytes  = 4 << 20            // of all requests of up to readBufferBytes together
	maxMediumSize  = 1<<20 + 64<<10     // a request with one large batch
	maxMediumBytes = 15 * maxMediumSize // of all requests of up to maxMediumSize together
)

// NewRequestMemory returns a RequestMemory for requests of up to maxSize bytes. thing and report are as in share.Limit.
func NewRequestMemory(thing string, maxSize int64, report func(quota.Shortage)) *RequestMemory {
	pool := func(size int64) *quota.Pool { return quota.NewPool(thing, size, arrivalTime, report) }
	return &RequestMemory{pool(maxSmallBytes), pool(maxMediumBytes), pool(maxSize)}
}

// acquire waits until the first bytes of a request have arrived, and then for room.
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
	return pool.Acquire(c.ctx, c.Holder, size, c.End)
}
