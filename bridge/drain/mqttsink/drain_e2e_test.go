//go:build e2e

package mqttsink

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/gossip/base/await"
	"cistern/segstore/batch"
)

// While ten thousand records are being drained, the broker is killed, connections are cut, and responses are
// lost. All records arrive in order, with at most one window of duplicates per failure.
func TestBrokerKilledAndConnectionsCut(t *testing.T) {
	m := startMosquitto(t, "")
	l := subscribe(t, m)
	a, b := sinktest.NewLog("a", 0), sinktest.NewLog("b", 0)
	a.Key, b.Key = sensors, func(int64) []byte { return []byte("other") }
	var network sinktest.Network
	var restarting sync.RWMutex // delays new connections until the subscriber is back
	var conns atomic.Int32
	cfg := m.config()
	cfg.Dial = func(ctx context.Context, protocol, address string) (net.Conn, error) {
		restarting.RLock()
		defer restarting.RUnlock()
		return dialThrough(func(nc net.Conn) net.Conn { conns.Add(1); return network.Wrap(nc) })(ctx, protocol, address)
	}
	g := start(t, cfg, a, b)
	const rounds = 16
	for round := range rounds {
		a.Fill(t, 10, 50)
		b.Fill(t, 10, 12)
		goal := a.HighWatermark() - 400
		g.Until("most records are drained", func(drain.Status) bool { return g.Cursor(a) >= goal })
		switch round % 4 {
		case 0, 2:
			network.Cut()
		case 1:
			network.LoseResponse()
		case 3:
			// The killed broker loses messages that it has not sent to the subscriber yet.
			await.True(t, func() bool { return l.compare("plant/", a, b).lost < 1000 }, "fewer than 1000 records on their way to the subscriber")
			func() {
				restarting.Lock()
				defer restarting.Unlock()
				m.Stop(syscall.SIGKILL)
				m.Restart()
				l.connect(m)
			}()
		}
	}
	b.Fill(t, 2, 40)
	g.AwaitDrained(nil, a, b)
	f := l.awaitAll("plant/", a, b)
	t.Logf("%d records, broker killed %d times, %d cuts, %d lost responses: %+v", a.HighWatermark()+b.HighWatermark(), rounds/4, rounds/2, rounds/4, f)
	if f.lost != 0 || f.outOfOrder != 0 || f.unknown != 0 {
		t.Errorf("got %+v, want no lost, unknown or unordered record", f)
	}
	if n := int(conns.Load()) - 1; f.repeated > n*(windowSize+1) {
		t.Errorf("%d repeated records after %d failures, want at most %d for each", f.repeated, n, windowSize+1)
	}
	if q := g.DLQ.Names(); len(q) != 0 {
		t.Errorf("dead-lettered: %v, want none", q)
	}
}

// The gateway is killed at various steps. Its successor resumes from the saved cursor, and all records arrive
// in order.
func TestGatewayKilled(t *testing.T) {
	m := startMosquitto(t, "")
	l := subscribe(t, m)
	a := sinktest.NewLog("a", 0).Fill(t, 20, 10)
	const stride = 4
	sinktest.AtEveryStep(t, 32, stride, func(crash *sinktest.Crash) {
		cfg := m.config()
		cfg.ClientID, cfg.Prefix = fmt.Sprint("killed", crash.At), fmt.Sprintf("killed%d/", crash.At)
		first, state := cfg, sinktest.NewState()
		first.Dial, state.Step = dialThrough(crash.Wrap), crash.Step
		g := sinktest.Start(t, sink(t, first), sinktest.Setup{State: state}, a)
		g.AwaitDrained(crash.Done, a)
		g.Stop()
		drainQuickly(sinktest.Start(t, sink(t, cfg), sinktest.Setup{State: state.Survive(crash.At%2 == 0)}, a), a)
		if f := l.awaitAll(cfg.Prefix, a); f.outOfOrder != 0 || f.unknown != 0 {
			t.Errorf("killed at step %d: %+v", crash.At, f)
		}
	})
}

