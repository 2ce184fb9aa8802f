package transport

import (
	"cmp"
	"log/slog"
	"sync/atomic"
)

// stats counts the connections rejected since Listen.
type stats struct {
	evicted     atomic.Int64 // displaced by a newer handshake
	keyMismatch atomic.Int64 // site key mismatch
	full        atomic.Int64 // over MaxConnections or MaxPending
	invalid     atomic.Int64 // any other error
}

func (p *Port) log() *slog.Logger { return cmp.Or(p.Logger, slog.Default()) }

// logLimited logs a message through the port's loglimit.Logger.
func (p *Port) logLimited(level slog.Level, message string, args ...any) {
	p.limiter().Log(message, level, message, args...)
}
