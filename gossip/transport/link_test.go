package transport

import (
	"context"
	"net"
	"syscall"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

func TestProbeIdentifiesFault(t *testing.T) {
	a, b := startPair(t)
	b.Listener("p")
	for _, protocol := range []string{"p", "not served yet"} {
		if got := a.Probe(t.Context(), b.Addr().String(), protocol, await.Limit); got != (Link{}) {
			t.Errorf("protocol %q: got %+v, want a working link", protocol, got)
		}
	}
	if got := a.Probe(t.Context(), porttest.Reserve(t), "p", await.Limit); got != (Link{Broken: true}) {
		t.Errorf("closed port: got %+v, want a broken link", got)
	}

	// The kernel accepts connections, but nothing responds to the handshake.
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	addr := silent.Addr().String()
	await.True(t, func() bool {
		return a.Probe(t.Context(), addr, "p", 50*time.Millisecond) == Link{Broken: true, DropsLargePackets: true}
	}, "a broken link that loses large packets")
	if got := a.links.recordDial(addr); got != SmallSegmentBytes || !a.NeedsProbe(addr) {
		t.Errorf("dials use segments of %d bytes, NeedsProbe is %v; want %d, true", got, a.NeedsProbe(addr), SmallSegmentBytes)
	}
}

func TestLimitSegments(t *testing.T) {
	got := 0
	listen := net.ListenConfig{Control: func(network, _ string, c syscall.RawConn) error {
		if err := LimitSegments(network, "192.0.2.1:7611", c); err != nil {
			return err
		}
		return c.Control(func(fd uintptr) { got, _ = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG) })
	}}
	l, err := listen.Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	if got != segmentBytes {
		t.Errorf("got segments of %d bytes, want %d", got, segmentBytes)
	}
}
