package port

import (
	"net/netip"
	"slices"
	"sync"
)

// pendingConns has the connections that are not authenticated yet, the oldest first: at most HandshakesMax.
type pendingConns struct {
	mu      sync.Mutex
	waiting []*conn
}

// add adds c. If there are too many, it removes and returns the oldest connection of the address that has the most.
// The caller closes it.
func (g *pendingConns) add(c *conn) (evicted *conn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting = append(g.waiting, c)
	if len(g.waiting) <= HandshakesMax {
		return nil
	}
	count := map[netip.Addr]int{}
	most := 0
	for _, w := range g.waiting {
		count[w.host]++
		most = max(most, count[w.host])
	}
	i := slices.IndexFunc(g.waiting, func(w *conn) bool { return count[w.host] == most })
	evicted = g.waiting[i]
	g.waiting = slices.Delete(g.waiting, i, i+1)
	return evicted
}

// remove removes c, unless it was evicted.
func (g *pendingConns) remove(c *conn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting = slices.DeleteFunc(g.waiting, func(w *conn) bool { return w == c })
}
