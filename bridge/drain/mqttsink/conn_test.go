package mqttsink

import (
	"crypto/tls"
	"crypto/x509"
	"runtime"
	"strings"
	"testing"
	"time"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// While there is a backlog, the gateway keeps exactly Window messages unacknowledged.
func TestWindow(t *testing.T) {
	b := newBroker(t)
	cfg := b.config()
	cfg.Window = 7
	l := sinktest.NewLog("s", 0).Fill(t, 1, 1)
	g := start(t, cfg, l)
	b.awaitMessages(1) // the first batch of an attempt is sent on its own
	b.ackOldest(1)
	g.AwaitDrained(nil, l)
	l.Fill(t, 10, 10)
	b.awaitMessages(8)
	for published := 8; published < 95; published += 3 {
		b.ackOldest(3)
		b.awaitMessages(published + 3)
		if open, _ := b.messageCounts(); open != 7 {
			t.Fatalf("%d unacknowledged messages, want 7", open)
		}
	}
	b.ackAll()
	g.AwaitDrained(nil, l)
	if b.max > 7 {
		t.Errorf("up to %d unacknowledged messages, want at most 7", b.max)
	}
}

// Large messages are limited by MaxWindowBytes, not by their number.
func TestWindowByteLimit(t *testing.T) {
	b := newBroker(t)
	l := sinktest.NewLog("s", 0)
	l.Bytes, l.Codec = 900_000, metadata.CodecZstd
	l.Fill(t, 8, 1)
	g := start(t, b.config(), l)
	b.awaitMessages(1) // the first batch is sent on its own
	b.ackOldest(1)
	b.awaitMessages(5)
	for range 7 {
		open, _ := b.messageCounts()
		if open > MaxWindowBytes/900_000 {
			t.Errorf("%d unacknowledged messages of 900 kB, want at most %d", open, MaxWindowBytes/900_000)
		}
		b.ackOldest(1)
		_, published := b.messageCounts()
		b.awaitMessages(min(8, published+1))
	}
	g.AwaitDrained(nil, l)
}

// With a 50 MB backlog, the heap grows by less than 16 MB, both when the window is full and when everything
// is drained.
func TestMemoryWithLargeBacklog(t *testing.T) {
	b := newBroker(t)
	l := sinktest.NewLog("s", 0)
	l.Bytes, l.Codec = 10_000, metadata.CodecZstd
	l.Fill(t, 100, 50) // 50 MB of values, which compress very well
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // empties pools
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()
	check := func(when string) {
		t.Helper()
		grown := (heap() - before) >> 10
		t.Logf("%s: %d kB more", when, grown)
		if grown > 16<<10 {
			t.Errorf("%s: the heap has grown by %d kB, want at most %d", when, grown, 16<<10)
		}
	}
	g := start(t, b.config(), l)
	b.awaitMessages(50) // the first batch is sent on its own
	b.ackOldest(50)
	b.awaitMessages(50 + windowSize)
	check("with a full window")
	b.ackAll()
	g.AwaitDrained(nil, l)
	check("when everything is drained")
}

// The status reports the uplink as down if the broker does not respond to CONNECT, and reports an error if it
// does not acknowledge messages.
func TestUplinkState(t *testing.T) {
	silent := newBroker(t)
	silent.connack = func(int, *packet.Connect) reply { return reply{} }
	s := sink(t, silent.config())
	s.timing.connect = 50 * time.Millisecond
	l := sinktest.NewLog("s", 0).Fill(t, 1, 1)
	g := sinktest.Start(t, s, sinktest.Setup{}, l)
	g.Until("the uplink is down", func(s drain.Status) bool { return s.Uplink.State == status.UplinkDown })
	if up := g.Drainer.Status().Uplink; up.Mode != "at_least_once" {
		t.Errorf("uplink %+v, want mode at_least_once", up)
	}
	g.Stop()

	silent = newBroker(t)
	s = sink(t, silent.config())
	s.timing.response = 50 * time.Millisecond
	g = sinktest.Start(t, s, sinktest.Setup{}, l)
	g.Until("the status shows the missing acknowledgment", func(s drain.Status) bool {
		return strings.Contains(s.Uplink.LastError, "did not acknowledge")
	})
	g.Stop()
}

// A quiet broker is sent a PINGREQ. The connection fails if the broker does not respond to the PINGREQ, does
// not respond to any message, or responds to later messages but not to an earlier one. On a slow uplink,
// large messages get a longer timeout.
func TestUnresponsiveBroker(t *testing.T) {
	now := time.Now()
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	message := func(number int64, age time.Duration) map[uint16]*inflightMsg {
		return map[uint16]*inflightMsg{1: {number: number, at: ago(age)}}
	}
	large := func(bytes int) map[uint16]*inflightMsg {
		return map[uint16]*inflightMsg{1: {number: 1, at: ago(2 * ResponseTimeout), credit: credit{bytes: bytes}}}
	}
	read := func(age time.Duration) pings { return pings{last: 2, read: 2, readAt: ago(age)} }
	for name, c := range map[string]struct {
		conn *conn
		ping bool
		want error
	}{
		"just responded":                       {&conn{received: now}, false, nil},
		"idle":                                 {&conn{received: ago(PingInterval)}, true, nil},
		"PINGREQ in flight":                    {&conn{received: ago(PingInterval + time.Second), pinged: true}, false, nil},
		"no response to PINGREQ":               {&conn{received: ago(PingInterval + ResponseTimeout), pinged: true}, false, client.ErrPingTimeout},
		"message in flight":                    {&conn{received: now, progress: ago(ResponseTimeout - 1), inflight: message(1, ResponseTimeout-1)}, false, nil},
		"no response to any message":           {&conn{received: now, progress: ago(ResponseTimeout), inflight: message(1, ResponseTimeout)}, false, errNoAck},
		"only a later message acked":           {&conn{received: now, progress: now, acked: 1, highestResponded: 2, inflight: message(1, DropTimeout)}, false, errDropped},
		"a later message just acked":           {&conn{received: now, progress: now, acked: 1, highestResponded: 2, inflight: message(1, DropTimeout-1)}, false, nil},
		"responses have stalled":               {&conn{received: now, progress: ago(stallTime), sent: 1, inflight: message(1, stallTime)}, true, nil},
		"read, but not acked":                  {&conn{received: now, progress: ago(DropTimeout), acked: 1, pings: read(DropTimeout), inflight: message(2, DropTimeout)}, false, errDropped},
		"read, and acked slowly":               {&conn{received: now, progress: now, acked: 1, pings: read(DropTimeout), inflight: message(2, DropTimeout)}, false, nil},
		"read, first response is slow":         {&conn{received: now, progress: ago(DropTimeout), pings: read(DropTimeout), inflight: message(2, DropTimeout)}, false, nil},
		"many small messages in flight":        {&conn{received: now, progress: ago(3 * ResponseTimeout), inflight: large(300), bytes: 1 << 20}, false, errNoAck},
		"earlier messages acked":               {&conn{received: now, progress: now, inflight: message(1, ResponseTimeout)}, false, nil},
		"slow uplink":                          {&conn{received: ago(PingInterval), progress: ago(2 * ResponseTimeout), inflight: large(256 << 10), bytes: 256 << 10}, true, nil},
		"no response in time on a slow uplink": {&conn{received: now, progress: ago(5 * ResponseTimeout), inflight: large(200 << 10), bytes: 200 << 10}, false, errNoAck},
	} {
		c.conn.sink, c.conn.ping = sink(t, Config{URL: "mqtt://h"}), PingInterval
		c.conn.sink.timing.response, c.conn.sink.timing.drop = ResponseTimeout, DropTimeout
		if ping, err := c.conn.checkLiveness(now, 0); ping != c.ping || err != c.want {
			t.Errorf("%s: got PINGREQ %v, %v; want %v, %v", name, ping, err, c.ping, c.want)
		}
	}
}

// The server sends invalid packets. The connection closes, and the status shows an error.
func TestHostileBroker(t *testing.T) {
	for name, bytes := range map[string]string{
		"endless length":   "\x20\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
		"huge packet":      "\x30\xff\xff\xff\x7f",
		"suback":           "\x20\x02\x00\x00\x90\x04\x00\x01\x00\x00",
		"long puback":      "\x20\x02\x00\x00\x40\x7f",
		"second connack":   "\x20\x02\x00\x00\x20\x02\x00\x00",
		"unknown code":     "\x20\x02\x00\x63",
		"puback first":     "\x40\x02\x00\x01",
		"not MQTT":         "HTTP/1.1 400 Bad Request\r\n\r\n",
		"unexpected flags": "\x20\x02\x00\x00\x4f\x02\x00\x01",
		"unknown message":  "\x20\x03\x00\x00\x00\x40\x02\x12\x34",
		"many properties":  "\x20\xff\xff\x7f\x00\x00\xfb\xff\x7f",
	} {
		t.Run(name, func(t *testing.T) {
			b := newBroker(t)
			b.connack = func(int, *packet.Connect) reply { return reply{packet: []byte(bytes), end: name == "long puback"} }
			g := start(t, b.config(), sinktest.NewLog("s", 0).Fill(t, 1, 1))
			g.Until("the status shows an error", func(s drain.Status) bool { return s.Uplink.LastError != "" })
		})
	}
}

func TestTLS(t *testing.T) {
	ca := certstest.New(t, "authority")
	certFile, keyFile := ca.Issue("broker")
	b := newBrokerTLS(t, &tls.Config{Certificates: []tls.Certificate{certstest.Load(t, certFile, keyFile)}})
	b.acksAll = true
	l := sinktest.NewLog("s", 0).Fill(t, 2, 4)
	cfg := b.config()
	cfg.URL = strings.Replace(cfg.URL, "mqtt:", "mqtts:", 1)
	cfg.TLS = func() *tls.Config { return &tls.Config{RootCAs: x509.NewCertPool()} }
	g := start(t, cfg, l)
	g.Until("the certificate is rejected", func(s drain.Status) bool { return strings.Contains(s.Uplink.LastError, "unknown authority") })
	g.Stop()
	cfg.TLS = func() *tls.Config { return &tls.Config{RootCAs: ca.Pool} }
	g = start(t, cfg, l)
	g.AwaitDrained(nil, l)
}

// The URL determines the port, and the name that the certificate must have.
func TestAddress(t *testing.T) {
	if s := sink(t, Config{URL: "mqtt://h"}); s.broker.Address != "h:1883" {
		t.Errorf("mqtt://h: got address %s, want h:1883", s.broker.Address)
	}
	if s := sink(t, Config{URL: "mqtts://h", TLS: func() *tls.Config { return &tls.Config{} }}); s.broker.Address != "h:8883" || s.broker.TLS.ServerName != "h" {
		t.Errorf("mqtts://h: got address %s and certificate name %s, want h:8883 and h", s.broker.Address, s.broker.TLS.ServerName)
	}
}
