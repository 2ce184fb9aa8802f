package mqtt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/gossip/base/porttest"
)

func TestConnackProperties(t *testing.T) {
	g := start(t)
	c := g.dial(packet.V5)
	ack := c.sendConnect("", keepSession)
	props := &ack.Properties
	const missing = 999
	for id, want := range map[packet.Property]uint32{
		packet.ReceiveMaximum:    256,
		packet.MaximumPacketSize: MaxPacketBytes,
		packet.TopicAliasMaximum: missing, // clients with a session get no topic aliases
	} {
		if got := props.Number(id, missing); got != want {
			t.Errorf("property %d is %d, want %d", id, got, want)
		}
	}
	if !strings.HasPrefix(string(props.Field(packet.AssignedClientID)), "auto-") {
		t.Errorf("assigned client id %q, want auto-...", props.Field(packet.AssignedClientID))
	}
	if ack.SessionPresent || props.Has(packet.RetainAvailable) || props.Has(packet.MaximumQoS) {
		t.Errorf("got %+v, want no session and defaults for retained messages and QoS", ack)
	}
	ack = g.dial(packet.V5).sendConnect("", func(p *packet.Connect) { p.CleanStart = true })
	if got := ack.Properties.Number(packet.TopicAliasMaximum, 0); got != 32 {
		t.Errorf("a client without a session may use %d topic aliases, want 32", got)
	}
}

func TestRejectedConnects(t *testing.T) {
	for _, tc := range []struct {
		name   string
		v      packet.Version
		change func(*packet.Connect)
		want   packet.Reason // the return code in MQTT 3.1.1
	}{
		{"3.1.1 empty id without clean session", packet.V311, func(p *packet.Connect) { p.ClientID, p.CleanStart = nil, false }, 2},
		{"3.1.1 id too long", packet.V311, func(p *packet.Connect) { p.ClientID = bytes.Repeat([]byte("x"), 257) }, 2},
		{"5.0 id too long", packet.V5, func(p *packet.Connect) { p.ClientID = bytes.Repeat([]byte("x"), 257) }, packet.ClientIdentifierNotValid},
		{"5.0 enhanced authentication", packet.V5, func(p *packet.Connect) { p.Properties.SetField(packet.AuthenticationMethod, []byte("GSSAPI")) }, packet.BadAuthenticationMethod},
		{"5.0 malformed", packet.V5, func(p *packet.Connect) { p.ClientID = []byte{0xff} }, packet.MalformedPacket},
		{"level 6", packet.V5, func(p *packet.Connect) { p.Version = 6 }, packet.UnsupportedProtocolVersion},
	} {
		t.Run(tc.name, func(t *testing.T) {
			g := start(t)
			c := g.dial(tc.v)
			c.expectConnack(tc.want, "dev", tc.change)
			c.expectClosed()
		})
	}
}

// fakeUsers is an Authenticator whose only user is eve. If busy is set, it cannot check passwords.
type fakeUsers struct{ busy bool }

func (u fakeUsers) Problem() error { return nil }

func (u fakeUsers) Has(user string) bool { return user == "eve" }

func (u fakeUsers) Authenticate(_ context.Context, _ netip.Addr, user string, password []byte) error {
	switch {
	case u.busy:
		return errors.New("too many authentication attempts")
	case user == "eve" && string(password) == "secret":
		return nil
	}
	return auth.ErrBadCredentials
}

func withCredentials(user, password string) func(*packet.Connect) {
	return func(p *packet.Connect) {
		p.HasUserName, p.UserName = user != "", []byte(user)
		p.HasPassword, p.Password = user != "", []byte(password)
	}
}

