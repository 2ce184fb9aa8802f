package mqtt

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/netutil/progress/slowlink"
	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
)

// transports returns one listener of each kind, by name, for use with dialOver.
func transports(t *testing.T) map[string]*listener {
	var files certs.Server
	files.CertFile, files.KeyFile = certstest.New(t, "authority").Issue("gateway")
	keeper := files.Open()
	return map[string]*listener{
		"tcp": {},
		"tls": {certs: keeper, tls: keeper.Config()},
		"ws":  {config: Listener{WebSocket: true}},
		"wss": {config: Listener{WebSocket: true}, certs: keeper, tls: keeper.Config()},
	}
}

// dialOver opens a pipe to a listener. rate is in bytes per second, or 0 for no limit.
func (g *gateway) dialOver(l *listener, rate int) *client {
	g.t.Helper()
	nc, serverEnd := net.Pipe()
	g.t.Cleanup(func() { serverEnd.Close() })
	g.handleConn(l.open(serverEnd), anonymousListener)
	if rate > 0 {
		nc = slowlink.Conn{Conn: nc, BytesPerSecond: rate}
	}
	if l.certs != nil {
		nc = tls.Client(nc, &tls.Config{InsecureSkipVerify: true})
	}
	c := &client{t: g.t, nc: nc, v: packet.V5}
	c.in = packet.NewReader(c.nc, packet.MaxRemainingLength, nil)
	if l.config.WebSocket {
		c.upgrade()
	}
	return c
}

// upgrade adds WebSocket to a client's connection.
func (c *client) upgrade() *webSocketClient {
	c.t.Helper()
	c.write([]byte("GET / HTTP/1.1\r\nHost: gateway\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"))
	w := &webSocketClient{Conn: c.nc, in: bufio.NewReaderSize(c.nc, 256)}
	_, err := http.ReadResponse(w.in, nil)
	c.check(err)
	c.nc = w
	c.in = packet.NewReader(c.nc, packet.MaxRemainingLength, nil)
	return w
}

// webSocketClient is the client side of a WebSocket connection. It supports frames smaller than 64 KiB.
type webSocketClient struct {
	net.Conn
	in        *bufio.Reader
	remaining int // bytes remaining in the current frame
}

func (w *webSocketClient) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; {
		n := min(len(rest), 60_000)
		if _, err := w.Conn.Write(clientFrame(0x82, rest[:n])); err != nil {
			return 0, err
		}
		rest = rest[n:]
	}
	return len(b), nil
}

func (w *webSocketClient) Read(b []byte) (int, error) {
	if w.remaining == 0 {
		var head [2]byte
		if _, err := io.ReadFull(w.in, head[:]); err != nil {
			return 0, err
		}
		w.remaining = int(head[1])
		if head[0]&0xf == opClose {
			return 0, io.EOF
		}
		if w.remaining == 126 {
			if _, err := io.ReadFull(w.in, head[:]); err != nil {
				return 0, err
			}
			w.remaining = int(head[0])<<8 | int(head[1])
		}
	}
	n, err := w.in.Read(b[:min(len(b), w.remaining)])
	w.remaining -= n
	return n, err
}

// noise returns bytes that vary with both the seed and the position.
func noise(seed, size int) []byte {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b)
	return b
}

func withPayload(b []byte) func(*packet.Publish) { return func(p *packet.Publish) { p.Payload = b } }

func defaultTimeouts(c *setup) { c.Limits.PacketTimeout, c.Limits.WriteTimeout = 0, 0 }

// A large message takes minutes in each direction, which exceeds every timeout. The client sends no PINGREQ
// in the meantime.
func TestSlowLink(t *testing.T) {
	for name, l := range transports(t) {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, func(g *gateway) {
				photo := noise(1, 890_000)
				c := g.dialOver(l, 40_000/8)
				c.sendConnect("camera", withKeepAlive(10))
				c.publishAcked("photo", 1, withPayload(photo), retain)
				c.subscribe("photo", 1)
				c.nc.SetReadDeadline(time.Time{})
				h, body, err := c.in.Next()
				if err != nil || h.Type != packet.TypePublish || !bytes.HasSuffix(body, photo) {
					t.Fatalf("got %s of %d bytes, %v, want the photo", h.Type, len(body), err)
				}
				c.ping()
				c.expectEnd(packet.KeepAliveTimeout) // the keep alive still applies
			}, defaultTimeouts)
		})
	}
}

