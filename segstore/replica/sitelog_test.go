package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// fakeSubscriber reads a SiteLog up to the high watermark, like bridge/mqtt/fanout. It reports an error unless it gets
// each record once, in order.
type fakeSubscriber struct {
	t    *testing.T
	log  *SiteLog
	next atomic.Int64
	end  chan struct{}
}

func (g *fakeGateway) subscribe(p metadata.PartitionID, from int64) *fakeSubscriber {
	t := g.site.t.(*testing.T)
	log, err := g.m.SiteLog(p)
	if err != nil {
		t.Fatalf("gateway %d: %v", g.node, err)
	}
	s := &fakeSubscriber{t: t, log: log, end: make(chan struct{})}
	if from < 0 {
		from = log.HighWatermark()
	}
	s.next.Store(from)
	go s.run()
	return s
}

func (s *fakeSubscriber) run() {
	moved, unwatch := s.log.Watch()
	defer unwatch()
	for {
		if s.next.Load() < s.log.HighWatermark() {
			if err := s.read(); err != nil {
				time.Sleep(100 * time.Millisecond)
			}
			continue
		}
		select {
		case <-moved:
		case <-s.end:
			return
		}
	}
}

func (s *fakeSubscriber) read() error {
	next := s.next.Load()
	raw, err := s.log.Read(next, nil, 100)
	if lost := (*segstore.CorruptError)(nil); errors.As(err, &lost) || s.log.StartOffset() > next {
		s.t.Errorf("records from offset %d on are lost: %v", next, err)
	}
	if err != nil {
		return err
	}
	for len(raw) > 0 {
		one, rest, err := batch.Next(raw)
		if err != nil {
			s.t.Error(err)
		}
		h, _ := batch.ParseHeader(one)
		for r, err := range batch.Records(one, batch.DecodedBytesMax) {
			if want := fmt.Sprintf("7/%d", h.BaseOffset); err != nil || r.Offset == next && string(r.Value) != want || r.Offset > next {
				s.t.Errorf("offset %d has %q, want %q; %v", r.Offset, r.Value, want, err)
			}
			next = max(next, r.Offset+1)
		}
		raw = rest
	}
	s.next.Store(next)
	return nil
}

func (s *fakeSubscriber) await(next int64) {
	s.t.Helper()
	await.True(s.t, func() bool { return s.next.Load() == next }, "a subscriber to get all records below %d", next)
}

// A subscriber at each gateway gets every record once, in order, while replicas move to other gateways and while the
// leader is killed.
func TestSubscribersGetAllRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 4, 1, 1)
		p := site.addStream("two", 2)
		d := &fakeProducer{id: 7}
		publish := func() {
			for range 20 {
				site.produce(d.batch(t, 3), p)
			}
		}
		publish()
		all := []*fakeSubscriber{}
		for _, g := range site.gateways {
			late := g.subscribe(p, -1)
			if next := late.next.Load(); next > int64(d.next) || next < int64(d.next)-3 {
				t.Errorf("gateway %d: a new subscriber begins at offset %d, want about %d", g.node, next, d.next)
			}
			close(late.end)
			all = append(all, g.subscribe(p, 0))
		}
		awaitAll := func(event string) {
			publish()
			for i, s := range all {
				if !site.gateways[i].dead {
					await.True(t, func() bool { return s.next.Load() == int64(d.next) }, "%s: a subscriber at gateway %d to get all records; it has %d of %d", event, i+1, s.next.Load(), d.next)
				}
			}
		}
		awaitAll("before the first move")
		for range 3 { // each round moves all replicas
			old := site.state(p).Replicas
			for _, n := range old {
				added := n%4 + 1
				for slices.Contains(site.state(p).Replicas, added) {
					added = added%4 + 1
				}
				to := []metadata.NodeID{added}
				for _, m := range site.state(p).Replicas {
					if m != n {
						to = append(to, m)
					}
				}
				site.change(metadata.Change{Reassign: &metadata.Reassign{Partition: p, PartitionEpoch: -1, Replicas: to}})
				publish()
				await.True(t, func() bool { return !slices.Contains(site.state(p).Replicas, n) }, "a replica to move")
				awaitAll(fmt.Sprint("replicas moved to ", to))
			}
		}
		lead := site.leader(p)
		close(all[lead.node-1].end)
		lead.kill()
		site.fence(lead)
		awaitAll("without the leader")
		lead.start()
		all[lead.node-1] = lead.subscribe(p, 0)
		awaitAll("with the former leader")
		for _, s := range all {
			close(s.end)
		}
	})
}

