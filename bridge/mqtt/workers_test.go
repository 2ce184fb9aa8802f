package mqtt

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// A task does not wait for blocked tasks ahead of it, apart from the configured delay.
func TestBlockedTasks(t *testing.T) {
	const blocked = 50 * maxSpares
	for _, pause := range []time.Duration{0, subscribeSpareDelay} {
		synctest.Test(t, func(t *testing.T) {
			w := workers{running: new(sync.WaitGroup), spareDelay: pause}
			began, last := time.Now(), make(chan struct{})
			for range blocked {
				w.Go(func() { <-last })
			}
			w.Go(func() { close(last) })
			w.running.Wait()
			if took, most := time.Since(began), (blocked/maxSpares+1)*pause; took > most {
				t.Errorf("delay %s: the last task started after %s, want at most %s", pause, took, most)
			}
		})
	}
}

// Tasks that contend for one lock do not each get a goroutine.
func TestContendingTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := workers{running: new(sync.WaitGroup), spareDelay: subscribeSpareDelay}
		lock, most := make(chan struct{}, 1), 0
		for range 100 * maxSpares {
			w.Go(func() {
				lock <- struct{}{}
				time.Sleep(100 * time.Microsecond)
				w.mu.Lock()
				most = max(most, w.busy)
				w.mu.Unlock()
				<-lock
			})
			synctest.Wait()
		}
		w.running.Wait()
		if most > 4*maxSpares {
			t.Errorf("%d concurrent tasks, want at most %d", most, 4*maxSpares)
		}
	})
}

// goroutineCounter is an Appender that records the peak number of goroutines.
type goroutineCounter struct {
	intervalAppender
	most atomic.Int64
}

func (g *goroutineCounter) AppendFrom(ctx context.Context, from ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error {
	g.most.Store(max(g.most.Load(), int64(runtime.NumGoroutine())))
	return g.intervalAppender.AppendFrom(ctx, from, p, r, c, seq)
}

// All clients send at the same moment, several times over. That takes only a few goroutines, and afterward
// none of the connections is registered with the runtime's poller. Clients that have sent half a packet do
// not delay the others.
func TestSimultaneousSends(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that the OS cannot suspend a thread that holds a lock while others run
	const n, slow = 400, 2 * maxSpares
	counter := new(goroutineCounter)
	g := start(t, func(c *setup) { c.Appender = counter })
	for range slow {
		g.dial(packet.V311).write([]byte{byte(packet.TypeConnect) << 4})
	}
	var clients []*client
	for i := range n {
		clients = append(clients, g.connect(packet.V311, fmt.Sprint("sensor-", i)))
	}
	quiet := func() bool { return g.idleCount() == n }
	await.True(t, quiet, "idle connections")
	// If the runtime preempts a task that holds a lock, other tasks block and get their own goroutines. That
	// happens at random in a few rounds, so only the best round counts.
	before, more := runtime.NumGoroutine(), n
	for range 3 {
		g.idle.mu.Lock()
		for _, c := range clients {
			c.publish("a", 1, 1)
		}
		g.idle.mu.Unlock()
		for _, c := range clients {
			c.expectAck(packet.TypePuback)
		}
		await.True(t, quiet, "idle connections")
		more = min(more, int(counter.most.Swap(0))-before)
	}
	if more > n/2 {
		t.Errorf("%d more goroutines for %d clients, want at most %d", more, n, n/2)
	}
	g.mu.Lock()
	for id, c := range g.clients {
		if _, file, _ := tcpOf(c.net).try(unix.Write, nil, new(time.Time)); file != nil {
			t.Errorf("the idle connection of %s is still registered with the poller", id)
		}
	}
	g.mu.Unlock()
	for _, c := range clients {
		c.nc.Close()
	}
}