// A client stops reading in the middle of a large message. Its connection is closed after WriteTimeout, and the
// reason is logged.
func TestStalledSubscriberIsDisconnected(t *testing.T) {
	for name, l := range transports(t) {
		t.Run(name, func(t *testing.T) {
			var log await.Buffer
			runInBubble(t, func(g *gateway) {
				c := g.dialOver(l, 0)
				c.sendConnect("valve")
				c.subscribe("firmware", 1)
				g.connect(packet.V5, "desk").publish("firmware", 0, 0, withPayload(noise(1, 890_000)))
				_, err := io.CopyN(io.Discard, c.nc, 100_000)
				c.check(err)
				time.Sleep(g.limits.WriteTimeout - time.Second)
				before := g.Connections()
				time.Sleep(2 * time.Second)
				if after := g.Connections(); before != 2 || after != 1 || !strings.Contains(log.String(), "it has received nothing for 30s") {
					t.Errorf("%d connections before WriteTime and %d after it, want 2 and 1, and a reason in the log:\n%s", before, after, &log)
				}
			}, defaultTimeouts, func(c *setup) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		})
	}
}

// An upload stalls for longer than the keep alive, as TCP does after a loss. That is allowed for up to
// WriteTimeout.
func TestUploadPauses(t *testing.T) {
	runInBubble(t, func(g *gateway) {
		c := g.connect(packet.V5, "camera", withKeepAlive(2))
		p := packet.Publish{Topic: []byte("photo"), Payload: noise(1, 100_000)}
		whole := p.AppendTo(nil, c.v)
		c.write(whole[:10_000])
		time.Sleep(g.limits.WriteTimeout - time.Second)
		c.write(whole[10_000:20_000])
		c.expectEndAfter(packet.KeepAliveTimeout, g.limits.WriteTimeout)
	}, defaultTimeouts)
}

// A packet has the wrong length, and the client keeps sending pings. They do not count as progress.
func TestTrickleIsNotProgress(t *testing.T) {
	runInBubble(t, func(g *gateway) {
		c := g.connect(packet.V311, "dev", withKeepAlive(10))
		c.write([]byte{0x30, 0xff, 0x7f})
		for end := time.Now().Add(g.limits.PacketTimeout + time.Minute); time.Now().Before(end); time.Sleep(10 * time.Second) {
			if _, err := c.nc.Write(packet.AppendPingreq(nil)); err != nil {
				return
			}
		}
		t.Error("the connection is still open")
	}, defaultTimeouts, func(c *setup) { c.Limits.LingerTimeout = time.Second })
}

// slowSubscriberCase is a test case for TestSlowSubscribersShareMemory. It describes the messages for the slow
// subscribers.
type slowSubscriberCase struct {
	transport    string
	qos          byte
	count, size  int    // number and size of the messages per subscriber
	sameMessages bool   // all subscribers get the same messages
	inProperties bool   // the bytes are in user properties
	source       string // "live", "retained", "backlog", "repeated" or "shared"
	subscribers  int
}

func (c slowSubscriberCase) topic(subscriber int) string {
	if c.sameMessages {
		subscriber = 0
	}
	return fmt.Sprint("slow/", subscriber)
}

// message returns message n of a subscriber.
func (c slowSubscriberCase) message(subscriber, n int) packet.Publish {
	if c.sameMessages {
		subscriber = 0
	}
	p := packet.Publish{Topic: []byte(c.topic(subscriber)), QoS: 1, PacketID: 1, Retain: c.source == "retained", Payload: noise(subscriber*c.count+n, c.size)}
	for c.inProperties && len(p.Payload) > 10_000 {
		p.Properties.AddUserProperty("part", fmt.Sprintf("%x", p.Payload[:5000]))
		p.Payload = p.Payload[10_000:]
	}
	p.QoS = max(1, c.qos)
	return p
}

func (c slowSubscriberCase) publish(g *gateway) {
	pub := g.connect(packet.V5, "pub")
	for i := range c.subscribers {
		for n := 0; n < c.count && (i == 0 || !c.sameMessages); n++ {
			p := c.message(i, n)
			pub.write(p.AppendTo(nil, pub.v))
			if p.QoS == 2 {
				pub.expectAck(packet.TypePubrec)
				pub.sendAck(packet.TypePubrel, 1)
			}
			pub.next()
		}
	}
	pub.cut()
}

// join connects the subscribers. They read nothing after their CONNACK or SUBACK.
func (c slowSubscriberCase) join(g *gateway, l *listener, resume bool) (all []*client) {
	for i := range c.subscribers {
		client := g.dialOver(l, 0)
		client.sendConnect(fmt.Sprint("slow-", i), keepSession)
		switch {
		case c.source == "shared":
			client.subscribe("$share/workers/"+c.topic(i), packet.Options(c.qos))
		case !resume:
			client.subscribe(c.topic(i), packet.Options(c.qos))
		}
		all = append(all, client)
	}
	return all
}

// stall returns the subscribers, with all of their messages in flight.
func (c slowSubscriberCase) stall(g *gateway, l *listener) []*client {
	if c.source == "retained" {
		c.publish(g)
		return c.join(g, l, false)
	}
	all := c.join(g, l, false)
	time.Sleep(time.Minute) // wait for the shared subscriptions to start
	if c.source != "backlog" {
		c.publish(g)
	}
	if c.source == "live" || c.source == "shared" {
		return all
	}
	synctest.Wait()
	for _, client := range all {
		client.cut()
	}
	if c.source == "backlog" {
		c.publish(g)
	}
	return c.join(g, l, true)
}

// expect checks that a subscriber gets all its messages, and acknowledges them.
func (c slowSubscriberCase) expect(client *client, subscriber int) {
	for n := 0; n < c.count; {
		h, body, err := client.next()
		client.check(err)
		if h.Type != packet.TypePublish {
			continue
		}
		var got packet.Publish
		client.check(got.Decode(client.v, h.Flags, body))
		want := c.message(subscriber, n)
		want.QoS, want.PacketID, want.Dup = c.qos, got.PacketID, got.Dup
		if !bytes.Equal(got.AppendTo(nil, client.v), want.AppendTo(nil, client.v)) {
			client.t.Fatalf("message %d of subscriber %d differs", n, subscriber)
		}
		if c.qos == 1 {
			client.sendAck(packet.TypePuback, got.PacketID)
		}
		n++
	}
}

// heapExcludingLog returns the size of the live heap, excluding the records in the test's store.
func (g *gateway) heapExcludingLog() int {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	size, l := int(m.HeapAlloc), g.store.log(metadata.PartitionID{Stream: "mqtt"})
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.batches {
		size -= cap(l.batches[i]) + cap(l.records[i].Value)
		for _, h := range l.records[i].Headers {
			size -= cap(h.Value)
		}
	}
	return size
}

// Subscribers stop reading while far more data is in flight than fits in memory. The server stays within its
// limit, and other devices publish and receive small and large messages without delay. The slow subscribers
// eventually receive every byte.
func TestSlowSubscribersShareMemory(t *testing.T) {
	const connectionBytes = 40 << 10 // for both ends
	memoryBytes, subscribers := 1<<20, 12
	if testsize.IsThorough() {
		memoryBytes, subscribers = 2<<20, 100
	}
	listeners := transports(t)
	for name, k := range map[string]slowSubscriberCase{
		"the same messages":  {transport: "tcp", source: "live", qos: 0, count: 3, size: 200_000, sameMessages: true},
		"different messages": {transport: "tcp", source: "live", qos: 1, count: 1, size: 200_000},
		"QoS 2":              {transport: "tcp", source: "live", qos: 2, count: 1, size: 200_000},
		"small messages":     {transport: "ws", source: "live", qos: 0, count: 100, size: 2000, sameMessages: true},
		"medium messages":    {transport: "tcp", source: "backlog", qos: 1, count: 10, size: 12_000},
		"user properties":    {transport: "tcp", source: "live", qos: 1, count: 1, size: 200_000, inProperties: true},
		"retained":           {transport: "tls", source: "retained", qos: 1, count: 1, size: 200_000},
		"backlog":            {transport: "wss", source: "backlog", qos: 1, count: 1, size: 200_000},
		"repeated":           {transport: "ws", source: "repeated", qos: 1, count: 1, size: 200_000},
		"shared":             {transport: "tcp", source: "shared", qos: 1, count: 1, size: 200_000},
	} {
		k.subscribers = subscribers
		t.Run(name, func(t *testing.T) {
			runInBubble(t, func(g *gateway) {
				before := g.heapExcludingLog()
				slow := k.stall(g, listeners[k.transport])
				time.Sleep(time.Minute)
				if grown, limit := g.heapExcludingLog()-before, memoryBytes+subscribers*connectionBytes; grown > limit {
					t.Errorf("the heap grew by %d bytes, want at most %d", grown, limit)
				}
				expectOthersUndisturbed(g, subscribers/2)
				for i, c := range slow {
					k.expect(c, i)
					c.cut()
				}
				g.stop()
				if left := g.memory.used.Load(); left != 0 || len(g.large.all) != 0 {
					t.Errorf("%d bytes and %d large messages are left, want none", left, len(g.large.all))
				}
			}, func(c *setup) { c.Limits.MemoryBytes = memoryBytes })
		})
	}
}

// expectOthersUndisturbed checks that devices receive each other's messages without any time passing.
func expectOthersUndisturbed(g *gateway, devices int) {
	began, desk := time.Now(), g.connect(packet.V311, "desk")
	desk.subscribe("device/#", 1)
	for i := range devices {
		c, payload := g.connect(packet.V311, fmt.Sprint("device-", i)), noise(i, []int{100, 10_000, 100_000}[i%3])
		c.publish(fmt.Sprint("device/", i), byte(i%2), uint16(i%2), withPayload(payload))
		if i%2 == 1 {
			c.expectAck(packet.TypePuback)
		}
		if got := desk.expectPublish(); !bytes.Equal(got.Payload, payload) {
			g.t.Fatalf("the message of device %d differs", i)
		}
		c.cut()
	}
	desk.cut()
	if took := time.Since(began); took > 0 {
		g.t.Errorf("the other devices waited for %s", took)
	}
}

// A message is dropped from the cache in the middle of its packet while its log is unreadable. The packet is
// completed if the log recovers within WriteTimeout. Otherwise the connection is closed.
func TestLargeMessageWhileLogIsUnreadable(t *testing.T) {
	for outage, arrives := range map[time.Duration]bool{10 * time.Second: true, time.Minute: false} {
		runInBubble(t, func(g *gateway) {
			first, second, pub := g.connect(packet.V311, "first"), g.connect(packet.V311, "second"), g.connect(packet.V311, "pub")
			for i, c := range []*client{first, second} {
				c.subscribe(fmt.Sprint(i), 0)
				pub.publishAcked(fmt.Sprint(i), 1, withPayload(noise(i, 200_000)), func(p *packet.Publish) { p.Dup = true }) // it comes from the log
				synctest.Wait()
			}
			log := g.store.log(metadata.PartitionID{Stream: "mqtt"})
			log.setReadError(io.ErrClosedPipe)
			defer time.AfterFunc(outage, func() { log.setReadError(nil) }).Stop()
			first.nc.SetReadDeadline(time.Time{})
			_, body, err := first.in.Next()
			if bytes.HasSuffix(body, noise(0, 200_000)) != arrives {
				t.Errorf("outage of %s: got %d bytes, %v, want the message: %t", outage, len(body), err, arrives)
			}
		}, defaultTimeouts, func(c *setup) { c.Limits.MemoryBytes = 1 << 20 })
	}
}
