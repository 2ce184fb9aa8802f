package kafkasink

import (
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// The live flow and the backfill flow have separate connections.
func TestTwoFlows(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c := newUpstream(t).forMode(mode)
		log := c.newLog(0)
		for range 20 {
			appendAt(t, log, 10, time.Now().Add(-time.Hour))
		}
		g := c.gateway(setup{drain: drain.Config{Order: drain.OrderLiveFirst}}, log)
		used := map[drain.Flow]bool{}
		g.Until("both flows have had a connection", func(drain.Status) bool {
			g.sink.mu.Lock()
			defer g.sink.mu.Unlock()
			for key := range g.sink.windows {
				used[key.flow] = true
			}
			return used[drain.Live] && used[drain.Backfill]
		})
		g.finish(log.Fill(t, 5, 10))
		c.expectAnyOrder(log.ID.Stream, log.Values())
	})
}

// Brokers close idle connections. That is not an uplink error, and the next record is drained as usual.
func TestIdleConnectionClosed(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 3)
		conns := make(chan net.Conn, 100)
		g := c.gateway(setup{wrap: func(nc net.Conn) net.Conn { conns <- nc; return nc }}, log)
		g.AwaitDrained(nil, log)
		synctest.Wait()
		for range len(conns) {
			(<-conns).Close()
			synctest.Wait()
		}
		if u := g.awaitUplink(status.UplinkUp); u.LastError != "" {
			t.Errorf("last error of the uplink: got %s, want none", u.LastError)
		}
		g.finish(log.Fill(t, 1, 5))
		if len(conns) == 0 {
			t.Error("no new connection was opened")
		}
		c.expectAll(log)
	})
}

// droppingConn drops all writes while dropping is set. Close clears it.
type droppingConn struct {
	net.Conn
	dropping *atomic.Bool
}

func (c *droppingConn) Write(b []byte) (int, error) {
	if c.dropping.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *droppingConn) Close() error {
	c.dropping.Store(false)
	return c.Conn.Close()
}

// When a partition moves to another gateway, its batches in flight occupy the uplink for at most StopGrace.
// After that the other partitions continue.
func TestRemovePartitionWithBatchesInFlight(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeUpstream(t, kfake.SeedTopics(2, "t"))
		removed, stays := sinktest.NewLog("t", 0).Fill(t, 1, 10), sinktest.NewLog("t", 1).Fill(t, 1, 10)
		var dropping atomic.Bool
		g := c.gateway(setup{wrap: func(nc net.Conn) net.Conn { return &droppingConn{nc, &dropping} }}, removed, stays)
		g.AwaitDrained(nil, removed, stays)
		dropping.Store(true)
		removed.Fill(t, 3, 10)
		stays.Fill(t, 3, 10)
		time.Sleep(time.Second) // each partition now has a batch in flight
		began := time.Now()
		<-g.Drainer.Remove(removed.ID)
		g.AwaitDrained(nil, stays) // over a new connection
		if took := time.Since(began); took > 2*drain.StopGrace {
			t.Errorf("the other partition was drained after %s, want at most %s", took, 2*drain.StopGrace)
		}
		g.Stop()
		c.expect("t", 0, removed.Values()[:10])
		c.expectAll(stays)
	})
}

// TestRequestsPerBatch counts the requests per batch in each mode, for a backlog and for single batches.
// DESIGN.md has the results.
func TestRequestsPerBatch(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c, log := fakeTopic(t, 1)
		g := c.forMode(mode).gateway(setup{}, log)
		g.AwaitDrained(nil, log) // the requests that open the sender are not counted
		for rounds, batches := range map[int]int{1: 640, 20: 1} {
			limit := 1.1
			if batches > 1 {
				limit = 0.6 // also shows that batches are merged up to smallBatches
			}
			requests := c.count(kmsg.Produce, kmsg.InitProducerID, kmsg.ListOffsets, kmsg.Fetch, kmsg.FindCoordinator, kmsg.OffsetFetch, kmsg.DescribeProducers)
			for range rounds {
				g.AwaitDrained(nil, log.Fill(t, batches, 10))
			}
			perBatch := float64(requests.Hits()) / float64(rounds*batches)
			t.Logf("%d batches at a time: %.2f requests per batch", batches, perBatch)
			requests.Remove()
			if perBatch == 0 || perBatch > limit {
				t.Errorf("want at most %.1f", limit)
			}
		}
		g.Stop()
		c.expectAll(log)
	})
}

// On a slow uplink, a full-size request takes longer than the request timeout, so the sink has to send
// smaller ones.
func TestSlowUplink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeUpstream(t, kfake.SeedTopics(10, "t"))
		var logs []*sinktest.Log
		for p := range int32(10) {
			l := sinktest.NewLog("t", p)
			l.Codec, l.Bytes = metadata.CodecNone, 60_000
			logs = append(logs, l.Fill(t, 4, 1))
		}
		logs[3].Fill(t, 1, 12)                                                                             // this single batch also takes longer than the timeout
		slow := func(b []byte) error { time.Sleep(time.Duration(len(b)) * time.Second >> 20); return nil } // 1 MiB/s
		s := setup{wrap: func(nc net.Conn) net.Conn { return &sinktest.Conn{Conn: nc, BeforeWrite: slow} }}
		s.sink.Client.RequestTimeout = 250 * time.Millisecond
		c.drain(s, logs...)
		for _, l := range logs {
			c.expectAll(l)
		}
	})
}

// Many partitions with a backlog share the smallest drain buffer.
func TestManyPartitionsShareBuffer(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, stream := newUpstream(t), uniqueName()
		c.create(stream, 8)
		var logs []*sinktest.Log
		sharing := map[int32][]*sinktest.Log{} // by upstream partition
		for p := range int32(48) {
			logs = append(logs, sinktest.NewLog(stream, p).Fill(t, 30, 3))
			sharing[p%8] = append(sharing[p%8], logs[p])
		}
		g := c.gateway(setup{drain: drain.Config{BufferBytes: drain.MinBufferBytes}}, logs...)
		g.Until("all records are drained", func(s drain.Status) bool {
			if s.BufferBytes > s.MaxBufferBytes {
				t.Fatalf("%d bytes in buffers, limit %d", s.BufferBytes, s.MaxBufferBytes)
			}
			return !slices.ContainsFunc(s.Partitions, func(p status.PartitionDrain) bool { return p.Lag > 0 })
		})
		if s := g.Drainer.Status(); s.BufferBytes != 0 {
			t.Errorf("buffers after the drain: got %d bytes, want 0", s.BufferBytes)
		}
		g.Stop()
		for p, logs := range sharing {
			c.expectEach(p, logs...)
		}
	})
}
