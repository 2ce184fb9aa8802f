package mqtt

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

func overWebSocket(c *setup) { c.Listeners[0].WebSocket = true }

// clientFrame returns a masked frame, as a client would send it.
func clientFrame(head byte, payload []byte) []byte {
	var b []byte
	switch n := len(payload); {
	case n < 126:
		b = []byte{head, 0x80 | byte(n)}
	case n <= 0xffff:
		b = binary.BigEndian.AppendUint16([]byte{head, 0x80 | 126}, uint16(n))
	default:
		b = binary.BigEndian.AppendUint64([]byte{head, 0x80 | 127}, uint64(n))
	}
	key := [4]byte{1, 2, 3, 4}
	b = append(b, key[:]...)
	for i, c := range payload {
		b = append(b, c^key[i%4])
	}
	return b
}

// Frames are decoded correctly no matter how many bytes each read returns.
func TestWebSocketFrames(t *testing.T) {
	long := bytes.Repeat([]byte("x"), 300)
	good := bytes.Join([][]byte{clientFrame(0x82, []byte("one")), clientFrame(0x02, []byte("tw")), clientFrame(0x89, []byte("ping")), clientFrame(0x80, []byte("o")), clientFrame(0x82, nil),
		clientFrame(0x8a, nil), clientFrame(0x82, long)}, nil)
	for name, tc := range map[string]struct {
		sent, want, response string
		err                  string
	}{
		"good":                               {string(good), "onetwo" + string(long), "\x8a\x04ping", ""},
		"close":                              {string(clientFrame(0x82, []byte("a"))) + string(clientFrame(0x88, []byte("\x03\xe8bye"))), "a", "\x88\x02\x03\xe8", "EOF"},
		"text":                               {string(clientFrame(0x81, []byte("a"))), "", "", "not binary"},
		"no mask":                            {"\x82\x01a", "", "", "without a mask"},
		"reserved":                           {string(clientFrame(0xc2, []byte("a"))), "", "", "reserved"},
		"large ping":                         {string(clientFrame(0x89, long)), "", "", "control frame"},
		"fragmented ping":                    {string(clientFrame(0x09, nil)), "", "", "control frame"},
		"unknown":                            {string(clientFrame(0x83, nil)), "", "", "not binary"},
		"continuation without a first frame": {string(clientFrame(0x80, nil)), "", "", "wrong order"},
		"two first frames":                   {string(clientFrame(0x02, nil)) + string(clientFrame(0x82, nil)), "", "", "wrong order"},
		"2^63 bytes":                         {"\x82\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x02\x03\x04", "", "", "2^63"},
	} {
		for _, step := range []int{1, 2, 7, 1000} {
			nc := &fakeConn{in: []byte(tc.sent), step: step}
			w := &webSocket{Conn: nc, ready: true}
			got, err := io.ReadAll(w)
			if errors.Is(err, errNoData) || (err == nil && tc.err == "EOF") {
				err = nil
			}
			expected := (err == nil && (tc.err == "" || tc.err == "EOF")) || (err != nil && tc.err != "" && strings.Contains(err.Error(), tc.err))
			if string(got) != tc.want || nc.out.String() != tc.response || !expected {
				t.Errorf("%s, %d bytes at a time: got %.20q, response %q, %v; want %.20q, %q, %s", name, step, got, nc.out.String(), err, tc.want, tc.response, tc.err)
			}
		}
	}
}

// fragmentedPublish is a PUBLISH in three fragments, one for each way to encode a frame's length, with a WebSocket
// ping after the first.
type fragmentedPublish struct {
	payload []byte
	frames  []byte
	// pauses are offsets into frames: after each byte of a frame's header (opcode, length, extended length and
	// mask), after the first bytes of its payload, before its last byte, and between frames.
	pauses []int
}

func newFragmentedPublish() fragmentedPublish {
	f := fragmentedPublish{payload: noise(1, 70_000)}
	p := packet.Publish{Topic: []byte("photo"), QoS: 1, PacketID: 1, Payload: f.payload}
	whole := p.AppendTo(nil, packet.V5)
	for _, frame := range [][]byte{clientFrame(0x02, whole[:21]), clientFrame(0x89, []byte("ping")),
		clientFrame(0x00, whole[21:300]), clientFrame(0x80, whole[300:])} {
		for i := range frame {
			if i < frameHeaderSize(frame)+3 || i == len(frame)-1 {
				f.pauses = append(f.pauses, len(f.frames)+i)
			}
		}
		f.frames = append(f.frames, frame...)
	}
	return f
}

