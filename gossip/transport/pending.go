package transport

import (
	"net/netip"
	"slices"
	"sync"
)

// pendingConns holds the connections that are not yet authenticated, oldest first. There are at most
// HandshakesMax.
type pendingConns struct {
	mu      sync.Mutex
	waiting []*conn
}

// add adds c. If that exceeds the limit, it removes and returns the oldest connection from the address that
// has the most. The caller must close it.
func (p *pendingConns) add(c *conn) (evicted *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = append(p.waiting, c)
	if len(p.waiting) <= HandshakesMax {
		return nil
	}
	count := map[netip.Addr]int{}
	most := 0
	for _, w := range p.waiting {
		count[w.host]++
		most = max(most, count[w.host])
	}
	i := slices.IndexFunc(p.waiting, func(w *conn) bool { return count[w.host] == most })
	evicted = p.waiting[i]
	p.waiting = slices.Delete(p.waiting, i, i+1)
	return evicted
}

// remove removes c, unless it was evicted.
func (p *pendingConns) remove(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting = slices.DeleteFunc(p.waiting, func(w *conn) bool { return w == c })
}
