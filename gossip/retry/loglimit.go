package retry

import (
	"sync"
	"time"
)

// LogInterval is the shortest time between two log lines of one kind. So a flood of events does not fill the log.
const LogInterval = time.Minute

// LogLimit has the time of the last log line of each kind. The zero value is ready for use.
type LogLimit struct {
	KindsMax int // with so many kinds, all are forgotten; 0: no limit, for kinds that are constants

	mu   sync.Mutex
	last map[string]time.Time
}

// Allows reports whether a line of this kind may be logged now.
func (l *LogLimit) Allows(kind string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if last, ok := l.last[kind]; ok && time.Since(last) < LogInterval {
		return false
	}
	if l.last == nil || l.KindsMax > 0 && len(l.last) >= l.KindsMax {
		l.last = map[string]time.Time{}
	}
	l.last[kind] = time.Now()
	return true
}
