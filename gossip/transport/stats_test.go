package transport

// Stats counts the open connections and those rejected since Listen.
type Stats struct {
	Connections int // accepted and open, including handshakes
	Handshakes  int // in progress

	Evicted     int64 // displaced by a newer handshake
	KeyMismatch int64 // rejected: site key mismatch
	Full        int64 // rejected: over MaxConnections or MaxPending
	Invalid     int64 // rejected: no TLS, no certificate, no protocol, or too slow
}

// Stats returns the current counts.
func (p *Port) Stats() Stats {
	p.mu.Lock()
	open := len(p.conns)
	p.mu.Unlock()
	return Stats{Connections: open, Handshakes: p.pending.len(), Evicted: p.stats.evicted.Load(),
		KeyMismatch: p.stats.keyMismatch.Load(), Full: p.stats.full.Load(), Invalid: p.stats.invalid.Load()}
}

// len returns the number of handshakes in progress.
func (p *pendingConns) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns)
}
