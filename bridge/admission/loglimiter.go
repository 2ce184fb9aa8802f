package admission

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// LogLimiter logs warnings that clients can cause. Each message is logged at most once in logInterval, with the number of
// skipped ones. So a hostile client can't fill the flash with log lines.
type LogLimiter struct {
	log *slog.Logger

	mu    sync.Mutex
	kinds map[string]*loggedKind // by message; there are as many as calls in the source code
}

type loggedKind struct {
	next    time.Time
	skipped int
}

const logInterval = 10 * time.Second

// NewLogLimiter returns a LogLimiter that writes to log.
func NewLogLimiter(log *slog.Logger) *LogLimiter {
	return &LogLimiter{log: log, kinds: map[string]*loggedKind{}}
}

// Warn logs msg as a warning, or counts it as skipped.
func (l *LogLimiter) Warn(msg string, args ...any) {
	l.mu.Lock()
	k := l.kinds[msg]
	if k == nil {
		k = &loggedKind{}
		l.kinds[msg] = k
	}
	now := time.Now()
	if now.Before(k.next) {
		k.skipped++
		l.mu.Unlock()
		return
	}
	if k.skipped > 0 {
		args = append(args, "skipped_since_last", k.skipped)
	}
	k.next, k.skipped = now.Add(logInterval), 0
	l.mu.Unlock()
	l.log.Log(context.Background(), slog.LevelWarn, msg, args...)
}
