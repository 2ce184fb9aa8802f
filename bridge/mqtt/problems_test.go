package mqtt

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/await"
)

// wantProblem waits until the server has a problem, and returns it. There must be only one.
func (g *gateway) wantProblem() Problem {
	g.t.Helper()
	await.True(g.t, func() bool { return len(g.Problems()) > 0 }, "a problem")
	all := g.Problems()
	if len(all) != 1 {
		g.t.Fatalf("%d problems, want 1: %+v", len(all), all)
	}
	return all[0]
}

func TestRefusedDevicesAreReported(t *testing.T) {
	login := func(user string) func(*packet.Connect) {
		return func(p *packet.Connect) {
			p.HasUserName, p.UserName, p.HasPassword = true, []byte(user), true
		}
	}
	connect := func(id string, change ...func(*packet.Connect)) []byte {
		p := packet.Connect{Version: packet.V311, CleanStart: true, ClientID: []byte(id)}
		for _, f := range change {
			f(&p)
		}
		return p.AppendTo(nil)
	}
	for name, test := range map[string]struct {
		auth         Authenticator
		sent         []byte
		client, user string
		reason       string
	}{
		"wrong password":   {fakeUsers{}, connect("press-7", login("adam")), "press-7", "adam", "unknown user or wrong password"},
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
			if got.Kind != DevicesRefused || got.Client != test.client || got.User != test.user || got.Address != "127.0.0.1" || got.Count != 1 || !strings.Contains(got.Reason, test.reason) {
				t.Errorf("got %+v, want %s, client %q, user %q, reason: ... %s", got, DevicesRefused, test.client, test.user, test.reason)
			}
		})
	}
}

// A device was refused, and then connects successfully. Its problem is removed.
func TestConnectRemovesProblem(t *testing.T) {
	g := start(t, func(c *setup) { c.Auth = fakeUsers{} })
	login := func(password string) func(*packet.Connect) {
		return func(p *packet.Connect) {
			p.HasUserName, p.UserName, p.HasPassword, p.Password = true, []byte("eve"), true, []byte(password)
		}
	}
	for range 3 {
		g.dial(packet.V5).sendConnect("press-7", login("wrong"))
	}
	if got := g.wantProblem(); got.Count != 3 {
		t.Errorf("count %d, want 3", got.Count)
	}
	g.connect(packet.V5, "press-7", login("secret"))
	if got := g.Problems(); len(got) != 0 {
		t.Errorf("after the connect: got %+v, want no problems", got)
	}
	// Devices without a client id, or with a new one for each connection, are recognised by their user.
	g.dial(packet.V5).sendConnect("", login("wrong"))
	g.dial(packet.V5).sendConnect("js-4711", login("wrong"))
	await.True(t, func() bool { return len(g.Problems()) == 2 }, "both problems")
	g.connect(packet.V5, "js-4712", login("secret"))
	if got := g.Problems(); len(got) != 0 {
		t.Errorf("got %+v, want no problems", got)
	}
}

// After a start all devices connect at once, and the server is busy. That is reported only after busyTime.
func TestBusyServerIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Auth = fakeUsers{busy: true} })
		for range int(busyTime / (10 * time.Second)) {
			g.dial(packet.V311).sendConnect("press-7", func(p *packet.Connect) { p.HasUserName = true })
			synctest.Wait()
			if got := g.Problems(); len(got) > 0 {
				t.Fatalf("got %+v too soon", got)
			}
			time.Sleep(10 * time.Second)
		}
		g.dial(packet.V311).sendConnect("press-7", func(p *packet.Connect) { p.HasUserName = true })
		synctest.Wait()
		if got := g.wantProblem(); got.Kind != DevicesRefused || got.Client != "press-7" || got.Reason != "too many logins" {
			t.Errorf("got %+v, want %s of press-7: too many logins", got, DevicesRefused)
		}
		time.Sleep(uncertainExpiry + time.Second)
		if got := g.Problems(); len(got) > 0 {
			t.Errorf("after the end: got %+v, want no problems", got)
		}
	})
}

func TestMissingConnectIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Limits.ConnectTime = 5 * time.Second })
		g.dial(packet.V311).nc.Close() // like a health check: not reported
		g.dial(packet.V311).expectClosed()
		if got := g.wantProblem(); got.Kind != DevicesRefused || got.Count != 1 || !strings.Contains(got.Reason, "no CONNECT") {
			t.Errorf("got %+v, want %s once, for a missing CONNECT", got, DevicesRefused)
		}
	})
}