func TestUsers(t *testing.T) {
	for _, tc := range []struct {
		name      string
		auth      auth.Authenticator
		anonymous bool
		change    func(*packet.Connect)
		want      packet.Reason
		want311   packet.Reason
	}{
		{"right password", fakeUsers{}, false, withCredentials("eve", "secret"), 0, 0},
		{"wrong password", fakeUsers{}, false, withCredentials("eve", "guess"), packet.BadUserNameOrPassword, 4},
		{"wrong password where anonymous is allowed", fakeUsers{}, true, withCredentials("eve", "guess"), packet.BadUserNameOrPassword, 4},
		{"no user on loopback with users", fakeUsers{}, false, withCredentials("", ""), packet.NotAuthorized, 5},
		{"no user where anonymous is allowed", fakeUsers{}, true, withCredentials("", ""), 0, 0},
		{"empty user name where anonymous is allowed", fakeUsers{}, true, asUser(""), 0, 0},
		{"empty user name with users", fakeUsers{}, false, asUser(""), packet.BadUserNameOrPassword, 4},
		{"any user without an Authenticator", nil, false, withCredentials("any", "thing"), 0, 0},
		{"busy Authenticator", fakeUsers{busy: true}, false, withCredentials("eve", "secret"), packet.ServerBusy, 3},
	} {
		for i, v := range versions {
			t.Run(fmt.Sprint(tc.name, " ", v), func(t *testing.T) {
				g := start(t, func(c *setup) {
					c.Auth = tc.auth
					c.Listeners[0].Anonymous = tc.anonymous
				})
				c := g.dial(v)
				if ack, want := c.sendConnect("dev", tc.change), []packet.Reason{tc.want311, tc.want}[i]; ack.Reason != want {
					t.Errorf("got %v, want %v", ack.Reason, want)
				}
			})
		}
	}
}

// A connection whose CONNECT is incomplete after ConnectTimeout is closed and reported, even if bytes are still
// arriving.
func TestConnectDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const connectTime = 5 * time.Second
		g := start(t, inMemory, func(c *setup) { c.Limits.ConnectTimeout = connectTime })
		g.dial(packet.V311).nc.Close() // like a health check: not reported
		silent, slow := g.dial(packet.V311), g.dial(packet.V311)
		var sending sync.WaitGroup
		sending.Go(func() { // one byte at a time
			for _, b := range (&packet.Connect{Version: packet.V311, ClientID: make([]byte, 200)}).AppendTo(nil) {
				time.Sleep(connectTime / 100)
				if _, err := slow.nc.Write([]byte{b}); err != nil {
					return
				}
			}
		})
		before := time.Now()
		for _, c := range []*client{silent, slow} {
			if c.expectClosed(); time.Since(before) != connectTime {
				t.Errorf("closed after %s, want %s", time.Since(before), connectTime)
			}
		}
		sending.Wait()
		g.expectProblem(problem.Problem{Kind: problem.DevicesRejected, Count: 2, Reason: "it sent no CONNECT"})
	})
}

// A client without a keep alive may stay idle forever. ConnectTimeout no longer applies after the CONNECT.
func TestIdleWithoutKeepAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, inMemory).connect(packet.V311, "dev")
		for range 3 {
			time.Sleep(24 * time.Hour)
			c.ping()
		}
	})
}

func TestKeepAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory)
		for seconds, limit := range map[uint16]time.Duration{1: 1500 * time.Millisecond, 65535: 98302500 * time.Millisecond} {
			c := g.connect(packet.V5, "dev", withKeepAlive(seconds))
			time.Sleep(limit - time.Second)
			c.ping()
			time.Sleep(limit - time.Second)
			c.expectEndAfter(packet.KeepAliveTimeout, time.Second)
		}
	})
}

// The server does not read while the window is full. That time does not count toward the keep alive.
func TestKeepAliveWhileWindowIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Limits.ReceiveMaximum = 1 })
		c := g.connect(packet.V311, "dev", withKeepAlive(1))
		c.publish("a", 1, 1)
		c.publish("a", 1, 2)
		g.store.await(1)
		go c.nc.Write(packet.AppendPingreq(nil)) // returns when the server reads again
		time.Sleep(time.Minute)
		g.store.commit(-1)
		c.expectAck(packet.TypePuback)
		g.store.await(1)
		c.expect(packet.TypePingresp)
		g.store.commit(-1)
		c.expectAck(packet.TypePuback)
	})
}

