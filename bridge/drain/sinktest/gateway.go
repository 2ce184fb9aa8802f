package sinktest

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"slices"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

// Epoch is the leader epoch of all records.
const Epoch = 1

// Setup holds the options that tests vary. The zero value is valid.
type Setup struct {
	State      *State
	DLQ        *DLQ
	Config     drain.Config // Start sets Sink, State and DLQ
	Standalone bool         // see drain.ProducerSession
	// PreferredBytes caps the value in the sink's traits, so that even a small log yields several merged
	// batches.
	PreferredBytes int
}

// Unmerged is the Setup.PreferredBytes value that makes every stored batch be sent on its own, as happens
// when records trickle in.
const Unmerged = 1

// Preferring returns a sink whose senders prefer batches of at most the given size.
func Preferring(sink drain.Sink, bytes int) drain.Sink { return preferringSink{sink, bytes} }

type preferringSink struct {
	drain.Sink
	bytes int
}

func (s preferringSink) Open(ctx context.Context, p metadata.PartitionID, c *drain.Cursor, opening drain.OpenOptions) (drain.Sender, error) {
	sender, err := s.Sink.Open(ctx, p, c, opening)
	if err != nil {
		return nil, err
	}
	return preferringSender{sender, s.bytes}, nil
}

type preferringSender struct {
	drain.Sender
	bytes int
}

func (s preferringSender) Traits() drain.Traits {
	t := s.Sender.Traits()
	t.PreferredBytes = min(cmp.Or(t.PreferredBytes, s.bytes), s.bytes)
	return t
}

// Gateway is one running drainer.
type Gateway struct {
	Drainer *drain.Drainer
	State   *State
	DLQ     *DLQ

	t       testing.TB
	reports *State
	cancel  context.CancelFunc
	done    chan struct{}
}

// Logger returns a logger that discards its output unless DRAIN_LOG is set.
func Logger() *slog.Logger {
	if os.Getenv("DRAIN_LOG") == "" {
		return slog.New(slog.DiscardHandler)
	}
	return slog.Default()
}

// Start drains logs into a sink until the test ends or Stop is called.
func Start(t testing.TB, sink drain.Sink, s Setup, logs ...*Log) *Gateway {
	t.Helper()
	g := &Gateway{t: t, State: cmp.Or(s.State, NewState()), DLQ: cmp.Or(s.DLQ, &DLQ{}), reports: NewState(), done: make(chan struct{})}
	if s.PreferredBytes > 0 {
		sink = Preferring(sink, s.PreferredBytes)
	}
	c := s.Config
	c.Sink = sink
	c.State = g.State
	c.DLQ = g.DLQ
	c.Logger = cmp.Or(c.Logger, Logger())
	if c.OnPossibleDuplicates == nil {
		c.OnPossibleDuplicates = func(u status.InDoubtRange) { _ = drain.AddPossibleDuplicates(g.reports, u) } // this state has no injected faults
	}
	g.Drainer = drain.New(c)
	for _, l := range logs {
		if err := g.Drainer.Add(l, drain.ProducerSession{Epoch: Epoch, Standalone: s.Standalone}); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	g.cancel = cancel
	go func() {
		defer close(g.done)
		if err := g.Drainer.Run(ctx); err != nil {
			t.Error(err)
		}
	}()
	t.Cleanup(g.Stop)
	return g
}

// AwaitDrained waits until all records in logs are drained or stop is closed. stop may be nil.
func (g *Gateway) AwaitDrained(stop <-chan struct{}, logs ...*Log) {
	g.t.Helper()
	g.Until("all records are drained", func(drain.Status) bool {
		return chans.IsReady(stop) || !slices.ContainsFunc(logs, func(l *Log) bool { return g.Cursor(l) != l.HighWatermark() })
	})
}

// Cursor returns the offset just past the drained records of a log.
func (g *Gateway) Cursor(l *Log) int64 {
	at, _ := g.Drainer.Cursor(l.ID)
	return at
}

// Reported returns the records that the gateway has reported as possible duplicates, unless its Config sets
// OnPossibleDuplicates.
func (g *Gateway) Reported() []status.InDoubtRange {
	return drain.LoadPossibleDuplicates(g.reports).Ranges
}

// Until waits for a status for which holds returns true. condition describes that status in the failure
// message.
func (g *Gateway) Until(condition string, holds func(drain.Status) bool) (s drain.Status) {
	g.t.Helper()
	if !await.Until(func() bool { s = g.Drainer.Status(); return holds(s) }) {
		g.t.Fatalf("timeout: waited until %s; status %+v", condition, s)
	}
	return s
}

// Stop stops the drainer and waits for it to exit.
func (g *Gateway) Stop() {
	g.cancel()
	await.Value(g.t, g.done, "the drainer to stop")
}
