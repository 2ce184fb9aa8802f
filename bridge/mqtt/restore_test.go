package mqtt

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// lastClientSessions is a Store that remembers the most recent client.
type lastClientSessions struct {
	session.Store
	mu   sync.Mutex
	last *session.Client
}

func (s *lastClientSessions) Open(ctx context.Context, c *session.Client) (*session.State, error) {
	s.mu.Lock()
	s.last = c
	s.mu.Unlock()
	return s.Store.Open(ctx, c)
}

// A session may be saved while it is being restored, or while its client is disconnecting, and must contain
// all subscriptions in both cases. Restoring can take seconds if the partitions are on other gateways.
func TestSavedSessionIsComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sessions := &lastClientSessions{Store: &session.Memory{}}
		logs, calls := newStore(), 0
		g := start(t, inMemory, func(c *setup) {
			c.Appender, c.Sessions = logs, sessions
			c.Logs = func(p metadata.PartitionID) (fanout.Log, error) {
				sessions.mu.Lock()
				defer sessions.mu.Unlock()
				if s := sessions.last.State(); s != nil && len(s.Subscriptions) == 0 && calls > 0 {
					t.Error("the session was saved without its subscription")
				}
				if sessions.last.Idle() && calls > 0 {
					t.Error("the session is idle before the subscription is restored")
				}
				calls++
				return logs.Logs(p)
			}
		})
		for range 3 {
			c := g.dial(packet.V311)
			if ack := c.sendConnect("press-7", func(p *packet.Connect) { p.CleanStart = false }); !ack.SessionPresent {
				c.subscribe("a/#", 1)
			}
			synctest.Wait()
			c.nc.Close()
			synctest.Wait()
			if s := sessions.last.State(); s != nil {
				t.Errorf("after the disconnect, State returned %+v, want nil", s)
			}
		}
		if calls != 3 {
			t.Errorf("%d calls to Logs, want 3", calls)
		}
	})
}

// partlyReadableLog is a log whose records below a given offset are unreadable while it is marked as broken.
type partlyReadableLog struct {
	fanout.Log
	below  int64
	broken *atomic.Bool
}

func (p partlyReadableLog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	if offset < p.below && p.broken.Load() {
		return buf, errors.New("its gateway can't be reached")
	}
	return p.Log.Read(offset, buf, maxSize)
}

// A SUBSCRIBE waits for retained messages that can't be read. That does not prolong the stop.
func TestStopDuringSubscribe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Bool
		g := autoCommit(start(t, inMemory, func(c *setup) {
			c.Limits.StopTimeout = time.Second
			logs := c.Logs
			c.Logs = func(p metadata.PartitionID) (fanout.Log, error) {
				log, err := logs(p)
				return partlyReadableLog{log, 1, &broken}, err
			}
		}, withRetained))
		g.connect(packet.V311, "other").subscribe("none", 0) // so that the partition is read
		broken.Store(true)
		g.connect(packet.V311, "pub").publishAcked("a", 1)
		g.connect(packet.V311, "sub").sendSubscribe(1, "a")
		synctest.Wait()
		began := time.Now()
		g.stop()
		if took := time.Since(began); took > g.limits.StopTimeout {
			t.Errorf("the stop took %s, want at most %s", took, g.limits.StopTimeout)
		}
	})
}

// A client reconnects while the log is unreadable. It receives the unfinished delivery once the log is
// readable again.
func TestUnfinishedDeliveryWaitsForLog(t *testing.T) {
	for range 50 {
		synctest.Test(t, func(t *testing.T) {
			g := autoCommit(start(t, inMemory))
			sub, _ := g.resume(packet.V311, "sub")
			sub.subscribe("a", 1)
			g.connect(packet.V311, "pub").publish("a", 1, 1)
			sub.expectDelivery()
			sub.nc.Close()
			synctest.Wait()
			log := g.store.log(metadata.PartitionID{Stream: "mqtt"})
			log.setReadError(errors.New("its gateway can't be reached"))
			sub, _ = g.resume(packet.V311, "sub")
			time.Sleep(time.Second)
			log.setReadError(nil)
			if p := sub.expectPublish(); !p.Dup {
				t.Errorf("got %+v, want DUP", p)
			}
		})
	}
}

