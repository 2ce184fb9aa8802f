package transport

import (
	"cmp"
	"log/slog"
	"sync/atomic"
)

// stats counts the refused connections since Listen.
type stats struct {
	evicted  atomic.Int64 // replaced by a newer handshake
	otherKey atomic.Int64 // another site key
	full     atomic.Int64 // ConnectionsMax or PendingMax
	invalid  atomic.Int64 // any other error
}

func (p *Port) log() *slog.Logger { return cmp.Or(p.Logger, slog.Default()) }

// logLimited logs a message through the port's retry.LogLimiter.
func (p *Port) logLimited(level slog.Level, message string, args ...any) {
	p.limiter().Log(message, level, message, args...)
}
