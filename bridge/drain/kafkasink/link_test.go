package kafkasink

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// These tests use the default settings and a slow link to drain readings that were stored one at a time. They
// run in virtual time, in which only the link takes any time.

var links = map[string]func() *sinktest.Link{"LTE": sinktest.LTE, "satellite": sinktest.Satellite}

// drainKind is one of the ways in which the sink can send records.
type drainKind struct {
	mode Mode
	age  time.Duration // age of the records
}

var drainKinds = map[string]drainKind{
	"sequence":      {mode: ModeSequence},
	"old records":   {mode: ModeSequence, age: oldAge},
	"at_least_once": {mode: ModeAtLeastOnce},
}

// newReadings returns an empty log for topic "t" whose records are about 150 bytes and compress to about 30.
func newReadings(partition int32) *sinktest.Log {
	log := sinktest.NewLog("t", partition)
	log.Codec, log.Bytes = metadata.CodecNone, 100
	random := rand.New(rand.NewPCG(1, uint64(partition)))
	log.Key = func(int64) []byte { return fmt.Appendf(nil, "plant/%x/%x", random.Uint64(), random.Uint64()) }
	return log
}

// appendReadings appends single-record batches.
func appendReadings(t testing.TB, log *sinktest.Log, count int, age time.Duration) {
	for range count {
		appendAt(t, log, 1, time.Now().Add(-age))
	}
}

func over(link *sinktest.Link) setup { return setup{wrap: link.Wrap, batchBytes: sinkDecides} }

// catchUp drains logs and returns the link utilization after the first quarter of the records, by which time
// the window has grown.
func catchUp(g *gateway, link *sinktest.Link, logs ...*sinktest.Log) float64 {
	var total int64
	for _, log := range logs {
		total += log.HighWatermark()
	}
	g.Until("a quarter is drained", func(s drain.Status) bool { return s.Uplink.Records >= total/4 })
	began, before := time.Now(), link.Transmitted()
	for g.Drainer.Status().Uplink.Records < total && time.Since(began) < time.Hour { // await polls too rarely for a measurement
		time.Sleep(50 * time.Millisecond)
	}
	sending := time.Since(began) - link.RoundTrip // the link is idle while waiting for the last response
	used := float64(link.Transmitted()-before) / sending.Seconds() / float64(link.BytesPerSecond)
	g.t.Logf("%.3f of the link was used", used)
	return used
}

func TestBacklogFillsLink(t *testing.T) {
	t.Parallel()
	for linkName, newLink := range links {
		for kindName, kind := range drainKinds {
			run(t, linkName+"/"+kindName, func(t *testing.T) {
				c, link, log := fakeUpstream(t, kfake.SeedTopics(1, "t")).forMode(kind.mode), newLink(), newReadings(0)
				records := 15_000 + link.BytesPerSecond/20
				appendReadings(t, log, records, kind.age)
				g := c.gateway(over(link), log)
				used, perRecord := catchUp(g, link, log), link.Transmitted()/int64(records)
				if used < 0.9 || perRecord > 40 {
					t.Errorf("got %.2f of the link and %d bytes per record, want at least 0.9 and at most 40", used, perRecord)
				}
				g.Stop()
				c.expectAll(log)
			})
		}
	}
}

// Stored batches of a few hundred records are too small to saturate the link when sent five at a time.
func TestMediumBatchesFillLink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, link, log := fakeUpstream(t, kfake.SeedTopics(1, "t")), sinktest.LTE(), newReadings(0)
		log.Codec = metadata.CodecGzip
		log.Fill(t, 250, 200)
		if used := catchUp(c.gateway(over(link), log), link, log); used < 0.9 {
			t.Errorf("%.2f of the link was used, want at least 0.9", used)
		}
	})
}

// A serial sender sends one batch per round trip, so on a fast link with a long round trip its batches have to grow.
func TestBatchesGrowToFillLongLink(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c, log := fakeUpstream(t, kfake.SeedTopics(1, "t")).forMode(mode), newReadings(0)
		link := &sinktest.Link{RoundTrip: 600 * time.Millisecond, BytesPerSecond: 2_000_000 / 8}
		for range 600 {
			appendLarge(t, log, 10_000)
		}
		if used := catchUp(c.gateway(over(link), log), link, log); used < 0.9 {
			t.Errorf("%.2f of the link was used, want at least 0.9", used)
		}
	})
}

func TestBacklogsOfManyPartitionsFillLink(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		const partitions = 24
		c, link := fakeUpstream(t, kfake.SeedTopics(partitions, "t")).forMode(mode), sinktest.Satellite()
		var logs []*sinktest.Log
		for p := range int32(partitions) {
			logs = append(logs, newReadings(p))
			appendReadings(t, logs[p], 1000, 0)
		}
		g := c.gateway(over(link), logs...)
		if used := catchUp(g, link, logs...); used < 0.9 {
			t.Errorf("%.2f of the link was used, want at least 0.9", used)
		}
		g.Stop()
		for _, log := range logs {
			c.expectAll(log)
		}
	})
}

// At 9.6 kbit/s a third of the initial window would take longer than the request timeout.
func TestBacklogOnVerySlowLink(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c, log := fakeUpstream(t, kfake.SeedTopics(1, "t")).forMode(mode), newReadings(0)
		link := &sinktest.Link{RoundTrip: time.Second, BytesPerSecond: 1200}
		appendReadings(t, log, 10_000, 0)
		began := time.Now()
		g := c.gateway(over(link), log)
		for g.Cursor(log) < log.HighWatermark() && time.Since(began) < time.Hour {
			time.Sleep(time.Second)
		}
		g.Stop()
		perRecord, took := link.Transmitted()/10_000, time.Since(began)
		t.Logf("%v, %d bytes per record, %d repeated batches", took, perRecord, g.partition().Resent)
		if perRecord > 40 || took > 6*time.Minute || g.partition().Resent > 0 {
			t.Error("want at most 6 minutes, at most 40 bytes, and no repeated batch")
		}
		c.expectAll(log)
	})
}

