package admission

import (
	"fmt"
	"iter"
	"net/netip"
	"sync"

	"cistern/gossip/base/quota"
)

// Table tracks the connections of a server. When a limit is reached, it evicts a connection of the principal
// that has the most; see package quota. Before authentication, a connection's principal is its address.
// Afterwards it is the user, if there is one.
type Table struct {
	mu      sync.Mutex
	pending pool  // unauthenticated connections
	clients pool  // authenticated connections
	seq     int64 // incremented on every event that changes a rank
}

type pool struct {
	quota.Limit
	conns map[*Conn]struct{}
	used  int64 // the sum of their sizes
}

// unitSize is the size of an ordinary connection. It is large enough that rounding a weight changes no limit.
const unitSize = 1 << 24

// NewTable returns a Table that allows maxPending unauthenticated connections and maxClients authenticated
// ones. name describes the connections, and setting names the second limit, such as "max_connections = 100 in
// [mqtt]". report may be nil.
func NewTable(maxPending, maxClients int, name, setting string, report func(quota.Shortage)) *Table {
	return &Table{
		pending: pool{conns: map[*Conn]struct{}{}, Limit: quota.Limit{Resource: fmt.Sprintf("%s that do not authenticate (at most %d)", name, maxPending),
			Max: int64(maxPending) * unitSize, Spare: int64(maxPending) * unitSize, Report: report}},
		clients: pool{conns: map[*Conn]struct{}{}, Limit: quota.Limit{Resource: fmt.Sprintf("%s (%s)", name, setting), Max: int64(maxClients) * unitSize, Report: report}},
	}
}

// Conn is a connection in a Table. It is guarded by the table's mutex.
type Conn struct {
	table *Table
	pool  *pool // nil once the connection is closed
	from  netip.Addr
	user  string
	size  int64
	rank  int64
	evict func()
}

// Add adds an unauthenticated connection. The callback closes the connection and must not block. If there are
// too many unauthenticated connections, the oldest ones from the address with the most are evicted.
func (t *Table) Add(from netip.Addr, evict func()) *Conn { return t.AddWeighted(from, 1, evict) }

// AddWeighted is like Add, for a connection that counts as weight ordinary ones toward both limits.
func (t *Table) AddWeighted(from netip.Addr, weight float64, evict func()) *Conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seq++
	c := &Conn{table: t, from: from, size: int64(weight * unitSize), rank: -t.seq, evict: evict}
	c.moveTo(&t.pending)
	if t.pending.used > t.pending.Max {
		t.pending.Trim(t.pending.claims())
	}
	return c
}

// EvictPending evicts the oldest unauthenticated connections from the address with the most, even though the
// limit has not been reached. A server calls it when it runs out of file descriptors.
func (t *Table) EvictPending() {
	t.mu.Lock()
	defer t.mu.Unlock()
	lower := t.pending.Limit
	lower.Max = max(0, t.pending.used-1)
	lower.Trim(t.pending.claims())
}

// BeginAuth must be called when the client has sent its credentials. After a power cut all devices connect
// at once and authentication can be slow, so connections that have sent nothing are evicted before this one.
func (c *Conn) BeginAuth() {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	c.rank -= 1 << 62
}

// Authenticate marks c as authenticated and counts it against its user, or against its address if user is "". It
// returns false if c is already closed, or must be closed because its principal has the most connections.
// isReplacement is true if another connection of at least the same weight is about to be closed in favor of c.
func (c *Conn) Authenticate(user string, isReplacement bool) bool {
	t := c.table
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.pool != &t.pending {
		return c.pool != nil
	}
	t.seq++
	c.user = user
	c.rank = t.seq
	full := !isReplacement && t.clients.used+c.size > t.clients.Max
	if full && !t.clients.Admit(c.claim(), t.clients.claims()) {
		c.user = ""
		return false
	}
	c.moveTo(&t.clients)
	return true
}

// Remove removes a closed connection from the table.
func (c *Conn) Remove() {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	c.moveTo(nil)
}

// Clients returns the number of authenticated connections.
func (t *Table) Clients() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.clients.conns)
}

func (c *Conn) moveTo(p *pool) {
	if c.pool != nil {
		delete(c.pool.conns, c)
		c.pool.used -= c.size
	}
	c.pool = p
	if p != nil {
		p.conns[c] = struct{}{}
		p.used += c.size
	}
}

// claim returns the quota claim for c. Among a user's connections, those from the address with the most are
// evicted first.
func (c *Conn) claim() quota.Claim {
	claim := quota.Claim{Principal: quota.PrincipalFor(c.user, c.from), Size: c.size, Rank: c.rank, Evict: func() {
		c.moveTo(nil)
		c.evict()
	}}
	if c.user != "" {
		claim.Name = c.from.String()
	}
	return claim
}

func (p *pool) claims() iter.Seq[quota.Claim] {
	return func(yield func(quota.Claim) bool) {
		for c := range p.conns {
			if !yield(c.claim()) {
				return
			}
		}
	}
}
