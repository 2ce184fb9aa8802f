package mqtt

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/gossip/base/await"
)

// wantProblem waits for the server to report a problem, and returns it. There must be exactly one.
func (g *gateway) wantProblem() problem.Problem {
	g.t.Helper()
	await.True(g.t, func() bool { return len(g.Problems()) > 0 }, "a problem")
	all := g.Problems()
	if len(all) != 1 {
		g.t.Fatalf("%d problems, want 1: %+v", len(all), all)
	}
	return all[0]
}

// expectProblem compares the only problem with the nonzero fields of want. A Reason that starts with "... "
// matches as a substring.
func (g *gateway) expectProblem(want problem.Problem) {
	g.t.Helper()
	got := g.wantProblem()
	if got.Denied != strings.Contains(got.Reason, "the ACL rules") {
		g.t.Errorf("Denied is %t for the reason %q", got.Denied, got.Reason)
	}
	part, isPart := strings.CutPrefix(want.Reason, "... ")
	if isPart && strings.Contains(got.Reason, part) {
		want.Reason = got.Reason
	}
	unspecified := cmp.FilterPath(func(p cmp.Path) bool {
		wanted, _ := p.Last().Values()
		return len(p) > 1 && p.String() != "Kind" && wanted.IsZero()
	}, cmp.Ignore())
	if diff := cmp.Diff(want, got, unspecified); diff != "" {
		g.t.Errorf("problem (-want +got):\n%s", diff)
	}
}

func (g *gateway) expectNoProblem() {
	g.t.Helper()
	if got := g.Problems(); len(got) > 0 {
		g.t.Fatalf("got %+v, want no problems", got)
	}
}

func TestRejectedDevicesAreReported(t *testing.T) {
	connect := func(id string, change ...func(*packet.Connect)) []byte {
		p := packet.Connect{Version: packet.V311, CleanStart: true, ClientID: []byte(id)}
		for _, f := range change {
			f(&p)
		}
		return p.AppendTo(nil)
	}
	for name, test := range map[string]struct {
		auth         auth.Authenticator
		sent         []byte
		client, user string
		reason       string
	}{
		"wrong password":   {fakeUsers{}, connect("press-7", withCredentials("adam", "")), "press-7", "adam", "unknown user or wrong password"},
		"no user":          {fakeUsers{}, connect("press-7"), "press-7", "", "no user name"},
		"unknown version":  {nil, []byte("\x10\x0d\x00\x04MQTT\x06\x02\x00\x00\x00\x01a"), "", "", "the client asked for MQTT level 6"},
		"no clean session": {nil, connect("", func(p *packet.Connect) { p.CleanStart = false }), "", "", "an empty client id"},
		"TLS":              {nil, []byte("\x16\x03\x01\x02\x00"), "", "", "it speaks TLS"},
		"WebSocket":        {nil, []byte("GET /mqtt HTTP/1.1\r\n"), "", "", "WebSocket"},
	} {
		t.Run(name, func(t *testing.T) {
			g := start(t, func(c *setup) { c.Auth = test.auth })
			g.dial(packet.V311).write(test.sent)
			got := g.wantProblem()
			type summary struct {
				Kind, Client, User, Address string
				Count                       int64
			}
			gotSummary := summary{got.Kind, got.Client, got.User, got.Address, got.Count}
			wantSummary := summary{Kind: problem.DevicesRejected, Client: test.client, User: test.user, Address: "127.0.0.1", Count: 1}
			if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
				t.Errorf("problem (-want +got):\n%s", diff)
			}
			if !strings.Contains(got.Reason, test.reason) {
				t.Errorf("got.Reason = %q, want it to contain %q", got.Reason, test.reason)
			}
		})
	}
}

// When a rejected device later connects successfully, its problem is cleared.
func TestConnectRemovesProblem(t *testing.T) {
	g := start(t, func(c *setup) { c.Auth = fakeUsers{} })
	for range 3 {
		g.dial(packet.V5).sendConnect("press-7", withCredentials("eve", "wrong"))
	}
	if got := g.wantProblem(); got.Count != 3 {
		t.Errorf("count %d, want 3", got.Count)
	}
	g.connect(packet.V5, "press-7", withCredentials("eve", "secret"))
	g.expectNoProblem()
	// Devices that have no client ID, or use a new one for each connection, are recognized by their user.
	g.dial(packet.V5).sendConnect("", withCredentials("eve", "wrong"))
	g.dial(packet.V5).sendConnect("js-4711", withCredentials("eve", "wrong"))
	await.True(t, func() bool { return len(g.Problems()) == 2 }, "both problems")
	g.connect(packet.V5, "js-4712", withCredentials("eve", "secret"))
	g.expectNoProblem()
}