// expectResponses expects the pong and the PUBACK.
func (fragmentedPublish) expectResponses(c *client) {
	c.t.Helper()
	const want = "\x8a\x04ping"
	got := make([]byte, len(want))
	c.nc.SetReadDeadline(time.Now().Add(await.Limit))
	if _, err := io.ReadFull(c.nc.(*webSocketClient).in, got); err != nil || string(got) != want {
		c.t.Fatalf("got %q, %v, want the pong %q", got, err, want)
	}
	c.expectAckOf(packet.TypePuback, 1)
}

// expectStored expects n intact copies of the message.
func (f fragmentedPublish) expectStored(g *gateway, n int) {
	g.t.Helper()
	for i, r := range g.expectRecords(n) {
		if !bytes.Equal(r.Value, f.payload) {
			g.t.Errorf("record %d differs from the payload that was sent", i)
		}
	}
}

// Each client pauses at a different place in its frames, until the server's read has timed out. The connection keeps
// its goroutine and reads on, as it does in the middle of an MQTT packet unless the server is crowded.
func TestWebSocketPausesOutlastReads(t *testing.T) {
	f := newFragmentedPublish()
	listeners := transports(t)
	for _, name := range []string{"ws", "wss"} {
		t.Run(name, func(t *testing.T) {
			runInBubble(t, func(g *gateway) {
				var senders sync.WaitGroup
				defer senders.Wait()
				for _, pause := range f.pauses {
					c := g.dialOver(listeners[name], 0)
					defer c.nc.Close()
					c.expectConnack(packet.Success, fmt.Sprint("camera-", pause))
					unframed := c.nc.(*webSocketClient).Conn
					senders.Go(func() { // a pipe has no buffer for the pong; if a write fails, the responses are missing
						unframed.Write(f.frames[:pause])
						time.Sleep(2 * idleAfter)
						unframed.Write(f.frames[pause:])
					})
					f.expectResponses(c)
				}
				f.expectStored(g, len(f.pauses))
			})
		})
	}
}

// heldConn keeps what is written in held instead of sending it, once held is set.
type heldConn struct {
	net.Conn
	held *bytes.Buffer
}

func (h *heldConn) Write(b []byte) (int, error) {
	if h.held != nil {
		return h.held.Write(b)
	}
	return h.Conn.Write(b)
}

// Each client pauses at a different place in its frames, until its connection has gone idle. The frame continues
// on another goroutine when the rest arrives.
func TestWebSocketPausesWhileIdle(t *testing.T) {
	t.Parallel()
	f := newFragmentedPublish()
	for name, tc := range map[string]struct{ encrypted, inRecord bool }{
		"plain":               {},
		"between TLS records": {encrypted: true},
		"in a TLS record":     {encrypted: true, inRecord: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ca := certstest.New(t, "authority")
			g := autoCommit(start(t, overWebSocket, func(c *setup) {
				if tc.encrypted {
					c.Listeners[0].CertFile, c.Listeners[0].KeyFile = ca.Issue("gateway")
				}
			}))
			g.active.Add(1 << 20) // only a crowded server lets a connection go idle in the middle of an MQTT packet

			type pausedClient struct {
				*client
				socket net.Conn
				rest   []byte
			}
			var clients []pausedClient
			for _, pause := range f.pauses {
				c := g.dial(packet.V5)
				wire := &heldConn{Conn: c.nc}
				c.nc = wire
				if tc.encrypted {
					c.secure(&tls.Config{RootCAs: ca.Pool})
				}
				unframed := c.upgrade().Conn
				c.expectConnack(packet.Success, fmt.Sprint("camera-", pause))

				wire.held = new(bytes.Buffer)
				unframed.Write(f.frames[:pause])
				cut := wire.held.Len()
				unframed.Write(f.frames[pause:])
				if tc.inRecord {
					cut += 1 + pause%10 // in the next record's header of 5 bytes, or after it
				}
				_, err := wire.Conn.Write(wire.held.Next(cut))
				c.check(err)
				clients = append(clients, pausedClient{c, wire.Conn, wire.held.Bytes()})
			}
			await.True(t, func() bool {
				conns := g.connectedClients()
				if len(conns) < len(clients) {
					t.Fatalf("%d of %d clients are still connected", len(conns), len(clients))
				}
				// In this order, since a connection is also idle before it has read anything.
				hasUnread := slices.ContainsFunc(conns, func(c *conn) bool { return c.unreadSize() > 0 })
				return !hasUnread && g.idleCount() == len(clients)
			}, "idle connections")

			for _, c := range clients {
				_, err := c.socket.Write(c.rest)
				c.check(err)
				f.expectResponses(c.client)
			}
			f.expectStored(g, len(clients))
		})
	}
}

var errNoData = errors.New("no data")

