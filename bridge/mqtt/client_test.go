package mqtt

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/interest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/relay"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/leaktest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// TestMain checks for leaked goroutines after the tests. If loadEnv is set, it runs the benchmarks' load
// generator instead.
func TestMain(m *testing.M) {
	if os.Getenv(loadEnv) != "" {
		os.Exit(generateLoad())
	}
	leaktest.Main(m)
}

// noTimeouts are limits that never close a connection, even on a slow host. A test of a particular limit
// overrides it.
var noTimeouts = Limits{ConnectTimeout: time.Hour, PacketTimeout: time.Hour, WriteTimeout: time.Hour, LingerTimeout: time.Hour, StopTimeout: time.Hour, ResendDelay: time.Hour,
	TakeoverDelay: time.Nanosecond}

// inMemory removes the listeners, for tests in a synctest bubble. Connections then use pipes.
func inMemory(c *setup) { c.Listeners = nil }

// gateway is a running server with its store.
type gateway struct {
	*Server
	t     testing.TB
	store *store
	addr  string // listener address; "" with inMemory
	stop  func()
}

// setup is the configuration that tests can change.
type setup struct {
	Config
	RouteList []record.Route // for the default of Config.Routes, like the next two fields
	SiteName  string
	ClockMark func(dst []byte, now time.Time) []byte
}

// fakeSite is a Site whose other gateways do nothing.
type fakeSite struct {
	wasDisconnected bool
	isCutOff        bool
	hasGrown        bool
	availableAt     time.Time
}

func (s fakeSite) WasOutOfTouch(time.Time) bool                     { return s.wasDisconnected }
func (s fakeSite) MayHaveGrownSinceLapse(metadata.PartitionID) bool { return s.hasGrown }
func (s fakeSite) IsCutOff() bool                                   { return s.isCutOff }
func (s fakeSite) IsAvailable(metadata.PartitionID) bool            { return !time.Now().Before(s.availableAt) }
func (fakeSite) TrackVIP(netip.AddrPort, uint16, bool)              {}

// start starts a server, and stops it at the end of the test.
func start(t testing.TB, change ...func(*setup)) *gateway {
	t.Helper()
	st := newStore()
	config := setup{Config: Config{
		Listeners: []Listener{{Address: "127.0.0.1:0"}},
		Appender:  st,
		Logs:      st.Logs,
		Interest:  interest.New(),
		Limits:    noTimeouts,
		Logger:    slog.New(slog.DiscardHandler),
	}}
	config.Interest.SetRecords(st)
	config.Relay = relay.New(relay.Config{Interest: config.Interest, Missed: new(metrics.Counter), Logger: config.Logger})
	st.relay = config.Relay
	for _, f := range change {
		f(&config)
	}
	if config.Routes == nil {
		router, err := NewRouter(config.RouteList, func(string) int32 { return 1 }, config.SiteName, config.ClockMark)
		if err != nil {
			t.Fatal(err)
		}
		config.Routes = router
	}
	s := New(config.Config)
	if err := s.Listen(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	g := &gateway{Server: s, t: t, store: st}
	if len(config.Listeners) > 0 {
		g.addr = s.Addrs()[0].String()
	}
	g.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(func() {
		if t.Failed() {
			st.auto.Store(true) // so that the server does not wait for commits
			st.commit(-1)
		}
		g.stop()
	})
	return g
}

// client is an MQTT client that sends and expects single packets.
type client struct {
	t  testing.TB
	nc net.Conn
	in *packet.Reader
	v  packet.Version

	received []string // messages that arrived before an expected packet; see messages
}

// dial opens a connection without sending anything.
func (g *gateway) dial(v packet.Version) *client {
	g.t.Helper()
	nc := g.open()
	g.t.Cleanup(func() { nc.Close() })
	return &client{t: g.t, nc: nc, in: packet.NewReader(nc, packet.MaxRemainingLength, nil), v: v}
}

// open returns a new connection to the server.
func (g *gateway) open() net.Conn {
	g.t.Helper()
	if g.addr == "" {
		clientEnd, serverEnd := net.Pipe()
		g.handleConn(serverEnd, anonymousListener)
		return clientEnd
	}
	nc, err := net.Dial("tcp", g.addr)
	if err != nil {
		g.t.Fatal(err)
	}
	return nc
}

// connect connects a client with a clean session.
func (g *gateway) connect(v packet.Version, id string, change ...func(*packet.Connect)) *client {
	g.t.Helper()
	c := g.dial(v)
	if ack := c.sendConnect(id, change...); ack.Reason != packet.Success || ack.SessionPresent {
		g.t.Fatalf("CONNACK: %+v", ack)
	}
	return c
}

// sendConnect sends a CONNECT, and returns the CONNACK.
func (c *client) sendConnect(id string, change ...func(*packet.Connect)) packet.Connack {
	c.t.Helper()
	p := packet.Connect{Version: c.v, CleanStart: true, ClientID: []byte(id)}
	for _, f := range change {
		f(&p)
	}
	c.write(p.AppendTo(nil))
	var ack packet.Connack
	c.check(ack.Decode(c.v, c.expect(packet.TypeConnack)))
	return ack
}

// expectConnack sends a CONNECT, and checks the reason in the CONNACK.
func (c *client) expectConnack(want packet.Reason, id string, change ...func(*packet.Connect)) {
	c.t.Helper()
	if got := c.sendConnect(id, change...).Reason; got != want {
		c.t.Fatalf("client %s: CONNACK with %s, want %s", id, got, want)
	}
}

func (c *client) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *client) write(b []byte) {
	c.t.Helper()
	_, err := c.nc.Write(b)
	c.check(err)
}

