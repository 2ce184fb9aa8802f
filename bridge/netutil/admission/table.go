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
}

// NewTable returns a Table that allows maxPending unauthenticated connections and maxClients authenticated
// ones. name describes the connections, and setting names the second limit, such as "max_connections = 100 in
// [mqtt]". report may be nil.
func NewTable(maxPending, maxClients int, name, setting string, report func(quota.Shortage)) *Table {
	return &Table{
		pending: pool{quota.Limit{Resource: fmt.Sprintf("%s that do not authenticate (at most %d)", name, maxPending),
			Max: int64(maxPending), Spare: int64(maxPending), Report: report}, map[*Conn]struct{}{}},
		clients: pool{quota.Limit{Resource: fmt.Sprintf("%s (%s)", name, setting), Max: int64(maxClients), Report: report}, map[*Conn]struct{}{}},
	}
}

// Conn is a connection in a Table. It is guarded by the table's mutex.
type Conn struct {
	table *Table
	pool  *pool // nil once the connection is closed
	from  netip.Addr
	user  string
	rank  int64
	evict func()
}

// Add adds an unauthenticated connection. The callback closes the connection and must not block. If there are
// too many unauthenticated connections, the oldest ones from the address with the most are evicted.
func (t *Table) Add(from netip.Addr, evict func()) *Conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seq++
	c := &Conn{table: t, from: from, rank: -t.seq, evict: evict}
	c.moveTo(&t.pending)
	if int64(len(t.pending.conns)) > t.pending.Max {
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
	lower.Max = int64(max(0, len(t.pending.conns)-1))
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
// isReplacement is true if another connection is about to be closed in favor of c.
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
	full := !isReplacement && int64(len(t.clients.conns)) >= t.clients.Max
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
	}
	c.pool = p
	if p != nil {
		p.conns[c] = struct{}{}
	}
}

// claim returns the quota claim for c. Among a user's connections, those from the address with the most are
// evicted first.
func (c *Conn) claim() quota.Claim {
	claim := quota.Claim{Principal: quota.PrincipalFor(c.user, c.from), Size: 1, Rank: c.rank, Evict: func() {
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
