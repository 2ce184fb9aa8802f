package mqtt

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	"cistern/bridge/mqtt/packet"
)

func overWebSocket(c *setup) { c.Listeners[0].WebSocket = true }

// clientFrame returns a masked frame, as a client would send it.
func clientFrame(head byte, payload []byte) []byte {
	b := []byte{head, 0x80 | byte(min(len(payload), 126))}
	if len(payload) >= 126 {
		b = binary.BigEndian.AppendUint16(b, uint16(len(payload)))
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