// After startup, all devices connect at the same time and the server is busy. That is reported only after
// busyThreshold.
func TestBusyServerIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Auth = fakeUsers{busy: true} })
		for range int(busyThreshold / (10 * time.Second)) {
			g.dial(packet.V311).sendConnect("press-7", asUser("eve"))
			synctest.Wait()
			g.expectNoProblem()
			time.Sleep(10 * time.Second)
		}
		g.dial(packet.V311).sendConnect("press-7", asUser("eve"))
		synctest.Wait()
		g.expectProblem(problem.Problem{Kind: problem.DevicesRejected, Client: "press-7", Reason: "too many authentication attempts"})
		time.Sleep(uncertainExpiry + time.Second)
		g.expectNoProblem()
	})
}

// A problem that is reported as ongoing outlives its expiry, and keeps its count and reason.
func TestOngoingProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory)
		withheld := problem.Problem{Kind: problem.MessagesWithheld, Client: "bridge cloud", Reason: problem.TooLargeToKeep, Count: 1}
		g.problems.Report(withheld)
		for range 4 {
			time.Sleep(problemExpiry / 2)
			g.problems.Report(problem.Problem{Kind: withheld.Kind, Client: withheld.Client, IsOngoing: true})
		}
		g.expectProblem(withheld)
		time.Sleep(problemExpiry + time.Second)
		g.expectNoProblem()
	})
}

func TestRejectedMessagesAreReported(t *testing.T) {
	for name, test := range map[string]struct {
		topic  string
		bytes  int
		reason string
	}{
		"reserved topic": {"$SYS/state", 1, "start with $"},
		"too large":      {"plant/picture", MaxPacketBytes, "max_packet_bytes"},
		"wildcard":       {"plant/#", 1, "wildcards"},
	} {
		for _, v := range versions {
			t.Run(fmt.Sprint(name, " ", v), func(t *testing.T) {
				g := autoCommit(start(t))
				c := g.connect(v, "logger", func(p *packet.Connect) { p.HasUserName, p.UserName = true, []byte("adam") })
				p := packet.Publish{Topic: []byte(test.topic), QoS: 1, PacketID: 1, Payload: make([]byte, test.bytes)}
				c.nc.Write(p.AppendTo(nil, c.v)) // fails if the connection is closed first
				kind := problem.MessagesRejected
				if v == packet.V311 && name == "too large" { // the others close the connection, or get an ack
					kind = problem.MessagesWithheld
				}
				g.expectProblem(problem.Problem{Kind: kind, Client: "logger", User: "adam", Topic: test.topic, Count: 1, Reason: "... " + test.reason})
			})
		}
	}
}

// An incomplete packet closes its connection after PacketTimeout. This is reported only if it recurs, because a
// network failure can cause it once.
func TestIncompletePackets(t *testing.T) {
	for _, keepAlive := range []uint16{60, 0} {
		synctest.Test(t, func(t *testing.T) {
			g := start(t, inMemory, func(c *setup) { c.Limits.PacketTimeout = time.Minute })
			for range minOccurrences {
				g.expectNoProblem()
				c := g.connect(packet.V5, "press-7", withKeepAlive(keepAlive))
				c.write([]byte{0x32, 0x7f, 0x00})
				c.expectEndAfter(packet.MessageRateTooHigh, time.Minute)
				synctest.Wait()
			}
			g.expectProblem(problem.Problem{Kind: problem.MessagesRejected, Client: "press-7", Reason: incompletePacket})
		})
	}
}

func TestReachedLimitsAreReported(t *testing.T) {
	t.Run("connections", func(t *testing.T) {
		g := start(t, func(c *setup) { c.Limits.Connections = 2 })
		g.connect(packet.V311, "a")
		g.connect(packet.V311, "b")
		for range 3 {
			c := g.dial(packet.V5)
			c.expectConnack(packet.QuotaExceeded, "c")
			c.nc.Close()
			g.awaitConnections(2)
		}
		g.expectProblem(problem.Problem{Kind: problem.QuotaExceeded, Count: 3, Address: "127.0.0.1", Reason: "it has the most connections (max_connections = 2 in [mqtt])"})
	})
	t.Run("failures", func(t *testing.T) {
		g := start(t, func(c *setup) { c.Limits.FailureRate, c.Limits.FailureBurst = 1, 1 })
		g.connect(packet.V311, "a")
		await.True(t, func() bool { // until two fail within a second
			g.open().Close()
			return len(g.Problems()) > 0
		}, "the failure limit")
		g.expectProblem(problem.Problem{Kind: problem.DevicesLimited, Address: "127.0.0.1", Reason: "more than 1 failed connections per second"})
	})
}

// Two devices with the same client ID keep disconnecting each other and reconnecting.
func TestSharedClientID(t *testing.T) {
	g := start(t)
	old := g.connect(packet.V5, "ESP8266Client")
	for range minOccurrences {
		g.expectNoProblem()
		next := g.connect(packet.V5, "ESP8266Client")
		old.expectEnd(packet.SessionTakenOver)
		old.nc.Close()
		old = next
		g.awaitConnections(1)
	}
	g.expectProblem(problem.Problem{Kind: problem.ClientIDShared, Client: "ESP8266Client", Count: minOccurrences, Reason: "two devices at 127.0.0.1 use it"})
}