// A subscriber reads from another gateway, which stops answering. The subscriber continues with the next one, before the
// controller has noticed the failure.
func TestSubscriberLeavesSilentGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 1)
		p := site.addStream("two", 2)
		d := &fakeProducer{id: 7}
		site.produce(d.batch(t, 3), p)
		reader := site.gateways[slices.IndexFunc(site.gateways, func(g *fakeGateway) bool { return !slices.Contains(site.state(p).Replicas, g.node) })]
		s := reader.subscribe(p, 0)
		s.await(3)
		site.leader(p).kill()
		if again := reader.subscribe(p, 0); again.next.Load() > 3 {
			t.Error("a new subscriber begins behind the high watermark")
		} else {
			again.await(3)
			close(again.end)
		}
		site.fence(site.leader(p))
		site.produce(d.batch(t, 3), p)
		s.await(6)
		close(s.end)
	})
}

// Without subscribers, logs and open requests are removed after logKept.
func TestUnusedSiteLogsAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 1)
		p := site.addStream("one", 1)
		for _, g := range site.gateways {
			s := g.subscribe(p, 0)
			close(s.end)
		}
		time.Sleep(logKept + FetchWaitMax + time.Second)
		for _, g := range site.gateways {
			g.m.remote.mu.Lock()
			if logs, polls := len(g.m.remote.logs), len(g.m.remote.polls); logs+polls > 0 {
				t.Errorf("gateway %d has %d logs and %d open requests, want none", g.node, logs, polls)
			}
			g.m.remote.mu.Unlock()
		}
	})
}

// Subscribers at all gateways get a record as soon as it is confirmed.
func TestSubscribersGetRecordsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 3, 1, 1)
		p := site.addStream("two", 2)
		d := &fakeProducer{id: 7}
		site.produce(d.batch(t, 1), p)
		var all []*fakeSubscriber
		for _, g := range site.gateways {
			all = append(all, g.subscribe(p, 0))
		}
		for range 3 {
			time.Sleep(FetchWaitMax) // the open requests of followers have HasSubscribers then
			site.produce(d.batch(t, 1), p)
			confirmed := time.Now()
			synctest.Wait()
			for i, s := range all {
				if s.next.Load() != int64(d.next) || time.Since(confirmed) > 0 {
					t.Errorf("the subscriber at gateway %d has %d records, want %d", i+1, s.next.Load(), d.next)
				}
			}
		}
		for _, s := range all {
			close(s.end)
		}
	})
}

// A gateway without a replica is cut off until records have expired. Its subscribers continue with the newer ones.
func TestSubscriberContinuesAfterRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSiteWithSegments(t, segstore.SegmentBytesMin, 2, 1, 1)
		p := site.addStream("one", 1)
		lead, d := site.leader(p), &fakeProducer{id: 7}
		reader := site.gateways[2-lead.node]
		site.produce(d.batch(t, 3), p)
		log, err := reader.m.SiteLog(p)
		if err != nil {
			t.Fatal(err)
		}
		_, unwatch := log.Watch()
		defer unwatch()
		cut := func(isCut bool) {
			site.mu.Lock()
			defer site.mu.Unlock()
			reader.dead = isCut
		}
		cut(true)
		for range 40 {
			site.produce(d.batch(t, 1000), p)
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { lead.store.Run(ctx) })
		await.True(t, func() bool {
			kept := lead.store.Log(p)
			kept.Release(kept.EndOffset())
			return kept.StartOffset() > 3
		}, "records to expire")
		stop()
		running.Wait()
		cut(false)
		await.True(t, func() bool { return log.HighWatermark() == int64(d.next) }, "the high watermark %d", d.next)
	})
}

// A read above the high watermark fails with errBehind.
func TestSiteLogReadAboveHighWatermark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newFakeSite(t, 2, 1, 1)
		p := site.addStream("one", 1)
		log, err := site.gateways[2-site.leader(p).node].m.SiteLog(p)
		if err != nil {
			t.Fatal(err)
		}
		if _, err = log.Read(0, nil, 100); !errors.Is(err, errBehind) {
			t.Errorf("read: %v, want errBehind", err)
		}
	})
}
