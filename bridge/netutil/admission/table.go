package admission

import (
	"fmt"
	"iter"
	"net/netip"
	"sync"

	"cistern/gossip/base/quota"
)

// Table has the connections of a server. At a limit, a connection of the holder with the most ends: see package share.
// Before the login, the holder of a connection is its address. After it, it is the user if there is one.
type Table struct {
	mu      sync.Mutex
	pending pool  // connections before the login
	clients pool  // connections after the login
	number  int64 // increases with each event that changes a rank
}

type pool struct {
	quota.Limit
	conns map[*Conn]struct{}
}

// NewTable returns a Table for pendingMax connections before the login, and clientsMax after it. name describes the
// connections, and setting names the second limit, such as "connections_max = 100 in [mqtt]". report may be nil.
func NewTable(pendingMax, clientsMax int, name, setting string, report func(quota.Shortage)) *Table {
	return &Table{
		pending: pool{quota.Limit{Thing: fmt.Sprintf("%s that do not log in (at most %d)", name, pendingMax),
			Max: int64(pendingMax), Spare: int64(pendingMax), Report: report}, map[*Conn]struct{}{}},
		clients: pool{quota.Limit{Thing: fmt.Sprintf("%s (%s)", name, setting), Max: int64(clientsMax), Report: report}, map[*Conn]struct{}{}},
	}
}

// Conn is a connection in a Table. The table's mutex guards it.
type Conn struct {
	table *Table
	pool  *pool // nil after the end
	from  netip.Addr
	user  string
	rank  int64
	end   func()
}

// Add adds a connection before its login. end ends it, and must not block. If there are too many such connections, the
// oldest ones of the address with the most end.
func (t *Table) Add(from netip.Addr, end func()) *Conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.number++
	c := &Conn{table: t, from: from, rank: -t.number, end: end}
	c.moveTo(&t.pending)
	if int64(len(t.pending.conns)) > t.pending.Max {
		t.pending.Trim(t.pending.claims())
	}
	return c
}

// EndPending ends the oldest connections before the login of the address with the most, although the limit is not reached.
// A server calls it when it has no file descriptors left.
func (t *Table) EndPending() {
	t.mu.Lock()
	defer t.mu.Unlock()
	lower := t.pending.Limit
	lower.Max = int64(max(0, len(t.pending.conns)-1))
	lower.Trim(t.pending.claims())
}

// BeginLogin is called when the client has sent its credentials. After a power cut all devices connect at once, and the
// login may take long. So silent connections end before this one.
func (c *Conn) BeginLogin() {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	c.rank -= 1 << 62
}

// LogIn counts c for its user, or for its address if user is "". It returns false if c has ended, or has to end since
// its holder has the most connections. isReplacement means that another connection is about to end for c.
func (c *Conn) LogIn(user string, isReplacement bool) bool {
	t := c.table
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.pool != &t.pending {
		return c.pool != nil
	}
	t.number++
	c.user, c.rank = user, t.number
	isFull := !isReplacement && int64(len(t.clients.conns)) >= t.clients.Max
	if isFull && !t.clients.Admit(c.claim(), t.clients.claims()) {
		c.user = ""
		return false
	}
	c.moveTo(&t.clients)
	return true
}

// Remove removes a connection that has ended.
func (c *Conn) Remove() {
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	c.moveTo(nil)
}

// Clients returns the number of connections after the login.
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

// claim returns the claim of c. Of a user's connections, those of the address with the most give way first.
func (c *Conn) claim() quota.Claim {
	claim := quota.Claim{Holder: quota.HolderOf(c.user, c.from), Size: 1, Rank: c.rank, End: func() {
		c.moveTo(nil)
		c.end()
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
