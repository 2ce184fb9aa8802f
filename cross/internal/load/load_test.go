package load

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

// broker returns a dial function for a broker that acknowledges QoS 1 messages after delay. If wrong is true,
// its PUBACKs carry the wrong packet ID.
func broker(delay time.Duration, wrong bool) (dial func(string) (net.Conn, error)) {
	return func(string) (net.Conn, error) {
		near, far := net.Pipe()
		go serveBroker(far, delay, wrong)
		return near, nil
	}
}

// serveBroker acknowledges the messages on one connection.
func serveBroker(c net.Conn, delay time.Duration, wrong bool) {
	defer c.Close()
	in := bufio.NewReader(c)
	for {
		kind, err := in.ReadByte()
		if err != nil {
			return
		}
		length, shift := 0, 0
		for more := true; more; shift += 7 {
			b, _ := in.ReadByte()
			length |= int(b&0x7f) << shift
			more = b&0x80 != 0
		}
		body := make([]byte, length)
		if _, err := io.ReadFull(in, body); err != nil {
			return
		}
		response := []byte{connackPacket, 2, 0, 0}
		if kind == publishQoS1 {
			time.Sleep(delay)
			topic := int(body[0])<<8 | int(body[1])
			response = []byte{pubackPacket, 2, body[2+topic], body[3+topic]}
			if wrong {
				response[3]++
			}
		}
		if _, err := c.Write(response); err != nil {
			return
		}
	}
}

func TestLatencyIsTimeUntilPuback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay, window, clients = 2 * time.Millisecond, 200 * time.Millisecond, 2
		calls := 0
		r, err := Run(t.Context(), Load{
			Addresses: []string{"a"}, dial: broker(delay, false), Clients: clients, InFlight: 1, Size: 256,
			Warmup: 20 * time.Millisecond, Duration: window,
			AtStartAndEnd: func() { calls++ },
		})
		if err != nil {
			t.Fatal(err)
		}
		got := map[string]any{
			"messages":    r.Messages,
			"per second":  r.PerSecond(),
			"min latency": r.Percentile(0),
			"max latency": r.Percentile(100),
		}
		want := map[string]any{
			"messages":    int64(clients * window / delay),
			"per second":  float64(1000),
			"min latency": delay,
			"max latency": delay,
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("result (-want +got):\n%s", diff)
		}
		if calls != 2 {
			t.Errorf("AtStartAndEnd was called %d times, want 2", calls)
		}
	})
}

func TestRateLimitsMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, err := Run(t.Context(), Load{Addresses: []string{"a"}, dial: broker(0, false), Clients: 4, InFlight: 1, Size: 256, Rate: 100, Duration: 300 * time.Millisecond})
		if err != nil {
			t.Fatal(err)
		}
		if r.Messages != 120 {
			t.Errorf("4 clients with 100 messages/s: got %d messages in 0.3 s, want 120", r.Messages)
		}
	})
}

// A server that can't keep up must not be credited with the requested rate.
func TestRateCountsOnlyAckedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, err := Run(t.Context(), Load{Addresses: []string{"a"}, dial: broker(100*time.Millisecond, false),
			Clients: 1, InFlight: 1, Size: 256, Rate: 100, Warmup: time.Second, Duration: time.Second})
		if err != nil || r.PerSecond() != 10 {
			t.Errorf("got %.0f messages/s, %v; want 10", r.PerSecond(), err)
		}
	})
}

func TestSustainedRatioComparesLastSixthWithFirst(t *testing.T) {
	from := time.Now()
	client := tally{from: from, until: from.Add(time.Minute)}
	for _, second := range []time.Duration{-1, 0, 1, 2, 9, 10, 30, 49, 59, 60} {
		client.add(from.Add(second*time.Second), time.Millisecond)
	}
	if r := sum([]tally{client, client}, time.Minute); r.SustainedRatio() != 0.25 || r.Messages != 16 {
		t.Errorf("got %.2f and %d messages, want 0.25 and 16", r.SustainedRatio(), r.Messages)
	}
}

func TestSingleClientUsesAllServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		delays := map[string]time.Duration{"leader": time.Millisecond, "follower": 3 * time.Millisecond}
		r, err := Run(t.Context(), Load{
			Addresses: []string{"leader", "follower"}, Clients: 1, InFlight: 1, Size: 256, Warmup: time.Second, Duration: time.Second,
			dial: func(address string) (net.Conn, error) { return broker(delays[address], false)(address) },
		})
		if err != nil || r.PerSecond() != 500 {
			t.Errorf("got %.0f messages/s, %v; want 500", r.PerSecond(), err)
		}
	})
}

func TestWrongPubackIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := Run(t.Context(), Load{Addresses: []string{"a"}, dial: broker(0, true), Clients: 1, InFlight: 1, Size: 128, Duration: time.Second})
		if err == nil {
			t.Error("got no error for a PUBACK with an unknown packet ID")
		}
	})
}

func TestAwaitAckReturnsOnPubackOrCancel(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go serveBroker(c, 0, false)
		}
	}()
	if err := AwaitAck(await.Context(t), l.Addr().String()); err != nil {
		t.Error(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := AwaitAck(ctx, "127.0.0.1:1"); !errors.Is(err, context.Canceled) {
		t.Errorf("without a server: got %v, want %v", err, context.Canceled)
	}
}

func TestClientsUseAddressesRoundRobin(t *testing.T) {
	l := Load{Addresses: []string{"a", "b"}}
	for i, want := range []string{"a", "b", "a"} {
		if got := l.address(i); got != want {
			t.Errorf("client %d: got address %s, want %s", i, got, want)
		}
	}
}