// Two devices with the same client ID are slow to close their connections after a takeover. They are
// recognized by their addresses.
func TestSharedClientIDOfSlowDevices(t *testing.T) {
	g := start(t, func(c *setup) { c.Limits.LingerTimeout = time.Millisecond })
	for i := range 2 + minOccurrences {
		from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(1+i%2))}}
		nc, err := from.DialContext(t.Context(), "tcp", g.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		c := &client{t: t, nc: nc, in: packet.NewReader(nc, packet.MaxRemainingLength, nil), v: packet.V311}
		c.sendConnect("ESP8266Client")
	}
	g.expectProblem(problem.Problem{Kind: problem.ClientIDShared, Reason: "devices at 127.0.0.1 and 127.0.0.2 use it"})
}

// A device reconnects while the server still has its old connection. This must not be reported as a shared
// client ID.
func TestReconnectIsNotSharedClientID(t *testing.T) {
	for name, lose := range map[string]func(c *client){
		"lost network": func(*client) {},
		"closed while the server was busy": func(c *client) {
			c.publish("a", 1, 1)
			c.publish("a", 1, 2) // the server stops reading, since the window is full
			c.nc.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := start(t, func(c *setup) { c.Limits.LingerTimeout, c.Limits.ReceiveMaximum = time.Millisecond, 1 })
			for range 3 * minOccurrences {
				lose(g.connect(packet.V311, "press-7"))
			}
			g.connect(packet.V311, "press-7")
			g.awaitConnections(1)
			g.problems.mu.Lock()
			defer g.problems.mu.Unlock()
			if len(g.problems.all) != 0 {
				t.Errorf("got %+v, want no problems", g.problems.all)
			}
		})
	}
}

// An attacker uses many client IDs. The table stays small, contains an entry with the attacker's address, and
// still has space for other devices.
func TestProblemsAreBounded(t *testing.T) {
	s := &Problems{all: map[problemKey]*problemEntry{}}
	for i := range 1000 {
		s.add(problem.Problem{Kind: problem.DevicesRejected, Client: fmt.Sprint("guess-", i), Address: "10.0.0.66"})
	}
	s.add(problem.Problem{Kind: problem.DevicesRejected, Client: "press-7", Address: "10.0.0.7"})
	list := s.list()
	if first := list[0]; first.Client != "" || first.Address != "10.0.0.66" || first.Count != 1000-problemsPerAddress {
		t.Errorf("the first entry: got %+v, want %d of 10.0.0.66", first, 1000-problemsPerAddress)
	}
	if !slices.ContainsFunc(list, func(x problem.Problem) bool { return x.Client == "press-7" && x.Count == 1 }) {
		t.Errorf("press-7 is missing: %+v", list)
	}
	for i := range 1000 { // a switch was rebooted, and all devices reconnect
		s.add(problem.Problem{Kind: problem.ClientIDShared, Client: fmt.Sprint("press-", i), Uncertain: true})
	}
	for i := range 1000 {
		s.add(problem.Problem{Kind: problem.DevicesRejected, Client: "x", Address: fmt.Sprint("10.1.0.", i)})
		s.add(problem.Problem{Kind: problem.DevicesLimited, Reason: fmt.Sprint("limit ", i)})
	}
	if n := len(s.list()); n > 2*(problemsPerKind+1) {
		t.Errorf("%d entries, want at most %d", n, 2*(problemsPerKind+1))
	}
	var sum int64
	for _, x := range s.list() {
		sum += x.Count
	}
	if sum != 3001 {
		t.Errorf("sum of the counts: %d, want 3001", sum)
	}
}

func TestProblemsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Problems{all: map[problemKey]*problemEntry{}}
		s.add(problem.Problem{Kind: problem.DevicesRejected, Client: "a"})
		time.Sleep(problemExpiry)
		s.add(problem.Problem{Kind: problem.DevicesRejected, Client: "b"})
		if list := s.list(); len(list) != 2 {
			t.Errorf("got %+v too soon", list)
		}
		time.Sleep(time.Second)
		if list := s.list(); len(list) != 1 || list[0].Client != "b" {
			t.Errorf("got %+v, want only client b", list)
		}
		for range 10 { // network failures a few minutes apart
			s.add(problem.Problem{Kind: problem.ClientIDShared, Client: "c", Uncertain: true})
			time.Sleep(uncertainExpiry + time.Second)
		}
		if list := s.list(); len(list) != 0 {
			t.Errorf("got %+v, want no problems", list)
		}
	})
}

func TestDisplayName(t *testing.T) {
	for name, want := range map[string]string{
		"press-7":                            "press-7",
		"\x1b[2J\r\n\xff":                    "?[2J???",
		strings.Repeat("ü", maxNameLength):   strings.Repeat("ü", maxNameLength),
		strings.Repeat("ü", maxNameLength+1): strings.Repeat("ü", maxNameLength) + "…",
		strings.Repeat("🌡", 60_000):          strings.Repeat("🌡", maxNameLength) + "…",
	} {
		if got := displayName(name); got != want {
			t.Errorf("%.20q: got %q, want %q", name, got, want)
		}
	}
}
