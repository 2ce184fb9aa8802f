package mqtt

import (
	"sync"
	"sync/atomic"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/quota"
)

// longLivedMemory accounts for data that clients may hold for years: subscriptions and the packet IDs of QoS 2
// messages. It is limited to three quarters of all memory, so that clients can always publish.
type longLivedMemory struct {
	used atomic.Int64 // modified with mu held

	mu    sync.Mutex // no other lock is acquired while it is held, except Problems.mu
	limit quota.Limit
	held  map[*conn]int64
}

// longLivedBudget is one connection's view of longLivedMemory. It implements packet.Budget.
type longLivedBudget conn

// Reserve reserves n bytes. At the limit, it either evicts connections of the principal that uses the most,
// or returns false.
func (b *longLivedBudget) Reserve(n int) bool {
	c := (*conn)(b)
	m := &b.s.memory.longLived
	size := int64(n)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.used.Load()+size > m.limit.Max {
		wanted := m.claim(c, m.held[c]+size)
		wanted.Size = size
		if !m.limit.Admit(wanted, m.claims) {
			return false
		}
	}
	m.held[c] += size
	m.used.Add(size)
	return true
}

// Release releases n bytes.
func (b *longLivedBudget) Release(n int) {
	m := &b.s.memory.longLived
	m.mu.Lock()
	defer m.mu.Unlock()
	m.release((*conn)(b), int64(n))
}

func (m *longLivedMemory) release(c *conn, size int64) {
	size = min(size, m.held[c]) // an evicted connection's memory was released at eviction
	m.used.Add(-size)
	m.held[c] -= size
	if m.held[c] == 0 {
		delete(m.held, c)
	}
}

func (m *longLivedMemory) claims(yield func(quota.Claim) bool) {
	for c, size := range m.held {
		if !yield(m.claim(c, size)) {
			return
		}
	}
}

// rankBytes is the granularity of eviction ranks. A principal's largest connection is evicted first, but
// similar devices do not evict each other.
const rankBytes = 64 << 10

func (m *longLivedMemory) claim(c *conn, size int64) quota.Claim {
	return quota.Claim{Principal: c.Principal(), Name: c.client, Size: size, Rank: size / rankBytes, Evict: func() {
		m.release(c, size)
		go c.Evict("subscriptions") // asynchronously, because the caller may hold another connection's lock
	}}
}

// SessionKey implements fanout.Client. After authentication it may be called from any goroutine.
func (c *conn) SessionKey() string { return c.sessionKey }

// Memory implements fanout.Client. It may be called from any goroutine.
func (c *conn) Memory() packet.Budget { return (*longLivedBudget)(c) }

// Evict implements fanout.Client. It may be called from any goroutine.
func (c *conn) Evict(resource string) {
	c.end(packet.QuotaExceeded, "there is no space for more "+resource+", and this user or address has the most")
}
