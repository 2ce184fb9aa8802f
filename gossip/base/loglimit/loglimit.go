// Package loglimit keeps repeated events, such as those caused by a hostile client, from filling the disk with
// log lines.
package loglimit

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	logInterval = time.Minute // minimum time between two lines of one kind
	maxLogKinds = 256         // kinds may contain text from other hosts, so all are forgotten at this count
)

// Logger logs at most one line of each kind per minute, and reports the number of lines suppressed since
// the previous one in the skipped_since_last attribute. Suppressed lines are logged at debug level.
type Logger struct {
	log *slog.Logger

	mu    sync.Mutex
	kinds map[string]logKind
}

type logKind struct {
	next    time.Time
	skipped int
}

// New returns a Logger that writes to log.
func New(log *slog.Logger) *Logger {
	return &Logger{log: log, kinds: map[string]logKind{}}
}

// Warn logs a warning, using msg as its kind.
func (l *Logger) Warn(msg string, args ...any) { l.Log(msg, slog.LevelWarn, msg, args...) }

// Log logs a line of the given kind.
func (l *Logger) Log(kind string, level slog.Level, msg string, args ...any) {
	switch skipped, due := l.count(kind); {
	case !due:
		level = slog.LevelDebug
	case skipped > 0:
		args = append(args, "skipped_since_last", skipped)
	}
	l.log.Log(context.Background(), level, msg, args...)
}

// count counts a line and reports whether it is due to be logged. If so, it also returns how many lines were
// skipped before it.
func (l *Logger) count(kind string) (skipped int, due bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	k, known := l.kinds[kind]
	if now.Before(k.next) {
		k.skipped++
		l.kinds[kind] = k
		return 0, false
	}
	if !known && len(l.kinds) >= maxLogKinds {
		clear(l.kinds)
	}
	l.kinds[kind] = logKind{next: now.Add(logInterval)}
	return k.skipped, true
}
