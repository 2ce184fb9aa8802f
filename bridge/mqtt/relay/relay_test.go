package relay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// gateway is a Relay listening on a site port.
type gateway struct {
	*Relay
	got  chan record.Unstored
	stop func()
}

func startGateway(t *testing.T, key sitekey.Key, self metadata.Member, peers ...metadata.Member) *gateway {
	p, err := transport.Listen(self.Address, key, self.Name)
	await.NoError(t, err)
	g := &gateway{got: make(chan record.Unstored, 1000)}
	dial := func(ctx context.Context, addr, protocol string) (net.Conn, error) {
		if addr == "silent" {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return p.Dial(ctx, addr, protocol)
	}
	g.Relay = New(Config{Peers: func() []metadata.Member { return peers }, Dial: dial, Deliver: func(u record.Unstored) { g.got <- u },
		Dropped: new(metrics.Counter), Logger: slog.New(slog.DiscardHandler)})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	ln := p.Listener(Protocol)
	running.Go(func() { _ = p.Run(ctx) })
	running.Go(func() { _ = g.Run(ctx, ln) })
	g.stop = sync.OnceFunc(func() { cancel(); running.Wait() })
	t.Cleanup(g.stop)
	await.True(t, func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return g.ctx != nil
	}, "the relay to run")
	return g
}

func numbered(n int, size int) []record.Unstored {
	return []record.Unstored{{Message: &record.Message{Topic: fmt.Sprint(n), Payload: make([]byte, size)}}}
}

// Messages arrive in order even though another gateway is unresponsive, and that gateway's queue is bounded.
func TestUnresponsiveGatewayDoesNotDelayOthers(t *testing.T) {
	key, err := sitekey.Generate()
	await.NoError(t, err)
	a, b := metadata.Member{ID: 1, Name: "a", Address: porttest.Reserve(t)}, metadata.Member{ID: 2, Name: "b", Address: porttest.Reserve(t)}
	receiver := startGateway(t, key, b)
	sender := startGateway(t, key, a, metadata.Member{ID: 3, Name: "c", Address: "silent"}, b)
	for n := range 100 {
		sender.Send(numbered(n, 100<<10))
		select {
		case u := <-receiver.got:
			if u.Message.Topic != fmt.Sprint(n) {
				t.Fatalf("got message %s, want %d", u.Message.Topic, n)
			}
		case <-time.After(await.Limit):
			t.Fatalf("message %d did not arrive", n)
		}
	}
	if got := sender.cfg.Dropped.Get(); got < 10 {
		t.Errorf("%d messages dropped for the unresponsive gateway, want all beyond twice its queue size", got)
	}
}

func TestFrame(t *testing.T) {
	m := &record.Message{Topic: "a/b", Client: "c", Payload: []byte("x"), Retain: true, Time: time.UnixMilli(1798459200123), ClockUnset: true}
	m.Properties.AddUserProperty("unit", "bar")
	m.Properties.SetField(packet.ContentType, []byte("text/plain"))
	want := record.Unstored{Message: m, Partition: metadata.PartitionID{Stream: "s", Partition: 3}, Before: 1 << 40, MayBeStored: true}
	frame := encodeFrame(want)
	got, err := readFrame(bytes.NewReader(frame))
	await.NoError(t, err)
	if again := encodeFrame(got); !bytes.Equal(again, frame) || got.Message.Topic != m.Topic {
		t.Errorf("got %+v with %+v, want %+v with %+v", got, got.Message, want, m)
	}
	for name, bad := range map[string][]byte{"too long": {0xff, 0xff, 0xff, 0xff}, "not msgpack": {0, 0, 0, 1, 0xc1}, "no PUBLISH": {0, 0, 0, 1, 0x80}} {
		if _, err := readFrame(bytes.NewReader(bad)); !errors.Is(err, errMalformed) {
			t.Errorf("%s: got %v, want errMalformed", name, err)
		}
	}
}
