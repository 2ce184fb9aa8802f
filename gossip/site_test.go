package gossip

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/transport/sitekey"
)

// gateway is a running Membership.
type gateway struct {
	*Membership
	t    testing.TB
	stop func() // cancels Run and waits for it
}

func newKey(t testing.TB) sitekey.Key {
	t.Helper()
	k, err := sitekey.Generate()
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// inBubble runs a test in virtual time, so that a slow host can't cause timeouts.
func inBubble(t *testing.T, test func(t *testing.T, n *memoryNetwork)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // let memberlist's last probes time out
		test(t, newMemoryNetwork())
	})
}

// start starts a gateway on the in-memory network.
func (n *memoryNetwork) start(t testing.TB, c Config) *gateway {
	t.Helper()
	c.network = &memoryHost{memoryNetwork: n}
	if c.Bind == "" {
		c.Bind = "127.0.0.1:0"
	}
	if c.Profile == (Profile{}) {
		c.Profile = Wired()
	}
	return start(t, c)
}

// start starts a gateway on loopback, with real sockets.
func start(t testing.TB, c Config) *gateway {
	t.Helper()
	if c.Bind == "" {
		c.Bind = porttest.Reserve(t) // so that a test can start another gateway there
	}
	if c.Profile == (Profile{}) {
		c.Profile = noFailures()
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	m, err := New(c)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- m.Run(ctx) }()
	g := &gateway{Membership: m, t: t}
	g.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(g.stop)
	return g
}

// kill closes the sockets without leaving, as a killed process does.
func (g *gateway) kill() {
	g.t.Helper()
	if err := g.transport.Shutdown(); err != nil {
		g.t.Fatal(err)
	}
}

// sees waits until g's view of the member satisfies ok. event is used in the failure message.
func (g *gateway) sees(name, event string, ok func(Member) bool) (x Member) {
	g.t.Helper()
	condition := func() bool {
		x, _ = g.roster.get(name)
		return x.Name != "" && ok(x)
	}
	if !await.Until(condition) {
		g.t.Fatalf("%s sees %+v, want %s %s", g.config.Name, x, name, event)
	}
	return x
}

func (g *gateway) seesState(name string, s State) Member {
	g.t.Helper()
	return g.sees(name, s.String(), func(m Member) bool { return m.State == s })
}

// noFailures returns a profile for real sockets under which no gateway is declared dead, however slow the
// host is. LeaveTimeout is unchanged, because memberlist may wait it out on a slow host.
func noFailures() Profile {
	p := Wired()
	p.SuspicionMult, p.StreamTimeout = 1000, await.Limit
	return p
}

// site starts gateways named a, b, c ..., and waits until all see each other.
func (n *memoryNetwork) site(t testing.TB, size int, k sitekey.Key, p Profile) []*gateway {
	t.Helper()
	var all []*gateway
	for i := range size {
		c := Config{Name: string(rune('a' + i)), Key: k, Profile: p, Meta: Meta{Address: fmt.Sprintf("127.0.0.1:%d", i+1), Zone: "north"}}
		if i > 0 {
			c.Join = []string{all[0].Addr()}
		}
		all = append(all, n.start(t, c))
	}
	for _, g := range all {
		for _, o := range all {
			g.seesState(o.config.Name, Alive)
		}
	}
	return all
}

// logRecorder is a log handler that sends lines of level Info and above to a channel.
type logRecorder struct{ lines chan string }

func (r *logRecorder) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }
func (r *logRecorder) WithAttrs([]slog.Attr) slog.Handler           { return r }
func (r *logRecorder) WithGroup(string) slog.Handler                { return r }
func (r *logRecorder) Handle(_ context.Context, rec slog.Record) error {
	line := rec.Level.String() + " " + rec.Message
	rec.Attrs(func(a slog.Attr) bool { line += " " + a.String(); return true })
	select {
	case r.lines <- line:
	default:
	}
	return nil
}

// await waits for a log line that contains part.
func (r *logRecorder) await(t testing.TB, part string) {
	t.Helper()
	for !strings.Contains(await.Value(t, r.lines, "the log line %q", part), part) {
	}
}