// If the stream of an unfinished delivery has been deleted, the client still receives the other messages.
func TestUnfinishedDeliveryOfDeletedStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var deleted atomic.Bool
		g := autoCommit(start(t, inMemory, func(c *setup) {
			c.RouteList = []record.Route{{Filter: "old", Stream: "old"}, {Filter: "new", Stream: "new"}}
			logs := c.Logs
			c.Logs = func(p metadata.PartitionID) (fanout.Log, error) {
				if p.Stream == "old" && deleted.Load() {
					return nil, segstore.ErrUnknownStream
				}
				return logs(p)
			}
		}))
		sub, _ := g.resume(packet.V311, "sub")
		sub.subscribe("#", 1)
		pub := g.connect(packet.V311, "pub")
		pub.publishAcked("old", 1)
		sub.expectDelivery()
		sub.nc.Close()
		synctest.Wait()
		deleted.Store(true)
		sub, _ = g.resume(packet.V311, "sub")
		pub.publish("new", 1, 2)
		if p := sub.expectDelivery(); string(p.Topic) != "new" {
			t.Errorf("got topic %s, want new", p.Topic)
		}
	})
}

// A client that has missed records receives a newer retained message. It must still receive the missed
// records later.
func TestRetainedMessageKeepsPosition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Bool
		g := autoCommit(start(t, inMemory, func(c *setup) {
			logs := c.Logs
			c.Logs = func(p metadata.PartitionID) (fanout.Log, error) {
				log, err := logs(p)
				return partlyReadableLog{log, 1, &broken}, err
			}
		}, withRetained))
		g.connect(packet.V311, "other").subscribe("none", 0) // so that the partition is read
		sub, _ := g.resume(packet.V311, "sub")
		sub.subscribe("a", 1)
		sub.leave(packet.Disconnect{})
		pub := g.connect(packet.V311, "pub")
		pub.publishAcked("a", 1)
		pub.publishAcked("lamp", 2, retain)
		synctest.Wait()

		broken.Store(true)
		sub, _ = g.resume(packet.V311, "sub")
		sub.subscribe("lamp", 1)
		if p := sub.expectDelivery(); string(p.Topic) != "lamp" || !p.Retain {
			t.Errorf("got topic %s, retain %v; want lamp, true", p.Topic, p.Retain)
		}
		sub.nc.Close()
		synctest.Wait()
		broken.Store(false)
		for range 2 { // each time, the retained message is redelivered first
			sub, _ = g.resume(packet.V311, "sub")
			sub.expectDelivery()
			if p := sub.expectDelivery(); string(p.Topic) != "a" {
				t.Errorf("got topic %s, want a", p.Topic)
			}
			sub.nc.Close()
			synctest.Wait()
		}
	})
}

// If there is not enough memory for all of a session's subscriptions, the connection is closed and the
// session is kept.
func TestNoMemoryForSession(t *testing.T) {
	g := autoCommit(start(t))
	long := strings.Repeat("x", 4096)
	sub, _ := g.resume(packet.V311, "sub")
	sub.subscribe("a", 1)
	sub.subscribe(long, 1)
	sub.leave(packet.Disconnect{})
	setMax := func(bytes int) {
		g.memory.longLived.mu.Lock()
		defer g.memory.longLived.mu.Unlock()
		g.memory.longLived.limit.Max = int64(bytes)
	}
	setMax(len(long))
	sub, _ = g.resume(packet.V311, "sub")
	sub.expectClosed()
	sub.nc.Close()
	g.awaitConnections(0)
	if n := g.fanout.Subscriptions(); n != 0 {
		t.Fatalf("%d subscriptions after the connection was closed, want 0", n)
	}
	setMax(g.limits.MemoryBytes)
	sub, present := g.resume(packet.V311, "sub")
	sub.publish(long, 0, 0)
	if p := sub.expectPublish(); !present || string(p.Topic) != long {
		t.Errorf("session present: %v, topic length %d; want true, %d", present, len(p.Topic), len(long))
	}
}

// A client disconnects before its unfinished deliveries are resent. They are resent on the next connection.
func TestDisconnectBeforeUnfinishedDeliveries(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that the resend goroutine runs last
	g := autoCommit(start(t))
	sub, _ := g.resume(packet.V311, "sub")
	sub.subscribe("a", 1)
	g.connect(packet.V311, "pub").publish("a", 1, 1)
	sub.expectDelivery()
	sub.nc.Close()
	g.awaitConnections(1)

	sub = g.dial(packet.V311)
	connect := packet.Connect{Version: packet.V311, ClientID: []byte("sub")}
	sub.write((&packet.Disconnect{}).AppendTo(connect.AppendTo(nil), packet.V311))
	for err := error(nil); err == nil; {
		_, _, err = sub.next()
	}
	sub, _ = g.resume(packet.V311, "sub")
	if p := sub.expectPublish(); !p.Dup {
		t.Errorf("got %+v, want DUP", p)
	}
}
