package port

import (
	"net/netip"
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
	for i, w := range g.waiting {
		if count[w.host] == most {
			g.waiting = append(g.waiting[:i], g.waiting[i+1:]...)
			return w
		}
	}
	return nil // not reached
}

// remove removes c, unless it was evicted.
func (g *pendingConns) remove(c *conn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, w := range g.waiting {
		if w == c {
			g.waiting = append(g.waiting[:i], g.waiting[i+1:]...)
			return
		}
	}
}
