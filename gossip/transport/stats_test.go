package transport

// Stats are the open and refused connections since Listen.
type Stats struct {
	Connections int // accepted and open, handshakes included
	Handshakes  int // running

	Evicted  int64 // replaced by a newer handshake
	OtherKey int64 // refused: another site key
	Full     int64 // refused: ConnectionsMax or PendingMax
	Invalid  int64 // refused: no TLS, no certificate, no protocol, too slow
}

// Stats returns the present counts.
func (p *Port) Stats() Stats {
	p.mu.Lock()
	open := len(p.conns)
	p.mu.Unlock()
	return Stats{Connections: open, Handshakes: p.pending.len(), Evicted: p.stats.evicted.Load(),
		OtherKey: p.stats.otherKey.Load(), Full: p.stats.full.Load(), Invalid: p.stats.invalid.Load()}
}

// len returns the number of running handshakes.
func (p *pendingConns) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.waiting)
}