// arrivals measures the latency from a record's timestamp until the broker receives it.
type arrivals struct {
	mu      sync.Mutex
	slowest time.Duration
}

// watchArrivals starts measuring the records of a partition.
func (tu *testUpstream) watchArrivals(partition int32) *arrivals {
	a := new(arrivals)
	tu.control(kmsg.Produce, func(req kmsg.Request) kmsg.Response {
		a.mu.Lock()
		defer a.mu.Unlock()
		for _, p := range req.(*kmsg.ProduceRequest).Topics[0].Partitions {
			if h, err := batch.ParseHeader(p.Records); err == nil && p.Partition == partition {
				a.slowest = max(a.slowest, time.Since(time.UnixMilli(h.BaseTimestamp)))
			}
		}
		return nil
	})
	return a
}

func (a *arrivals) expectWithin(t *testing.T, limit time.Duration) {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	t.Logf("the slowest record took %v", a.slowest)
	if a.slowest == 0 || a.slowest > limit {
		t.Errorf("want at most %v", limit)
	}
}

func TestLiveReadingsArriveWithinTwoRoundTrips(t *testing.T) {
	t.Parallel()
	for linkName, rates := range map[string][]int{"LTE": {4, 100, 1000}, "satellite": {4, 100}} {
		for _, rate := range rates {
			for _, mode := range modes {
				run(t, fmt.Sprint(linkName, "/", rate, "/", mode), func(t *testing.T) {
					c, link, log := fakeUpstream(t, kfake.SeedTopics(1, "t")).forMode(mode), links[linkName](), newReadings(0)
					g := c.gateway(over(link), log)
					g.AwaitDrained(nil, log.Fill(t, 1, 1)) // opens the connection
					arrived, before := c.watchArrivals(0), link.Transmitted()
					for range 10 * rate {
						appendReadings(t, log, 1, 0)
						time.Sleep(time.Second / time.Duration(rate))
					}
					g.finish(log)
					t.Logf("%d bytes per record", (link.Transmitted()-before)/int64(10*rate))
					arrived.expectWithin(t, 2*link.RoundTrip+100*time.Millisecond)
					c.expectAll(log)
				})
			}
		}
	}
}

// A stream with a backlog keeps the link's queue so short that another stream's records arrive within a few seconds.
func TestBacklogBarelyDelaysOtherStream(t *testing.T) {
	t.Parallel()
	for linkName, limit := range map[string]time.Duration{"LTE": 4 * time.Second, "satellite": 7 * time.Second} {
		run(t, linkName, func(t *testing.T) {
			c, link := fakeUpstream(t, kfake.SeedTopics(2, "t")), links[linkName]()
			backlog, alarms := newReadings(0), newReadings(1)
			g := c.gateway(over(link), backlog, alarms)
			g.AwaitDrained(nil, backlog.Fill(t, 1, 1), alarms.Fill(t, 1, 1))
			arrived := c.watchArrivals(1)
			for range link.BytesPerSecond * 40 / 10_000 { // 40 s worth of link capacity
				appendLarge(t, backlog, 10_000)
			}
			for g.Cursor(backlog) < backlog.HighWatermark() {
				appendReadings(t, alarms, 1, 0)
				time.Sleep(700 * time.Millisecond)
			}
			g.finish(alarms)
			arrived.expectWithin(t, limit)
		})
	}
}

// Without sequence numbers, or once it has forgotten the producer, a broker would store a batch that follows
// a rejected one. That batch is already on the wire, but its request must never be completed.
func TestBatchAfterRejectedOneIsNotStored(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"old records", "at_least_once"} {
		run(t, name, func(t *testing.T) {
			kind := drainKinds[name]
			c, link, log := fakeUpstream(t, kfake.SeedTopics(1, "t")).forMode(kind.mode), sinktest.Satellite(), newReadings(0)
			appendReadings(t, log, 8000, kind.age)
			var mu sync.Mutex
			var requests [][]byte
			const rejected = 2
			c.control(kmsg.Produce, func(req kmsg.Request) kmsg.Response {
				mu.Lock()
				defer mu.Unlock()
				requests = append(requests, slices.Clone(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records))
				if len(requests)-1 != rejected {
					return nil
				}
				return produceResponse(req, kmsg.ProduceResponseTopicPartition{ErrorCode: kerr.NotEnoughReplicas.Code})
			})
			c.drain(over(link), log)
			if len(requests) < rejected+3 {
				t.Fatalf("the broker got %d requests, want some after the rejected one", len(requests))
			}
			if !bytes.Equal(requests[rejected+1], requests[rejected]) {
				t.Error("the request after the rejected one has a different batch, want the same one again")
			}
			c.forMode(ModeSequence).expectAll(log) // even without dropping duplicates
		})
	}
}

// Batches of LargeBytes are sent as stored, even though they would fit in one merged batch.
func TestLargeBatchesAreNotMerged(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 0)
		log.Bytes = 100
		log.Fill(t, 6, drain.LargeBytes/log.Bytes)
		changed := c.failProduce(kerr.InvalidRecord, -1, func(b []byte) bool {
			return !bytes.Contains(stored(t, log), b[batch.HeaderLen:])
		})
		c.drain(setup{batchBytes: sinkDecides}, log)
		if changed.Hits() > 0 {
			t.Errorf("%d batches were changed, want none", changed.Hits())
		}
		c.expectAll(log)
	})
}