// next reads the next packet. It fails the test if the server neither sends one nor closes the connection.
func (c *client) next() (packet.Header, []byte, error) {
	c.t.Helper()
	c.nc.SetReadDeadline(time.Now().Add(await.Limit))
	h, body, err := c.in.Next()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.t.Fatalf("no packet after %s", await.Limit)
	}
	return h, body, err
}

// expect returns the body of the next packet, which must be of type t.
func (c *client) expect(t packet.Type) []byte {
	c.t.Helper()
	h, body, err := c.next()
	if err != nil {
		c.t.Fatalf("got %v, want %s", err, t)
	}
	if h.Type != t {
		c.t.Fatalf("got %s % x, want %s", h.Type, body[:min(len(body), 32)], t)
	}
	return body
}

func (c *client) expectAck(t packet.Type) packet.Ack {
	c.t.Helper()
	var p packet.Ack
	c.check(p.Decode(c.v, c.expect(t)))
	return p
}

// expectAckOf expects a successful ack for the packet ID.
func (c *client) expectAckOf(t packet.Type, id uint16) {
	c.t.Helper()
	if ack := c.expectAck(t); ack.PacketID != id || ack.Reason != packet.Success {
		c.t.Fatalf("got %s %+v, want success for packet id %d", t, ack, id)
	}
}

func (c *client) sendAck(t packet.Type, id uint16) {
	c.t.Helper()
	c.write(packet.AppendAck(nil, c.v, t, id, packet.Success))
}

// expectDelivery returns the next PUBLISH without acknowledging it. Its fields are valid until the next
// packet is read.
func (c *client) expectDelivery() packet.Publish {
	c.t.Helper()
	h, body, err := c.next()
	if err != nil || h.Type != packet.TypePublish {
		c.t.Fatalf("got %s, %v, want PUBLISH", h.Type, err)
	}
	var p packet.Publish
	c.check(p.Decode(c.v, h.Flags, body))
	return p
}

// expectPublish returns the next PUBLISH, and acknowledges it if its QoS is 1.
func (c *client) expectPublish() packet.Publish {
	c.t.Helper()
	p := c.expectDelivery()
	p.Topic = append([]byte(nil), p.Topic...)
	p.Payload = append([]byte(nil), p.Payload...)
	if p.QoS == 1 {
		c.sendAck(packet.TypePuback, p.PacketID)
	}
	return p
}

// expectTopic is like expectPublish, but also checks the topic.
func (c *client) expectTopic(want string) {
	c.t.Helper()
	if p := c.expectPublish(); string(p.Topic) != want {
		c.t.Fatalf("got topic %q, want %q", p.Topic, want)
	}
}

// expectEnd checks that the server closes the connection. An MQTT 5 client must first receive a DISCONNECT
// with reason want.
func (c *client) expectEnd(want packet.Reason) {
	c.t.Helper()
	if c.v == packet.V5 && !mustReconnect(want) {
		var p packet.Disconnect
		c.check(p.Decode(c.v, c.expect(packet.TypeDisconnect)))
		if p.Reason != want {
			c.t.Errorf("DISCONNECT with %s, want %s", p.Reason, want)
		}
	}
	c.expectClosed()
}

// expectEndAfter is like expectEnd, but also checks exactly how long it takes. It must run in a synctest
// bubble.
func (c *client) expectEndAfter(want packet.Reason, after time.Duration) {
	c.t.Helper()
	began := time.Now()
	c.expectEnd(want)
	if took := time.Since(began); took != after {
		c.t.Errorf("closed after %s, want %s", took, after)
	}
}

