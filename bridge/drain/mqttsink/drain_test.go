package mqttsink

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// While ten thousand records are drained, the broker is killed, connections are cut, and answers are lost. All records
// arrive, in order. At most a window of them is repeated for each failure.
func TestBrokerKilledAndConnectionsCut(t *testing.T) {
	m := startMosquitto(t, "")
	l := newSubscriber(t)
	l.connect(m)
	a, b := sinktest.NewLog("a", 0), sinktest.NewLog("b", 0)
	a.Key, b.Key = sensors, func(int64) []byte { return []byte("other") }
	network := newNetwork()
	cfg := m.config()
	cfg.Dial = network.dial
	g := sinktest.Start(t, sink(t, cfg), sinktest.Setup{}, a, b)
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
			network.LoseAnswer()
		case 3:
			// The killed broker loses messages that it has not sent to the subscriber yet.
			await.True(t, func() bool { return l.compare("plant/", a, b).lost < 1000 }, "fewer than 1000 records on their way to the subscriber")
			network.close()
			m.Stop(syscall.SIGKILL)
			m.Restart()
			l.connect(m) // before anything is published there
			network.reopen()
		}
	}
	for a.HighWatermark() < 8000 {
		a.Append(t, 100)
	}
	for b.HighWatermark() < 2000 {
		b.Append(t, 40)
	}
	g.AwaitDrained(nil, a, b)
	f := l.awaitAll("plant/", a, b)
	t.Logf("%d records, broker killed %d times, %d cuts, %d lost answers: %+v", a.HighWatermark()+b.HighWatermark(), rounds/4, rounds/2, rounds/4, f)
	if f.lost != 0 || f.outOfOrder != 0 || f.unknown != 0 {
		t.Errorf("got %+v, want no lost, unknown or unordered record", f)
	}
	if n := network.reconnects(); f.repeated > n*(windowSize+1) {
		t.Errorf("%d repeated records after %d failures, want at most %d for each", f.repeated, n, windowSize+1)
	}
	if q := g.Quarantine.Names(); len(q) != 0 {
		t.Errorf("quarantined: %v, want none", q)
	}
}

// The gateway is killed at different steps. Its successor begins at the saved cursor, and all records arrive in order.
func TestGatewayKilled(t *testing.T) {
	m := startMosquitto(t, "")
	l := newSubscriber(t)
	l.connect(m)
	a := sinktest.NewLog("a", 0).Fill(t, 20, 10)
	points := 0
	step := 4
	if os.Getenv("CISTERN_THOROUGH") != "" {
		step = 1
	}
	for at := 1; ; at += step {
		crash := sinktest.NewCrash(at)
		state := sinktest.NewState()
		state.Step = crash.Step
		prefix := fmt.Sprintf("killed%d/", at) // each round has its own topics
		cfg := m.config()
		cfg.Prefix = prefix
		again := cfg
		cfg.Dial = crash.Dial
		g := sinktest.Start(t, sink(t, cfg), sinktest.Setup{State: state}, a)
		g.AwaitDrained(crash.Done, a)
		g.Stop()
		g = sinktest.Start(t, sink(t, again), sinktest.Setup{State: state.Survive(at%2 == 0)}, a)
		g.AwaitDrained(nil, a)
		g.Stop()
		f := l.awaitAll(prefix, a)
		if f.outOfOrder != 0 || f.unknown != 0 || t.Failed() {
			t.Fatalf("killed at step %d, %s: %+v", at, crash.Where(), f)
		}
		select {
		case <-crash.Done:
			points++
			continue
		default:
		}
		break
	}
	t.Logf("%d crash points", points)
	if points < 8 {
		t.Errorf("%d crash points, want at least 8", points)
	}
}

