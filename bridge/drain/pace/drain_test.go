package pace_test

import (
	"context"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/pace"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// These tests run a Limiter in a real drain, with the Kafka sink and kfake as the upstream. They run in
// virtual time, over pipes that count their bytes.

// wire counts the bytes that the gateway writes and reads.
type wire struct{ sent, read atomic.Int64 }

func (w *wire) counts() (written, read int64) { return w.sent.Load(), w.read.Load() }

type countingConn struct {
	net.Conn
	wire *wire
}

func (c *countingConn) Write(b []byte) (int, error) {
	c.wire.sent.Add(int64(len(b))) // before the response can arrive
	return c.Conn.Write(b)
}

func (c *countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.wire.read.Add(int64(n))
	return n, err
}

// newLog returns an uncompressed log whose values are size bytes long.
func newLog(partition int32, size int) *sinktest.Log {
	l := sinktest.NewLog("s", partition)
	l.Codec, l.Bytes = metadata.CodecNone, size
	return l
}

// start drains logs to kfake until the test ends.
func start(t *testing.T, w *wire, c drain.Config, logs ...*sinktest.Log) {
	t.Helper()
	var network kfake.VirtualNetwork
	cluster, err := kfake.NewCluster(kfake.Ports(9092), kfake.ListenFn(network.Listen), kfake.SeedTopics(int32(len(logs)), "s"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)
	dial := func(ctx context.Context, protocol, address string) (net.Conn, error) {
		nc, err := network.DialContext(ctx, protocol, address)
		return &countingConn{Conn: nc, wire: w}, err
	}
	sink, err := kafkasink.New(kafkasink.Config{Client: kafka.Config{Brokers: cluster.ListenAddrs(), Dial: dial}, Logger: sinktest.Logger()})
	if err != nil {
		t.Fatal(err)
	}
	sinktest.Start(t, sink, sinktest.Setup{Config: c}, logs...)
}

// The cap applies to all bytes on the connection, not just the batches.
func TestDrainHoldsTheCap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 50_000
		logs := []*sinktest.Log{newLog(0, 0), newLog(1, 0), newLog(2, 0)}
		random := rand.NewChaCha8([32]byte{})
		for _, l := range logs {
			for range 300 {
				l.AppendRecords(t, 1, func(r *batch.Record) {
					r.Value = make([]byte, 2000)
					random.Read(r.Value) // merging must not make the backlog smaller
				})
			}
		}
		w := new(wire)
		start(t, w, drain.Config{Limiter: pace.New(pace.Config{BytesPerSecond: rate, Wire: w.counts})}, logs...)
		time.Sleep(3 * time.Second) // covers connecting and each partition's first batch, whose size is a guess
		for range 5 {
			before := w.sent.Load()
			time.Sleep(2 * time.Second)
			if got := float64(w.sent.Load()-before) / 2; got < 0.9*rate || got > 1.1*rate {
				t.Errorf("%.0f bytes a second, want %d within 10 %%", got, rate)
			}
		}
	})
}

// Live records are sent within a second, even though there is an hour of backlog.
func TestDrainLiveFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 20_000
		const old = 100
		l, w := newLog(0, 700_000), new(wire) // each record takes 35 s of the cap
		for range old {
			l.AppendRecords(t, 1, func(r *batch.Record) { r.Timestamp -= time.Hour.Milliseconds() })
		}
		l.Bytes = 500
		limiter := pace.New(pace.Config{BytesPerSecond: rate, LiveFirst: true, Wire: w.counts})
		var cursor atomic.Int64
		start(t, w, drain.Config{Limiter: limiter, Order: drain.OrderLiveFirst, OnCursor: func(_ metadata.PartitionID, offset int64) { cursor.Store(offset) }}, l)
		time.Sleep(10 * time.Second)
		liveSent := func() (n int64) {
			for _, c := range limiter.Status().Classes {
				if !c.Backfill {
					n += c.Sent
				}
			}
			return n
		}
		before, size := w.sent.Load(), int64(0)
		live := liveSent()
		for range 600 {
			l.Fill(t, 1, 1)
			b, _ := l.Read(l.EndOffset()-1, nil, 0)
			size += int64(len(b))
			time.Sleep(time.Second)
			if now := liveSent(); now != live+size {
				t.Fatalf("after a second %d bytes of live records were sent, want %d", now-live, size)
			}
		}
		if got := float64(w.sent.Load()-before) / 600; got < 0.9*rate || got > 1.1*rate {
			t.Errorf("%.0f bytes a second, want %d within 10 %%", got, rate)
		}
		if at := cursor.Load(); at == 0 || at >= old {
			t.Errorf("got cursor %d, want one within the backlog of %d records", at, old)
		}
	})
}
