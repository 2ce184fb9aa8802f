package gossip

import (
	"context"
	"log/slog"
	"maps"
	"strings"
	"time"

	"cistern/gossip/base/loglimit"
)

const maxQueuedLines = 64 // capacity of the queue for memberlist's log lines

// logWriter receives memberlist's log. memberlist often logs while it holds its lock, so
// Write only queues a line, and drops it if the queue is full.
type logWriter struct {
	log     *slog.Logger
	queue   chan string
	limiter *loglimit.Logger
}

func newLogWriter(log *slog.Logger) *logWriter {
	return &logWriter{log: log, queue: make(chan string, maxQueuedLines), limiter: loglimit.New(log)}
}

// Write implements io.Writer. memberlist writes one line per call.
func (l *logWriter) Write(b []byte) (int, error) {
	if debug := strings.HasPrefix(string(b), "[DEBUG]"); debug && !l.log.Enabled(context.Background(), slog.LevelDebug) {
		return len(b), nil
	}
	select {
	case l.queue <- string(b):
	default: // drop it; memberlist repeats its warnings
	}
	return len(b), nil
}

// logLine logs one line from memberlist. Its errors and warnings are mostly about unresponsive peers, and are
// logged as warnings, at most once a minute per kind. Everything else is logged at debug level, because
// logStates already reports membership changes.
func (l *logWriter) logLine(line string) {
	line = strings.TrimSpace(line)
	level, text, ok := strings.Cut(strings.TrimPrefix(line, "["), "] ")
	if !ok {
		level = ""
		text = line
	}
	text = strings.TrimPrefix(text, "memberlist: ")
	text, _, _ = strings.Cut(text, " meta:(") // hundreds of numbers follow
	isProblem := level == "ERR" || level == "ERROR" || level == "WARN"
	if !isProblem || strings.Contains(text, "EOF") {
		l.log.Debug("gossip: " + text)
		return
	}
	if strings.Contains(text, "unacceptable label") { // see protocolLabel
		_, from, _ := strings.Cut(text, "from=")
		l.limiter.Log("label", slog.LevelWarn, "rejected gossip from an incompatible version of Cistern, or from another program", "address", from)
		return
	}
	kind, _, _ := strings.Cut(text, ":")
	l.limiter.Log(kind, slog.LevelWarn, "gossip: "+text)
}

// logChanges logs membership changes and memberlist's output until end is closed. It also reselects the
// encryption key after each change.
func (m *Membership) logChanges(changed <-chan struct{}, end <-chan struct{}) {
	logged := map[string]State{m.config.Name: Alive}
	conflicts := map[string]time.Time{}
	for {
		select {
		case <-changed:
			if others := m.others(); len(others) > 0 {
				m.keys.choose(others)
			}
			m.logStates(logged)
			m.logConflicts(conflicts)
		case line := <-m.logWriter.queue:
			m.logWriter.logLine(line)
		case <-end:
			m.logStates(logged)
			return
		}
	}
}

// logStates logs the members whose state differs from logged, and updates logged.
func (m *Membership) logStates(logged map[string]State) {
	members := m.roster.list()
	present := make(map[string]bool, len(members))
	for _, x := range members {
		present[x.Name] = true
		before, known := logged[x.Name]
		if known && before == x.State {
			continue
		}
		logged[x.Name] = x.State
		m.logState(x, before, known)
	}
	maps.DeleteFunc(logged, func(name string, _ State) bool { return !present[name] }) // removed from the roster
}

func (m *Membership) logState(x Member, before State, known bool) {
	log := m.config.Logger
	attrs := []any{"gateway", x.Name, "address", x.Addr}
	switch {
	case x.State == Suspect, x.State == Alive && known && before == Suspect:
		log.Debug("gateway is "+x.State.String(), attrs...) // frequent on a lossy network
	case x.State == Alive && known:
		log.Info("gateway is alive again", append(attrs, "previous", before.String())...)
	case x.State == Alive:
		log.Info("gateway joined", attrs...)
	case x.State == Dead:
		log.Warn("gateway is dead: it no longer responds", attrs...)
	default:
		log.Info("gateway left", attrs...)
	}
}

// logConflicts logs each name conflict once, however long it lasts.
func (m *Membership) logConflicts(logged map[string]time.Time) {
	for _, c := range m.roster.listConflicts() {
		key := c.Name + " " + c.Other
		if time.Since(logged[key]) > conflictTTL {
			m.config.Logger.Error("two gateways have the same name: rename one of them",
				"gateway", c.Name, "address", c.Addr, "other", c.Other)
		}
		logged[key] = c.At
		if len(logged) > 2*maxConflicts {
			clear(logged)
		}
	}
}