func TestRefusedMessagesAreReported(t *testing.T) {
	for name, test := range map[string]struct {
		topic  string
		bytes  int
		reason string
	}{
		"reserved topic": {"$SYS/state", 1, "start with $"},
		"too large":      {"plant/picture", PacketBytesMax, "packet_bytes_max"},
		"wildcard":       {"plant/#", 1, "wildcards"},
	} {
		for _, v := range versions {
			t.Run(fmt.Sprint(name, " ", v), func(t *testing.T) {
				g := start(t)
				c := g.connect(v, "logger", func(p *packet.Connect) { p.HasUserName, p.UserName = true, []byte("adam") })
				p := packet.Publish{Topic: []byte(test.topic), QoS: 1, PacketID: 1, Payload: make([]byte, test.bytes)}
				c.nc.Write(p.AppendTo(nil, c.v)) // fails if the connection is closed before
				got := g.wantProblem()
				if got.Kind != MessagesRefused || got.Client != "logger" || got.User != "adam" || got.Topic != test.topic || got.Count != 1 || !strings.Contains(got.Reason, test.reason) {
					t.Errorf("got %+v, want %s of logger, topic %s, reason: ... %s", got, MessagesRefused, test.topic, test.reason)
				}
			})
		}
	}
}

// A device sends incomplete packets. This is reported only after repetitions, since a lost network causes it once.
func TestIncompletePacketsAreReported(t *testing.T) {
	for name, keepAlive := range map[string]uint16{"keep alive": 60, "no keep alive": 0} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := start(t, inMemory, func(c *setup) { c.Limits.PacketTime = time.Minute })
				for range repetitionsMin {
					if got := g.Problems(); len(got) != 0 {
						t.Fatalf("got %+v too soon", got)
					}
					c := g.connect(packet.V311, "press-7", func(p *packet.Connect) { p.KeepAlive = keepAlive })
					c.write([]byte{0x32, 0x7f, 0x00})
					c.expectClosed()
					synctest.Wait()
				}
				if got := g.wantProblem(); got.Kind != MessagesRefused || got.Client != "press-7" || got.Reason != incompletePacket {
					t.Errorf("got %+v, want %s of press-7: %s", got, MessagesRefused, incompletePacket)
				}
			})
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
			if ack := c.sendConnect("c"); ack.Reason != packet.QuotaExceeded {
				t.Errorf("CONNACK with %s, want %s", ack.Reason, packet.QuotaExceeded)
			}
			c.nc.Close()
			await.True(t, func() bool { return g.Connections() == 2 }, "the end of the refused connection")
		}
		if got := g.wantProblem(); got.Kind != ShareUsedUp || got.Count != 3 || got.Address != "127.0.0.1" || got.Reason != "it has the most connections (connections_max = 2 in [mqtt])" {
			t.Errorf("got %+v, want %s, count 3, with connections_max and the address", got, ShareUsedUp)
		}
	})
	t.Run("failures", func(t *testing.T) {
		g := start(t, func(c *setup) { c.Limits.FailureRate, c.Limits.FailureBurst = 1, 1 })
		g.connect(packet.V311, "a")
		await.True(t, func() bool { // until two fail within a second
			g.open().Close()
			return len(g.Problems()) > 0
		}, "the failure limit")
		if got := g.wantProblem(); got.Kind != DevicesLimited || got.Address != "127.0.0.1" || got.Reason != "more than 1 connections a second fail" {
			t.Errorf("got %+v, want %s of 127.0.0.1 for failed connections", got, DevicesLimited)
		}
	})
}

// Two devices with the same client id end each other's connections, and connect again.
func TestSharedClientID(t *testing.T) {
	g := start(t)
	old := g.connect(packet.V5, "ESP8266Client")
	for range repetitionsMin {
		if got := g.Problems(); len(got) != 0 {
			t.Fatalf("got %+v too soon", got)
		}
		next := g.connect(packet.V5, "ESP8266Client")
		old.expectEnd(packet.SessionTakenOver)
		old.nc.Close()
		old = next
		g.awaitTakeOver()
	}
	if got := g.wantProblem(); got.Kind != ClientIDShared || got.Client != "ESP8266Client" || got.Count != repetitionsMin || got.Reason != "two devices at 127.0.0.1" {
		t.Errorf("got %+v, want %s, count %d, for two devices at 127.0.0.1", got, ClientIDShared, repetitionsMin)
	}
}