func TestTopics(t *testing.T) {
	s, err := New(Config{URL: "mqtt://h", ClientID: "c", Prefix: "plant/"})
	if err != nil {
		t.Fatal(err)
	}
	bare, err := New(Config{URL: "mqtt://h", ClientID: "c"})
	if err != nil {
		t.Fatal(err)
	}
	p := metadata.PartitionID{Stream: "s", Partition: 3}
	for _, c := range []struct{ key, want string }{
		{"a/b", "plant/a/b"},
		{"/", "plant//"},
		{"ä b", "plant/ä b"},
		{"", "plant/s/3"},
		{"a/+/b", "plant/s/3"},
		{"#", "plant/s/3"},
		{"a\x00b", "plant/s/3"},
		{"a\nb", "plant/s/3"},
		{"a\xffb", "plant/s/3"},
		{"a\ufffe", "plant/s/3"},
		{strings.Repeat("x", 65535), "plant/s/3"},
		{strings.Repeat("/", 200), "plant/s/3"},
		{"$SYS/x", "plant/$SYS/x"},
	} {
		if got := s.topicOf(p, []byte(c.key)); got != c.want {
			t.Errorf("key %.20q: got topic %.40q, want %q", c.key, got, c.want)
		}
	}
	if got := s.topicOf(p, nil); got != "plant/s/3" {
		t.Errorf("no key: got topic %q, want plant/s/3", got)
	}
	bare.cfg.Space = "%20"
	if got := bare.topicOf(p, []byte(" a b/c")); got != "%20a%20b/c" {
		t.Errorf("spaces are replaced: got topic %q, want %%20a%%20b/c", got)
	}
	if got := bare.topicOf(p, []byte("$SYS/x")); got != "s/3" {
		t.Errorf("key $SYS/x without a prefix: got topic %q, want s/3", got)
	}
}

// Mosquitto accepts each topic that isTopic accepts. Otherwise it would close the connection.
func TestMosquittoAcceptsTopics(t *testing.T) {
	m := startMosquitto(t, "")
	l := newSubscriber(t)
	l.connect(m)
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

// Mosquitto refuses some records because of their topic or size. These are quarantined, and all others arrive once and in
// order. With max_queued_messages 0 Mosquitto 2.0.11 closes the connection after each refusal, so records that were in
// flight are repeated.
func TestMosquittoRefuses(t *testing.T) {
	accessList := filepath.Join(t.TempDir(), "acl")
	if err := os.WriteFile(accessList, []byte("topic read #\ntopic write plant/a\ntopic write plant/b\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, queue := range []int{10_000, 0} {
		t.Run(fmt.Sprint("max_queued_messages ", queue), func(t *testing.T) {
			m := startMosquitto(t, fmt.Sprintf("max_queued_messages %d\nmax_inflight_messages 3\nmessage_size_limit 5000\nmax_packet_size 20000\nacl_file %s", queue, accessList))
			l := newSubscriber(t)
			l.connect(m)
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
			g := sinktest.Start(t, sink(t, m.config()), sinktest.Setup{}, a, b)
			g.Until("all records are drained", func(s drain.Status) bool {
				g.Drainer.RetryNow() // ends the back-off of drain
				return g.Cursor(a) == a.HighWatermark() && g.Cursor(b) == b.HighWatermark()
			})
			up := g.Drainer.Status().Uplink
			g.Stop()
			if q := g.Quarantine.Names(); !slices.Equal(q, []string{"a/0@31-31 PACKET_TOO_LARGE", "a/0@34-34 PACKET_TOO_LARGE", "a/0@35-35 NOT_AUTHORIZED", "a/0@37-37 NOT_AUTHORIZED"}) {
				t.Errorf("quarantined: %v, want records 31, 34, 35 and 37", q)
			}
			for _, log := range []*sinktest.Log{a, b} {
				var want []string
				for o := range log.HighWatermark() {
					if log == b || !slices.Contains([]int64{31, 34, 35, 37}, o) {
						want = append(want, string(log.Value(o)))
					}
				}
				got := l.await("plant/"+log.ID.Stream, want[len(want)-1])
				if once := withoutRepeats(got); !slices.Equal(once, want) || queue > 0 && (len(got) != len(want) || up.LastError != "") {
					t.Errorf("%s: %d records arrived, %d of them repeated, want %d; last error: %s", log.ID, len(got), len(got)-len(once), len(want), up.LastError)
				}
			}
		})
	}
}

// A batch on flash is damaged. It is quarantined, and all others are drained.
func TestDamagedOnFlash(t *testing.T) {
	m := startMosquitto(t, "")
	a := sinktest.NewLog("a", 0).Fill(t, 10, 10)
	a.Damage(35)
	g := sinktest.Start(t, sink(t, m.config()), sinktest.Setup{}, a)
	g.AwaitDrained(nil, a)
	if q := g.Quarantine.Names(); len(q) != 1 || !strings.HasPrefix(q[0], "a/0@30-39") {
		t.Errorf("quarantined: %v, want records 30 to 39", q)
	}
}
