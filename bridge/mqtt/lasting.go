package mqtt

import (
	"sync"
	"sync/atomic"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/quota"
)

// lastingMemory is the memory for data that clients may keep for years: subscriptions, and packet ids of QoS 2 messages.
// Its limit is three quarters of all memory, so that clients can always publish.
type lastingMemory struct {
	used atomic.Int64 // changed with mu held

	mu    sync.Mutex // no other lock is taken under it, except that of the problems
	limit quota.Limit
	held  map[*conn]int64
}

// lastingBudget is the lastingMemory of one connection. It implements packet.Budget.
type lastingBudget conn

// Reserve reserves n bytes. At the limit it ends connections of the holder with the most, or returns false.
func (b *lastingBudget) Reserve(n int) bool {
	c, m, size := (*conn)(b), &b.s.memory.lasting, int64(n)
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
func (b *lastingBudget) Release(n int) {
	m := &b.s.memory.lasting
	m.mu.Lock()
	defer m.mu.Unlock()
	m.release((*conn)(b), int64(n))
}

func (m *lastingMemory) release(c *conn, size int64) {
	size = min(size, m.held[c]) // the memory of a connection that gave way was released then
	m.used.Add(-size)
	m.held[c] -= size
	if m.held[c] == 0 {
		delete(m.held, c)
	}
}

func (m *lastingMemory) claims(yield func(quota.Claim) bool) {
	for c, size := range m.held {
		if !yield(m.claim(c, size)) {
			return
		}
	}
}

// rankBytes is the step of the ranks. A holder's largest connection gives way first, but equal devices do not end each other.
const rankBytes = 64 << 10

func (m *lastingMemory) claim(c *conn, size int64) quota.Claim {
	return quota.Claim{Principal: c.Principal(), Name: c.client, Size: size, Rank: size / rankBytes, Evict: func() {
		m.release(c, size)
		go c.Evict("subscriptions") // in a goroutine, since the caller may hold the lock of another connection
	}}
}

// SessionKey implements fanout.Client. Any goroutine may call it after the login.
func (c *conn) SessionKey() string { return c.sessionKey }

// Memory implements fanout.Client. Any goroutine may call it.
func (c *conn) Memory() packet.Budget { return (*lastingBudget)(c) }

// Evict implements fanout.Client. Any goroutine may call it.
func (c *conn) Evict(thing string) {
	c.end(packet.QuotaExceeded, "there is no room for more "+thing+", and this user or address has the most")
}
