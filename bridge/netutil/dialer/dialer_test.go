package dialer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/netutil/progress"
	"cistern/gossip/base/porttest"
)

func TestSmallPacketsAfterTwoStalls(t *testing.T) {
	stalled := progress.State{Retransmits: 5, Pending: 5000, Acked: 300}
	for name, tt := range map[string]struct {
		second    progress.State
		pause     time.Duration // between the connections; negative if both were open at the same time
		wantSmall bool
	}{
		"large packets are dropped":  {stalled, time.Second, true},
		"one outage":                 {stalled, -1, false},
		"two outages":                {stalled, time.Hour, false},
		"large packets got through":  {progress.State{Retransmits: 5, Pending: 5000, Acked: 1 << 20}, time.Second, false},
		"a small packet is dropped":  {progress.State{Retransmits: 5, Pending: 100}, time.Second, false},
		"the upstream does not read": {progress.State{Pending: 5000}, time.Second, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var d Dialer
			opened := time.Now()
			time.Sleep(30 * time.Second)
			d.recordClose(opened, stalled)
			if tt.pause > 0 {
				time.Sleep(tt.pause)
				opened = time.Now()
			}
			d.recordClose(opened, tt.second)
			if got := d.DropsLargePackets(); got != tt.wantSmall {
				t.Errorf("%s: got small packets %t, want %t", name, got, tt.wantSmall)
			}
			time.Sleep(smallPacketPeriod)
			if d.DropsLargePackets() {
				t.Errorf("%s: packets are still small after %s", name, smallPacketPeriod)
			}
		})
	}
}

// The test proxies connect user "u" with password "right" to target. The upstream speaks first.
const target, greeting = "upstream.invalid:9092", "INFO"

func serveHTTP(c net.Conn) {
	r, err := http.ReadRequest(bufio.NewReader(c))
	if err != nil || r.Method != http.MethodConnect || r.Host != target || r.Header.Get("Proxy-Authorization") != "Basic dTpyaWdodA==" {
		io.WriteString(c, "HTTP/1.0 407 Proxy Authentication Required\r\n\r\n")
		return
	}
	io.WriteString(c, "HTTP/1.0 200 Connection established\r\nVia: test\r\n\r\n"+greeting)
}

func serveSOCKS(c net.Conn) {
	for _, step := range [][2]string{
		{"\x05\x02\x00\x02", "\x05\x02"},
		{"\x01\x01u\x05right", "\x01\x00"},
		{"\x05\x01\x00\x03\x10upstream.invalid\x23\x84", "\x05\x00\x00\x01\x00\x00\x00\x00\x00\x00" + greeting},
	} {
		got := make([]byte, len(step[0]))
		if io.ReadFull(c, got); string(got) != step[0] {
			return
		}
		io.WriteString(c, step[1])
	}
}

// listen returns the address of a server that calls serve for one connection at a time.
func listen(t *testing.T, serve func(net.Conn)) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			serve(c)
			c.Close()
		}
	}()
	return l.Addr().String()
}

func through(t *testing.T, scheme, address string, password *string) *Dialer {
	p, err := NewProxy(fmt.Sprintf("%s://%s", scheme, address), "u", func() string { return *password })
	if err != nil {
		t.Fatal(err)
	}
	return &Dialer{Proxy: p}
}

func TestProxy(t *testing.T) {
	for scheme, serve := range map[string]func(net.Conn){"http": serveHTTP, "socks5": serveSOCKS} {
		t.Run(scheme, func(t *testing.T) {
			password := "wrong"
			check := func(ctx context.Context, d *Dialer, want string) {
				t.Helper()
				_, err := d.Dial(ctx, "tcp", target)
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Fatalf("got %v, want %q", err, want)
				}
				if strings.Contains(err.Error(), password) {
					t.Errorf("the error %q reveals the password", err)
				}
				if wrapped := errors.Unwrap(err); wrapped != nil {
					t.Errorf("the error %q wraps %v, want nothing", err, wrapped)
				}
			}
			check(t.Context(), through(t, scheme, porttest.Reserve(t), &password), "can't be reached")
			ctx, cancel := context.WithCancel(t.Context())
			silent := listen(t, func(c net.Conn) { c.Read(make([]byte, 1)); cancel(); io.Copy(io.Discard, c) })
			check(ctx, through(t, scheme, silent, &password), "no response")
			d := through(t, scheme, listen(t, serve), &password)
			check(t.Context(), d, "password_file")

			password = "right"
			c, err := d.Dial(t.Context(), "tcp", target)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if socket, _ := progress.Socket(c); socket == nil {
				t.Error("the connection hides its socket")
			}
			if got, err := io.ReadAll(c); string(got) != greeting {
				t.Errorf("got %q, %v; want %q", got, err, greeting)
			}
		})
	}
}

// Stalls on connections that overlap in time don't mask each other.
func TestStallsOfTwoConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d Dialer
		stalled, begun := progress.State{Retransmits: 5, Pending: 5000}, time.Now()
		for _, opened := range []time.Duration{0, 10 * time.Second, 31 * time.Second} {
			time.Sleep(30 * time.Second)
			d.recordClose(begun.Add(opened), stalled)
		}
		if !d.DropsLargePackets() {
			t.Error("packets are still large")
		}
	})
}