// Two devices with the same client id are slow to close their ended connections. They are recognised by their addresses.
func TestSharedClientIDOfSlowDevices(t *testing.T) {
	g := start(t, func(c *setup) { c.Limits.LingerTime = time.Millisecond })
	for i := range 2 + repetitionsMin {
		from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(1+i%2))}}
		nc, err := from.DialContext(t.Context(), "tcp", g.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		c := &client{t: t, nc: nc, in: packet.NewReader(nc, packet.RemainingLengthMax, nil), v: packet.V311}
		c.sendConnect("ESP8266Client")
	}
	if got := g.wantProblem(); got.Kind != ClientIDShared || got.Reason != "devices at 127.0.0.1 and 127.0.0.2" {
		t.Errorf("got %+v, want %s for devices at both addresses", got, ClientIDShared)
	}
}

// awaitTakeOver waits until the connections that were taken over have ended.
func (g *gateway) awaitTakeOver() {
	await.True(g.t, func() bool { return g.Connections() == 1 }, "the end of the old connection")
}

// A device connects again while the server still has its old connection. This must not be reported as a shared client id.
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
			g := start(t, func(c *setup) { c.Limits.LingerTime, c.Limits.ReceiveMaximum = time.Millisecond, 1 })
			for range 3 * repetitionsMin {
				lose(g.connect(packet.V311, "press-7"))
			}
			g.connect(packet.V311, "press-7")
			g.awaitTakeOver()
			g.problems.mu.Lock()
			defer g.problems.mu.Unlock()
			if len(g.problems.all) != 0 {
				t.Errorf("got %+v, want no problems", g.problems.all)
			}
		})
	}
}

// An attacker uses many client ids. The table stays small, has an entry with the attacker's address, and has room for other
// devices.
func TestProblemsAreBounded(t *testing.T) {
	s := &problemTable{all: map[problemKey]*Problem{}}
	for i := range 1000 {
		s.add(Problem{Kind: DevicesRefused, Client: fmt.Sprint("guess-", i), Address: "10.0.0.66"})
	}
	s.add(Problem{Kind: DevicesRefused, Client: "press-7", Address: "10.0.0.7"})
	list := s.list()
	if first := list[0]; first.Client != "" || first.Address != "10.0.0.66" || first.Count != 1000-problemsPerAddress {
		t.Errorf("the first entry: got %+v, want %d of 10.0.0.66", first, 1000-problemsPerAddress)
	}
	if !slices.ContainsFunc(list, func(x Problem) bool { return x.Client == "press-7" && x.Count == 1 }) {
		t.Errorf("press-7 is missing: %+v", list)
	}
	for i := range 1000 { // a switch was restarted, and all devices connect again
		s.add(Problem{Kind: ClientIDShared, Client: fmt.Sprint("press-", i), isUncertain: true})
	}
	for i := range 1000 {
		s.add(Problem{Kind: DevicesRefused, Client: "x", Address: fmt.Sprint("10.1.0.", i)})
		s.add(Problem{Kind: DevicesLimited, Reason: fmt.Sprint("limit ", i)})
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
		s := &problemTable{all: map[problemKey]*Problem{}}
		s.add(Problem{Kind: DevicesRefused, Client: "a"})
		time.Sleep(problemExpiry)
		s.add(Problem{Kind: DevicesRefused, Client: "b"})
		if list := s.list(); len(list) != 2 {
			t.Errorf("got %+v too soon", list)
		}
		time.Sleep(time.Second)
		if list := s.list(); len(list) != 1 || list[0].Client != "b" {
			t.Errorf("got %+v, want only client b", list)
		}
		for range 10 { // network failures, some minutes apart
			s.add(Problem{Kind: ClientIDShared, Client: "c", isUncertain: true})
			time.Sleep(uncertainExpiry + time.Second)
		}
		if list := s.list(); len(list) != 0 {
			t.Errorf("got %+v, want no problems", list)
		}
	})
}

func TestDisplayName(t *testing.T) {
	for name, want := range map[string]string{
		"press-7":                      "press-7",
		"\x1b[2J\r\n\xff":              "?[2J???",
		strings.Repeat("ü", nameMax):   strings.Repeat("ü", nameMax),
		strings.Repeat("ü", nameMax+1): strings.Repeat("ü", nameMax) + "…",
		strings.Repeat("🌡", 60_000):    strings.Repeat("🌡", nameMax) + "…",
	} {
		if got := displayName(name); got != want {
			t.Errorf("%.20q: got %q, want %q", name, got, want)
		}
	}
}
