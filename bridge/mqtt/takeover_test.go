package mqtt

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func TestTakeOver(t *testing.T) {
	forVersions(t, func(t *testing.T, v packet.Version) {
		g := start(t)
		old := g.connect(v, "dev")
		old.publish("a", 1, 1)
		g.store.await(1)
		next := g.connect(v, "dev")
		old.expectEnd(packet.SessionTakenOver)
		g.store.commit(-1)
		next.ping() // the ack for the old connection is not sent to this one
	})
}

// A client reconnects while its old connection is sending faster than the server can read. The old connection
// must be closed.
func TestTakeOverFromFloodingClient(t *testing.T) {
	g := start(t, func(c *setup) { c.Limits.LingerTimeout = 1 })
	old := g.connect(packet.V311, "dev")
	flood := slices.Repeat(packet.AppendAck(nil, packet.V311, packet.TypePuback, 1, packet.Success), 1<<14)
	const maxBytes = 64 << 20 // more than maxUnreadBytes and the buffers of both sockets
	hasEnded := make(chan bool, 1)
	go func() {
		for sent := 0; sent < maxBytes; {
			if _, err := old.nc.Write(flood); err != nil {
				hasEnded <- true
				return
			}
			if g.count.takeovers.Get() > 0 {
				sent += len(flood)
			}
		}
		hasEnded <- false
	}()
	g.connect(packet.V311, "dev")
	if !await.Value(t, hasEnded, "the old connection to close") {
		t.Errorf("the old connection is open after %d MiB", maxBytes>>20)
	}
}

// While a partition is unreadable, a SUBSCRIBE with many filters takes minutes. The client can reconnect
// during that time.
func TestTakeOverDuringSubscribe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, withRetained)
		log := g.store.log(metadata.PartitionID{Stream: "mqtt"})
		log.append(batch.Record{Key: []byte("a")})
		log.setReadError(errors.New("its gateway is unreachable"))
		old := g.connect(packet.V311, "dev")
		p := packet.Subscribe{PacketID: 1}
		for i := range 100 {
			p.Add(fmt.Sprint(i, "/#"), 1)
		}
		old.write(p.AppendTo(nil, packet.V311))
		synctest.Wait()
		g.connect(packet.V311, "dev")
	})
}

// A client gets no CONNACK and reconnects many times. Only the last connection is accepted, because an
// earlier one with a clean session would end the session.
func TestLastOfManyConnectionsWins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory)
		g.connect(packet.V311, "dev").publish("a", 2, 1) // the next connection waits for its commit
		var last *client
		for range 20 {
			synctest.Wait()
			last = g.dial(packet.V311)
			last.write((&packet.Connect{Version: packet.V311, CleanStart: true, ClientID: []byte("dev")}).AppendTo(nil))
		}
		synctest.Wait()
		g.store.auto.Store(true)
		g.store.commit(-1)
		last.expect(packet.TypeConnack)
		synctest.Wait()
		last.ping()
	})
}

// Two devices with the same client ID reconnect as soon as they are disconnected. Each keeps the ID for a
// second.
func TestSharedClientIDIsThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, inMemory, func(c *setup) { c.Limits.TakeoverDelay = 0 })
		began := time.Now()
		connect := func(want time.Duration) *client {
			t.Helper()
			c := g.connect(packet.V311, "dev")
			if got := time.Since(began); got != want {
				t.Errorf("connected after %s, want %s", got, want)
			}
			return c
		}
		connect(0)
		connect(0) // a device whose old connection is still open
		connect(time.Second)
		connect(2 * time.Second).nc.Close()
		connect(2 * time.Second)
		g.connect(packet.V311, "other").ping()
	})
}

func TestSharedClientIDAtAnotherGatewayIsReported(t *testing.T) {
	store := &lastClientSessions{Store: &session.Memory{}}
	g := start(t, func(c *setup) { c.Sessions = store })
	for range minOccurrences {
		c := g.connect(packet.V311, "dev")
		store.mu.Lock()
		store.last.TakenOver(true)
		store.mu.Unlock()
		c.expectClosed()
		c.nc.Close()
	}
	g.expectProblem(problem.Problem{Kind: problem.ClientIDShared, Client: "dev"})
}

// heldSessions reports whether each client has given up, once the test lets its Open go on.
type heldSessions struct {
	session.Store
	proceed    chan struct{}
	hasGivenUp chan bool
}

func (s *heldSessions) Open(ctx context.Context, c *session.Client) (*session.State, error) {
	for range s.proceed {
		s.hasGivenUp <- c.HasGivenUp()
	}
	return s.Store.Open(ctx, c)
}

// A client that closes its connection has given up only if it has sent nothing but its CONNECT. Asking disturbs no client.
func TestClientGivesUpConnecting(t *testing.T) {
	for _, hasPublished := range []bool{false, true} {
		store := &heldSessions{Store: &session.Memory{}, proceed: make(chan struct{}), hasGivenUp: make(chan bool)}
		hasGivenUp := func() bool {
			store.proceed <- struct{}{}
			return <-store.hasGivenUp
		}
		g := start(t, func(c *setup) {
			c.Sessions = store
			c.Site = fakeSite{wasDisconnected: true}
		})
		c := g.dial(packet.V311)
		c.write((&packet.Connect{Version: packet.V311, CleanStart: true, ClientID: []byte("dev")}).AppendTo(nil))
		if hasGivenUp() {
			t.Error("a client that waits for its CONNACK has given up")
		}
		if hasPublished {
			c.publish("dev/state", 0, 0)
		}
		c.check(c.nc.(*net.TCPConn).CloseWrite())
		if !hasPublished {
			await.True(t, hasGivenUp, "the closed connection to be noticed")
		} else if hasGivenUp() {
			t.Error("a client has given up, although its message is waiting")
		}
		close(store.proceed)
		if hasPublished {
			g.store.await(1)
			g.store.commit(-1)
			g.expectRecords(1)
		}
	}
}
