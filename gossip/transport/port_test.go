package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/transport/sitekey"
)

// TestMain checks that the tests leak no goroutines.

func newKey(t testing.TB) sitekey.Key {
	t.Helper()
	k, err := sitekey.Generate()
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// start returns a running port. stop shuts it down and waits for its goroutines.
func start(t testing.TB, k sitekey.Key, name string, older ...sitekey.Key) (p *Port, stop func()) {
	t.Helper()
	p, err := Listen("127.0.0.1:0", k, name, older...)
	if err != nil {
		t.Fatal(err)
	}
	p.Logger, p.dialer.timeout = slog.New(slog.DiscardHandler), await.Limit
	return p, run(t, p)
}

// run runs a port until the test ends or stop is called.
func run(t testing.TB, p *Port) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	t.Cleanup(stop)
	return stop
}

// serveName sends each peer the peer's name and waits for it to close the connection.
func serveName(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			io.WriteString(c, l.Addr().Network()+" "+PeerName(c))
			c.(*tls.Conn).CloseWrite()
			io.Copy(io.Discard, c)
		}()
	}
}

func dial(t testing.TB, p *Port, to net.Addr, protocol string) (net.Conn, error) {
	t.Helper()
	c, err := p.Dial(await.Context(t), to.String(), protocol)
	if err == nil {
		t.Cleanup(func() { c.Close() })
		c.SetDeadline(time.Now().Add(await.Limit))
	}
	return c, err
}

// startPair returns two running ports of one site.
func startPair(t testing.TB) (a, b *Port) {
	k := newKey(t)
	a, _ = start(t, k, "a")
	b, _ = start(t, k, "b")
	return a, b
}

func mustDial(t testing.TB, from, to *Port, protocol string) net.Conn {
	t.Helper()
	c, err := dial(t, from, to.Addr(), protocol)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// dialTCP connects without a handshake.
func dialTCP(t testing.TB, to *Port) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", to.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(await.Limit))
	return c
}

func TestListenersByProtocol(t *testing.T) {
	a, b := startPair(t)
	for _, protocol := range []string{"one", "two"} {
		l := b.Listener(protocol)
		if b.Listener(protocol) != l {
			t.Error("got a second listener for the same protocol")
		}
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go func() {
					defer c.Close()
					io.WriteString(c, protocol+" from "+PeerName(c))
				}()
			}
		}()
	}
	for _, protocol := range []string{"one", "two", "one"} {
		c := mustDial(t, a, b, protocol)
		if got, err := io.ReadAll(c); string(got) != protocol+" from a" {
			t.Errorf("got %q, %v, want \"%s from a\"", got, err, protocol)
		}
		if got := PeerName(c); got != "b" {
			t.Errorf("the peer's name is %q, want b", got)
		}
	}
}

func TestUnknownProtocol(t *testing.T) {
	k := newKey(t)
	a, _ := start(t, k, "a")
	b, _ := start(t, k, "b")
	if _, err := dial(t, a, b.Addr(), "one"); !errors.Is(err, ErrUnknownProtocol) {
		t.Errorf("no listener at all: got %v, want %v", err, ErrUnknownProtocol)
	}
	l := b.Listener("one")
	if _, err := dial(t, a, b.Addr(), "two"); !errors.Is(err, ErrUnknownProtocol) {
		t.Errorf("another listener: got %v, want %v", err, ErrUnknownProtocol)
	}
	// A client that has the site key but does not use ALPN.
	config, err := k.TLS("c")
	if err != nil {
		t.Fatal(err)
	}
	c, err := tls.Dial("tcp", b.Addr().String(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(await.Limit))
	if n, err := c.Read(make([]byte, 1)); err == nil {
		t.Errorf("read %d bytes, want an error", n)
	}
	l.Close()
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept after Close: got %v, want %v", err, net.ErrClosed)
	}
	if _, err := dial(t, a, b.Addr(), "one"); !errors.Is(err, ErrUnknownProtocol) {
		t.Errorf("closed listener: got %v, want %v", err, ErrUnknownProtocol)
	}
	await.True(t, func() bool { return b.Stats().Invalid >= 4 && b.Stats().Connections == 0 }, "all rejections to be counted")
}

func TestOtherSiteKey(t *testing.T) {
	a, _ := start(t, newKey(t), "a")
	b, _ := start(t, newKey(t), "b")
	b.Listener("one")
	_, err := dial(t, a, b.Addr(), "one")
	if !errors.Is(err, sitekey.ErrKeyMismatch) || !strings.Contains(err.Error(), "the site keys differ") {
		t.Errorf("Dial: %v, want ErrKeysDiffer", err)
	}
	await.True(t, func() bool { return b.Stats().KeyMismatch == 1 }, "the listening side to count it")
}

