package pace

// The link carries more bytes than the limiter grants: packet headers, TLS, retransmissions and other
// requests. Some sinks also send the records of a compressed batch uncompressed. If Config.Wire is set, the
// limiter charges the excess to the classes that have sent recently. The daily budget counts both directions.

// wire compares the bytes on the link with the bytes granted.
type wire struct {
	written, read int64 // last result of Config.Wire
	excess        int64 // bytes written that have been neither granted nor charged yet
}

// chargeWire charges for the bytes that have crossed the link since the last call.
func (l *Limiter) chargeWire() {
	if l.cfg.Wire == nil {
		return
	}
	w := &l.wire
	written, read := l.cfg.Wire()
	w.excess += written - w.written
	l.count(read - w.read)
	w.written = written
	w.read = read
	if w.excess > 0 {
		l.chargeRecent(float64(w.excess))
	}
	// The bytes in flight may still be written. Other granted bytes never will be, so they are refunded.
	unwritten := min(max(0, -w.excess), int64(l.inflight.bytes))
	l.count(w.excess + unwritten)
	w.excess = -unwritten
}

// chargeRecent divides a charge of n bytes among the classes, in proportion to their recent bytes.
func (l *Limiter) chargeRecent(n float64) {
	sum := 0.0
	for _, c := range l.classList {
		sum += c.recent
	}
	if sum == 0 || l.rate() == 0 {
		return
	}
	for _, c := range l.classList {
		c.deficit += n * c.recent / sum
		c.recent /= 2
	}
}
