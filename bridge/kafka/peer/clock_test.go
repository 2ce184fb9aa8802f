package peer

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// While a gateway refuses connections, the backoff between dials grows to maxDialBackoff, and every batch fails.
func TestDialBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials []time.Time
		resets := 0
		p := startPeers(t, Config{
			Dial: func(context.Context, string, string) (net.Conn, error) {
				dials = append(dials, time.Now())
				return nil, syscall.ECONNREFUSED
			},
			OnReset: func(metadata.Member, error) { resets++ },
		})
		for start := time.Now(); time.Since(start) < time.Minute; {
			if a := produceOne(t, p, metadata.Member{ID: 1}, 1); !errors.Is(a.Err, syscall.ECONNREFUSED) {
				t.Fatalf("got error %v, want ECONNREFUSED", a.Err)
			}
		}
		// Each backoff is a random 50 to 100 % of its limit, so there are one or two dials a second, and more at first.
		if n := len(dials); n < 60 || n > 127 || resets != n {
			t.Errorf("got %d dials in a minute and %d calls of OnReset, want the same number, 60 to 127", n, resets)
		}
		if d := dials[1].Sub(dials[0]); d < minDialBackoff/2 || d > minDialBackoff {
			t.Errorf("backoff before the second dial: got %v, want %v to %v", d, minDialBackoff/2, minDialBackoff)
		}
	})
}

// A batch that had to wait a long time for a connection is rejected. The next batch uses that connection.
func TestSlowDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to, _ := start(t, &Server{Service: &service{produce: ackAll}, Logger: quiet}, 1)
		p := startPeers(t, Config{Dial: func(ctx context.Context, addr, protocol string) (net.Conn, error) {
			time.Sleep(slowDial + time.Second)
			return dialPlain(ctx, addr, protocol)
		}})
		for n, want := range []error{errSlowDial, nil} {
			if a := produceOne(t, p, to, n); !errors.Is(a.Err, want) {
				t.Errorf("batch %d: got %v, want %v", n, a.Err, want)
			}
		}
	})
}

// The Produce connection is closed after idleTimeout without a batch, and OnReset is not called. The next batch
// opens a new connection.
func TestIdleConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to, _ := start(t, &Server{Service: &service{produce: ackAll}}, 1)
		var conns []net.Conn
		p := startPeers(t, Config{
			Dial: func(ctx context.Context, addr, protocol string) (net.Conn, error) {
				nc, err := dialPlain(ctx, addr, protocol)
				conns = append(conns, nc)
				return nc, err
			},
			OnReset: func(_ metadata.Member, err error) { t.Errorf("OnReset was called: %v", err) },
		})
		for i := range 3 {
			if a := produceOne(t, p, to, i); a.Err != nil {
				t.Fatal(a.Err)
			}
			time.Sleep([]time.Duration{idleTimeout / 2, 2 * idleTimeout, 0}[i])
		}
		if len(conns) != 2 {
			t.Errorf("got %d connections, want one for the first two batches and one for the third", len(conns))
		}
	})
}

// If the leader does not respond, Fetch and Produce time out without calling OnReset.
func TestResponseTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to, _ := start(t, &Server{produceWait: time.Hour, Service: &service{
			produce: func([]*replica.Append) {},
			fetch:   func(ctx context.Context, _ *replica.FetchRequest) *replica.FetchResponse { <-ctx.Done(); return nil },
		}}, 1)
		p := startPeers(t, Config{OnReset: func(_ metadata.Member, err error) { t.Errorf("OnReset was called: %v", err) }})
		start := time.Now()
		_, err := p.Fetch(context.Background(), to, &replica.FetchRequest{MaxWait: time.Second})
		if !errors.Is(err, kafka.ErrTimeout) || !errors.Is(err, replica.ErrUnreachable) {
			t.Errorf("fetch: got %v, want a timeout", err)
		}
		if a := produceOne(t, p, to, 1); !errors.Is(a.Err, kafka.ErrTimeout) || !errors.Is(a.Err, replica.ErrUnreachable) {
			t.Errorf("produce: got %v, want a timeout", a.Err)
		}
		if d := time.Since(start); d < ProduceWait || d > 2*time.Minute {
			t.Errorf("both requests took %v, want %v to 2 min", d, ProduceWait)
		}
	})
}