// Gateways can connect if they have a key in common.
func TestSeveralKeys(t *testing.T) {
	old, new := newKey(t), newKey(t)
	sets := [][]sitekey.Key{{old}, {new, old}, {old, new}, {new}}
	var ports []*Port
	for i, keys := range sets {
		p, _ := start(t, keys[0], fmt.Sprint("gateway-", i), keys[1:]...)
		go serveName(p.Listener("one"))
		ports = append(ports, p)
	}
	for i, a := range ports {
		for k, b := range ports {
			common := slices.ContainsFunc(sets[i], func(key sitekey.Key) bool { return slices.Contains(sets[k], key) })
			c, err := dial(t, a, b.Addr(), "one")
			if common != (err == nil) || (!common && !errors.Is(err, sitekey.ErrKeyMismatch)) {
				t.Errorf("gateway %d dials %d: got %v, want a connection: %v", i, k, err, common)
				continue
			}
			if !common {
				continue
			}
			response, err := io.ReadAll(c)
			if err != nil || !strings.HasSuffix(string(response), fmt.Sprint(" gateway-", i)) || PeerName(c) != fmt.Sprint("gateway-", k) {
				t.Errorf("gateway %d dials %d: got response %q, %v, from %q", i, k, response, err, PeerName(c))
			}
		}
	}
}

func TestConnectionRefused(t *testing.T) {
	k := newKey(t)
	a, _ := start(t, k, "a")
	unused := net.TCPAddrFromAddrPort(netip.MustParseAddrPort(porttest.Reserve(t)))
	if _, err := dial(t, a, unused, "one"); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("%v, want connection refused", err)
	}
	b, stop := start(t, k, "b")
	stop()
	if _, err := dial(t, b, a.Addr(), "one"); !errors.Is(err, net.ErrClosed) {
		t.Errorf("dialing from a closed port: got %v, want %v", err, net.ErrClosed)
	}
}

func TestConcurrentConnections(t *testing.T) {
	k := newKey(t)
	b, stop := start(t, k, "b")
	go serveName(b.Listener("one"))
	var wg sync.WaitGroup
	for i := range 4 {
		a, _ := start(t, k, fmt.Sprintf("a%d", i))
		for range 6 {
			wg.Go(func() {
				c, err := dial(t, a, b.Addr(), "one")
				if err != nil {
					t.Error(err)
					return
				}
				if got, err := io.ReadAll(c); string(got) != fmt.Sprintf("tcp a%d", i) {
					t.Errorf("a%d got %q, %v, want \"tcp a%d\"", i, got, err, i)
				}
				c.Close()
			})
		}
	}
	wg.Wait()
	await.True(t, func() bool { return b.Stats().Connections == 0 }, "all connections to close")
	stop()
}

// When Run stops, it closes idle, accepted and unauthenticated connections.
func TestRunClosesConnections(t *testing.T) {
	k := newKey(t)
	a, _ := start(t, k, "a")
	b, stop := start(t, k, "b")
	l := b.Listener("one")
	accepted := make(chan net.Conn, 1)
	go func() {
		c, err := l.Accept()
		if err == nil {
			accepted <- c
		}
	}()
	c := mustDial(t, a, b, "one")
	<-accepted
	silent := dialTCP(t, b)
	await.True(t, func() bool { return b.Stats().Handshakes == 1 }, "the handshake to start")

	waiting := make(chan error, 1)
	go func() { _, err := l.Accept(); waiting <- err }()
	stop()
	if err := <-waiting; !errors.Is(err, net.ErrClosed) {
		t.Errorf("Accept: got %v, want %v", err, net.ErrClosed)
	}
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Error("the open connection is still open")
	}
	if s := b.Stats(); s.Connections != 0 || s.Handshakes != 0 {
		t.Errorf("after Run returned: got %+v, want no connections and no handshakes", s)
	}
	if _, err := b.Listener("two").Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a listener of a closed port: got %v, want %v", err, net.ErrClosed)
	}
	if n, err := io.Copy(io.Discard, silent); n != 0 {
		t.Errorf("the unauthenticated connection got %d bytes (%v), want none", n, err)
	}
}

func TestPeerNameWithoutTLS(t *testing.T) {
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	if got := PeerName(a); got != "" {
		t.Errorf("name of a pipe: got %q, want none", got)
	}
}

// The address is free once Run has returned, even though two goroutines close the port.
func TestRunFreesTheAddress(t *testing.T) {
	address := porttest.Reserve(t)
	key, err := sitekey.Generate()
	await.NoError(t, err)
	for range 200 {
		p, err := Listen(address, key, "gateway-1")
		await.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		go cancel()
		await.NoError(t, p.Run(ctx))
	}
}
