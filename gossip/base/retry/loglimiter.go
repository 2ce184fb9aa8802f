package retry

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	logInterval = time.Minute // between two lines of one kind
	maxLogKinds = 256         // kinds may contain text from other machines; with so many, all are forgotten
)

// LogLimiter keeps repeated events, such as those that a hostile client causes, from filling the disk with log lines. It logs one
// line of each kind a minute, with the number of lines since the last one in the attribute skipped_since_last. These others
// get the level debug.
type LogLimiter struct {
	log *slog.Logger

	mu    sync.Mutex
	kinds map[string]logKind
}

type logKind struct {
	next    time.Time
	skipped int
}

// NewLogLimiter returns a LogLimiter that writes to log.
func NewLogLimiter(log *slog.Logger) *LogLimiter {
	return &LogLimiter{log: log, kinds: map[string]logKind{}}
}

// Warn logs a warning whose kind is msg.
func (l *LogLimiter) Warn(msg string, args ...any) { l.Log(msg, slog.LevelWarn, msg, args...) }

// Log logs a line of a kind.
func (l *LogLimiter) Log(kind string, level slog.Level, msg string, args ...any) {
	switch skipped, isDue := l.count(kind); {
	case !isDue:
		level = slog.LevelDebug
	case skipped > 0:
		args = append(args, "skipped_since_last", skipped)
	}
	l.log.Log(context.Background(), level, msg, args...)
}

// count counts a line. If it is due, count also returns the number of lines that were skipped before it.
func (l *LogLimiter) count(kind string) (skipped int, isDue bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	k, isKnown := l.kinds[kind]
	if now.Before(k.next) {
		k.skipped++
		l.kinds[kind] = k
		return 0, false
	}
	if !isKnown && len(l.kinds) >= maxLogKinds {
		clear(l.kinds)
	}
	l.kinds[kind] = logKind{next: now.Add(logInterval)}
	return k.skipped, true
}
