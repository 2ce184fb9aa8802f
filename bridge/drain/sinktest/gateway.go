package sinktest

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"os"
	"slices"
	"testing"

	"cistern/bridge/drain"
	"cistern/gossip/await"
)

// epoch is the leader epoch of all records.
const epoch = 1

// Setup has the settings that tests vary. The zero value is valid.
type Setup struct {
	State      *State
	Quarantine *Quarantine
}

// Gateway is one running drainer.
type Gateway struct {
	Drainer    *drain.Drainer
	State      *State
	Quarantine *Quarantine

	t      testing.TB
	cancel context.CancelFunc
	done   chan struct{}
}

// Logger returns a logger that writes only if DRAIN_LOG is set.
func Logger() *slog.Logger {
	var w io.Writer = io.Discard
	if os.Getenv("DRAIN_LOG") != "" {
		w = os.Stderr
	}
	return slog.New(slog.NewTextHandler(w, nil))
}

// Start drains logs into a sink until the test ends, or Stop.
func Start(t testing.TB, sink drain.Sink, s Setup, logs ...*Log) *Gateway {
	t.Helper()
	g := &Gateway{t: t, State: s.State, Quarantine: cmp.Or(s.Quarantine, &Quarantine{}), done: make(chan struct{})}
	if g.State == nil {
		g.State = NewState()
	}
	c := drain.Config{Sink: sink, State: g.State, Quarantine: g.Quarantine, Logger: Logger()}
	g.Drainer = drain.New(c)
	for _, l := range logs {
		if err := g.Drainer.Add(l, drain.Tenure{Epoch: epoch}); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	g.cancel = cancel
	go func() {
		defer close(g.done)
		g.Drainer.Run(ctx)
	}()
	t.Cleanup(g.Stop)
	return g
}

// AwaitDrained waits until all records of logs are drained, or stop is closed. stop may be nil.
func (g *Gateway) AwaitDrained(stop <-chan struct{}, logs ...*Log) {
	g.t.Helper()
	g.Until("all records are drained", func(drain.Status) bool {
		select {
		case <-stop:
			return true
		default:
			return !slices.ContainsFunc(logs, func(l *Log) bool { return g.Cursor(l) != l.HighWatermark() })
		}
	})
}

// Cursor returns the offset behind the drained records of a log.
func (g *Gateway) Cursor(l *Log) int64 {
	at, _ := g.Drainer.Cursor(l.ID)
	return at
}

// Until waits for a status for which holds returns true. condition describes it in the failure message.
func (g *Gateway) Until(condition string, holds func(drain.Status) bool) (s drain.Status) {
	g.t.Helper()
	if !await.Until(func() bool { s = g.Drainer.Status(); return holds(s) }) {
		g.t.Fatalf("timeout: waited until %s; status %+v", condition, s)
	}
	return s
}

// Stop ends the drainer.
func (g *Gateway) Stop() {
	g.cancel()
	await.Value(g.t, g.done, "the drainer to stop")
}