// failingListener is a listener whose first few calls to Accept fail for lack of file descriptors.
type failingListener struct {
	net.Listener
	failures int // number of calls that will still fail
}

func (f *failingListener) Accept() (net.Conn, error) {
	if f.failures > 0 {
		f.failures--
		return nil, &net.OpError{Op: "accept", Err: syscall.EMFILE}
	}
	return f.Listener.Accept()
}

func TestAcceptContinuesAfterErrors(t *testing.T) {
	s := New(Config{Routes: new(Router), Appender: newStore(), Limits: noTimeouts, Logger: slog.New(slog.DiscardHandler)})
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.listeners = []*listener{{Listener: &failingListener{ln, 5}, anonymous: true}}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- s.Run(ctx) }()
	g := &gateway{Server: s, t: t, addr: ln.Addr().String()}
	c := g.connect(packet.V311, "dev")
	if got := s.count.acceptErrors.Get(); got != 5 {
		t.Errorf("%d errors counted, want 5", got)
	}
	g.expectProblem(problem.Problem{Kind: problem.DevicesLimited, Count: 5, Reason: "... too many open files"})
	c.nc.Close()
	cancel()
	<-done
}

func TestLocalhostLeavesIPv6ToALaterListener(t *testing.T) {
	ln, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skip("this host has no IPv6:", err)
	}
	ln.Close()
	port := fmt.Sprint(porttest.Number(t))
	s := New(Config{Routes: new(Router), Listeners: []Listener{{Address: "localhost:" + port}, {Address: "[::1]:" + port}}, Appender: newStore()})
	if err := s.Listen(); err != nil {
		t.Fatal(err)
	}
	for _, l := range s.listeners {
		l.Close()
	}
}

func TestListenReportsAddressInUse(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	s := New(Config{Routes: new(Router), Listeners: []Listener{{Address: "127.0.0.1:0"}, {Address: ln.Addr().String()}}, Appender: newStore()})
	if err := s.Listen(); err == nil || !strings.Contains(err.Error(), ln.Addr().String()) {
		t.Errorf("got %v, want an error that names the address in use", err)
	}
	if len(s.Addrs()) != 0 {
		t.Error("the other listener is still open")
	}
}

// After shutdown or DisconnectClients, a connection is closed once its client has its acks, or after StopTimeout
// if nothing is committed. No DISCONNECT is sent; see mustReconnect. After DisconnectClients, the client can
// resume its session on the same gateway.
func TestStopWaitsForAcks(t *testing.T) {
	const stopTime = 5 * time.Second
	forVersions(t, func(t *testing.T, v packet.Version) {
		for _, tc := range []struct{ stops, commits bool }{{true, true}, {true, false}, {false, true}, {false, false}} {
			synctest.Test(t, func(t *testing.T) {
				g := start(t, inMemory, func(c *setup) { c.Limits.ReceiveMaximum, c.Limits.StopTimeout = 1, stopTime })
				c, _ := g.resume(v, "dev")
				g.dial(v) // sends no CONNECT
				c.publish("a", 1, 1)
				c.publish("a", 1, 2) // waits for space in the window
				synctest.Wait()
				if tc.stops {
					go g.stop()
				} else {
					g.DisconnectClients()
				}
				synctest.Wait()
				wait := stopTime
				if tc.commits {
					g.store.commit(-1)
					c.expectAckOf(packet.TypePuback, 1)
					wait = 0
				}
				c.expectEndAfter(packet.ServerShuttingDown, wait)
				g.store.commit(-1) // must not panic after the connection is closed
				if !tc.stops {
					c, present := g.resume(v, "dev")
					c.ping()
					if !present {
						t.Errorf("%+v: no session present", tc)
					}
				}
			})
		}
	})
}