func (c *client) expectClosed() {
	c.t.Helper()
	if h, _, err := c.next(); err == nil {
		c.t.Fatalf("got %s, want a closed connection", h.Type)
	} else if !errors.Is(err, io.EOF) {
		c.t.Logf("closed with %v", err)
	}
}

// ping sends a PINGREQ and expects a PINGRESP as the next packet. That proves that the server has handled all
// earlier packets and has sent nothing else.
func (c *client) ping() {
	c.t.Helper()
	c.write(packet.AppendPingreq(nil))
	c.expect(packet.TypePingresp)
}

func (c *client) publish(topic string, qos byte, id uint16, change ...func(*packet.Publish)) {
	c.t.Helper()
	p := packet.Publish{Topic: []byte(topic), QoS: qos, PacketID: id, Payload: []byte("x")}
	for _, f := range change {
		f(&p)
	}
	c.write(p.AppendTo(nil, c.v))
}

// publishAcked publishes a message at QoS 1, and expects a PUBACK.
func (c *client) publishAcked(topic string, id uint16, change ...func(*packet.Publish)) {
	c.t.Helper()
	c.publish(topic, 1, id, change...)
	c.expectAck(packet.TypePuback)
}

// subscribe subscribes to a filter, and returns the reason in the SUBACK.
func (c *client) subscribe(filter string, o packet.Options) packet.Reason {
	c.t.Helper()
	c.sendSubscribe(o, filter)
	return packet.Reason(c.expectSuback(packet.TypeSuback).Reasons[0])
}

func (c *client) sendSubscribe(o packet.Options, filters ...string) {
	c.t.Helper()
	p := packet.Subscribe{PacketID: 1}
	for _, f := range filters {
		p.Add(f, o)
	}
	c.write(p.AppendTo(nil, c.v))
}

// unsubscribe unsubscribes from the filters and returns the UNSUBACK.
func (c *client) unsubscribe(filters ...string) packet.Suback {
	c.t.Helper()
	p := packet.Unsubscribe{PacketID: 1}
	for _, f := range filters {
		p.Add(f)
	}
	c.write(p.AppendTo(nil, c.v))
	return c.expectSuback(packet.TypeUnsuback)
}

// expectSuback returns the next packet, which must be a SUBACK or UNSUBACK.
func (c *client) expectSuback(t packet.Type) (ack packet.Suback) {
	c.t.Helper()
	c.check(ack.Decode(c.v, c.expect(t)))
	return ack
}

// keepSession requests a session that outlives the connection.
func keepSession(p *packet.Connect) {
	p.CleanStart = false
	if p.Version == packet.V5 {
		p.Properties.SetNumber(packet.SessionExpiryInterval, 3600)
	}
}

// resume connects and resumes the session, if there is one.
func (g *gateway) resume(v packet.Version, id string, change ...func(*packet.Connect)) (c *client, present bool) {
	g.t.Helper()
	c = g.dial(v)
	ack := c.sendConnect(id, append([]func(*packet.Connect){keepSession}, change...)...)
	if ack.Reason != packet.Success {
		g.t.Fatalf("CONNACK: %s", ack.Reason)
	}
	return c, ack.SessionPresent
}

// leave sends a DISCONNECT, and returns when the server has closed the connection.
func (c *client) leave(p packet.Disconnect) {
	c.t.Helper()
	c.write(p.AppendTo(nil, c.v))
	for {
		if _, _, err := c.next(); err != nil {
			return
		}
	}
}

// autoCommit makes the store commit every record immediately.
func autoCommit(g *gateway) *gateway {
	g.store.auto.Store(true)
	return g
}

var versions = []packet.Version{packet.V311, packet.V5}

// forVersions runs a test for each protocol version in versions.
func forVersions(t *testing.T, test func(*testing.T, packet.Version)) {
	for _, v := range versions {
		t.Run(v.String(), func(t *testing.T) { test(t, v) })
	}
}

// withNumber sets a property of a CONNECT.
func withNumber(id packet.Property, n uint32) func(*packet.Connect) {
	return func(p *packet.Connect) { p.Properties.SetNumber(id, n) }
}

func (g *gateway) awaitConnections(n int) {
	g.t.Helper()
	await.True(g.t, func() bool { return g.Connections() == n }, "%d connections", n)
}

// expectRecords returns the committed records of the "mqtt" stream, and checks that there are n of them.
func (g *gateway) expectRecords(n int) []batch.Record {
	g.t.Helper()
	all := g.store.records("mqtt")
	if len(all) != n {
		g.t.Fatalf("%d records, want %d", len(all), n)
	}
	return all
}

// anonymousListener stands in for the listener of connections that a test creates directly.
var anonymousListener = &listener{anonymous: true}