// Mosquitto accepts every topic that isTopic accepts. If it did not, it would close the connection.
func TestMosquittoAcceptsTopics(t *testing.T) {
	m := startMosquitto(t, "")
	l := subscribe(t, m)
	var keys []string
	for r := rune(0); r < 0x300; r++ {
		keys = append(keys, "k"+string(r))
	}
	keys = append(keys, "\ufdcf", "\ufdd0", "\ufffd", "\ufffe", "\U0001ffff", "\U00010000", strings.Repeat("a/", 199), strings.Repeat("x", 65000), "/", "//", " ")
	a := sinktest.NewLog("a", 0)
	a.Key = func(o int64) []byte { return []byte(keys[o]) }
	a.Fill(t, 1, len(keys))
	s := sink(t, m.config())
	g := sinktest.Start(t, s, sinktest.Setup{}, a)
	g.AwaitDrained(nil, a)
	if up := g.Drainer.Status().Uplink; up.LastError != "" {
		t.Errorf("the broker closed the connection: %s", up.LastError)
	}
	expected := sinktest.NewLog("a", 0)
	expected.Key = func(o int64) []byte { return []byte(strings.TrimPrefix(s.topicOf(a.ID, a.Key(o)), "plant/")) }
	expected.Fill(t, 1, len(keys))
	if f := l.awaitAll("plant/", expected); f != (findings{}) {
		t.Errorf("got %+v, want each record once and in order", f)
	}
}

// Mosquitto rejects some records because of their topic or size. Those are dead-lettered, and all others
// arrive exactly once and in order. With max_queued_messages 0, Mosquitto 2.0.11 closes the connection after
// each rejection, so the records in flight are duplicated.
func TestMosquittoRejects(t *testing.T) {
	aclFile := filepath.Join(t.TempDir(), "acl")
	if err := os.WriteFile(aclFile, []byte("topic read #\ntopic write plant/a\ntopic write plant/b\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, queue := range []int{10_000, 0} {
		t.Run(fmt.Sprint("max_queued_messages ", queue), func(t *testing.T) {
			m := startMosquitto(t, fmt.Sprintf("max_queued_messages %d\nmax_inflight_messages 3\nmessage_size_limit 5000\nmax_packet_size 20000\nacl_file %s", queue, aclFile))
			l := subscribe(t, m)
			a, b := sinktest.NewLog("a", 0).Fill(t, 3, 10), sinktest.NewLog("b", 0).Fill(t, 20, 10)
			a.AppendRecords(t, 10, func(r *batch.Record) {
				switch r.Offset {
				case 31:
					r.Value = make([]byte, 50_000)
				case 34:
					r.Value = make([]byte, 10_000)
				case 35, 37:
					r.Key = []byte("office")
				}
			})
			a.Fill(t, 3, 10)
			g := start(t, m.config(), a, b)
			up := drainQuickly(g, a, b).Uplink
			if q := g.DLQ.Names(); !slices.Equal(q, []string{"a/0@31-31 PACKET_TOO_LARGE", "a/0@34-34 PACKET_TOO_LARGE", "a/0@35-35 NOT_AUTHORIZED", "a/0@37-37 NOT_AUTHORIZED"}) {
				t.Errorf("dead-lettered: %v, want records 31, 34, 35 and 37", q)
			}
			for log, want := range map[*sinktest.Log][]string{a: a.Values(31, 34, 35, 37), b: b.Values()} {
				got := l.await("plant/"+log.ID.Stream, want[len(want)-1])
				if once := withoutRepeats(got); !slices.Equal(once, want) || (queue > 0 && (len(got) != len(want) || up.LastError != "")) {
					t.Errorf("%s: %d records were repeated; last error: %s; records without repeats (-want +got):\n%s", log.ID, len(got)-len(once), up.LastError, cmp.Diff(want, once))
				}
			}
		})
	}
}
