package transport

import (
	"net/netip"
	"slices"
	"sync"
)

// pendingConns holds the connections that are not yet authenticated, oldest first. There are at most
// MaxHandshakes.
type pendingConns struct {
	mu    sync.Mutex
	conns []*conn
}

// add adds c. If that exceeds the limit, it removes and returns the oldest connection from the address that
// has the most. The caller must close it.
func (p *pendingConns) add(c *conn) (evicted *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = append(p.conns, c)
	if len(p.conns) <= MaxHandshakes {
		return nil
	}
	count := map[netip.Addr]int{}
	most := 0
	for _, w := range p.conns {
		count[w.host]++
		most = max(most, count[w.host])
	}
	i := slices.IndexFunc(p.conns, func(w *conn) bool { return count[w.host] == most })
	evicted = p.conns[i]
	p.conns = slices.Delete(p.conns, i, i+1)
	return evicted
}

// remove removes c, unless it was evicted.
func (p *pendingConns) remove(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = slices.DeleteFunc(p.conns, func(w *conn) bool { return w == c })
}