// fakeConn is a connection whose Read returns up to step bytes from in, and whose Write writes to out.
type fakeConn struct {
	net.TCPConn
	in   []byte
	step int
	out  bytes.Buffer
}

func (f *fakeConn) Read(p []byte) (int, error) {
	if len(f.in) == 0 {
		return 0, errNoData
	}
	n := copy(p, f.in[:min(f.step, len(f.in))])
	f.in = f.in[n:]
	return n, nil
}

func (f *fakeConn) Write(p []byte) (int, error) { return f.out.Write(p) }

// unwritable is a connection to a client that never reads.
type unwritable struct{ *fakeConn }

func (unwritable) Write([]byte) (int, error) { return 0, os.ErrDeadlineExceeded }

// A client sends WebSocket pings and never reads the responses. Read must return EOF rather than the timeout
// error, which would cause it to be called again.
func TestWebSocketPongTimeout(t *testing.T) {
	w := &webSocket{Conn: unwritable{&fakeConn{in: clientFrame(0x89, []byte("ping")), step: 100}}, ready: true}
	if _, err := w.Read(make([]byte, 100)); !errors.Is(err, io.EOF) {
		t.Errorf("got %v, want EOF", err)
	}
}

func TestWebSocketRequests(t *testing.T) {
	const rest = "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
	const upgrade = "GET /mqtt HTTP/1.1\r\nHost: gateway:9001\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n" + rest
	for name, tc := range map[string]struct {
		sent   string
		status int
		reason string
	}{
		"good":                     {upgrade + "Sec-WebSocket-Protocol: other, mqtt\r\n", 101, ""},
		"old subprotocol":          {upgrade + "Sec-WebSocket-Protocol: mqttv3.1\r\n", 101, ""},
		"no subprotocol":           {upgrade, 101, ""},
		"other subprotocol":        {upgrade + "Sec-WebSocket-Protocol: chat\r\n", 400, `it offers the WebSocket subprotocol "chat" instead of mqtt`},
		"origin on this host":      {strings.Replace(upgrade, "gateway", "127.0.0.1", 1) + "Origin: http://127.0.0.1:8080\r\n", 101, ""},
		"DNS rebinding":            {upgrade + "Origin: http://gateway:9001\r\n", 403, "add that to origins"},
		"allowed origin":           {upgrade + "Origin: https://panel.example\r\n", 101, ""},
		"other origin":             {upgrade + "Origin: https://evil.example\r\n", 403, `web pages from "https://evil.example" may not connect`},
		"origin without host":      {upgrade + "Origin: null\r\n", 403, "may not connect"},
		"plain HTTP":               {"GET / HTTP/1.1\r\nHost: gateway\r\n", 426, "it speaks HTTP"},
		"old version":              {strings.Replace(upgrade, "13", "8", 1), 400, "not valid for version 13"},
		"MQTT":                     {"\x10\x0d\x00\x04MQTT\x04\x02", 0, "it speaks MQTT over TCP, but this listener expects WebSocket"},
		"TLS":                      {"\x16\x03\x01\x02\x00", 0, "it speaks TLS"},
		"endless":                  {upgrade + "X: " + strings.Repeat("x", maxUpgradeBytes), 400, "its HTTP request can't be read"},
		"MQTT before the response": {upgrade + "\r\n\x82\x80", 400, "its HTTP request can't be read"},
	} {
		t.Run(name, func(t *testing.T) {
			g := start(t, overWebSocket, func(c *setup) { c.Listeners[0].Origins = []string{"https://panel.example"} })
			c := g.dial(packet.V5)
			c.write([]byte(tc.sent + "\r\n"))
			if tc.reason != "" {
				if got := g.wantProblem(); !strings.Contains(got.Reason, tc.reason) {
					t.Errorf("got %+v, want reason: ... %s", got, tc.reason)
				}
			}
			if tc.status != 0 {
				want, got := fmt.Sprintf("HTTP/1.1 %d %s\r\n", tc.status, http.StatusText(tc.status)), make([]byte, 12)
				if _, err := io.ReadFull(c.nc, got); err != nil || !strings.HasPrefix(want, string(got)) {
					t.Errorf("got %q, %v, want %q", got, err, want)
				}
			}
			c.nc.Close()
		})
	}
}

func FuzzWebSocket(f *testing.F) {
	f.Add(clientFrame(0x82, []byte("a")), 3)
	f.Fuzz(func(t *testing.T, sent []byte, step int) {
		w := &webSocket{Conn: &fakeConn{in: sent, step: max(1, step)}, ready: true}
		if got, _ := io.ReadAll(w); len(got) > len(sent) {
			t.Errorf("got %d bytes from %d", len(got), len(sent))
		}
	})
}
