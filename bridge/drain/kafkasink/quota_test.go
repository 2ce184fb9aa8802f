package kafkasink

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/bridge/kafka/quotatest"
)

// limitedUpstream is a cluster that enforces quotas.
type limitedUpstream struct {
	*testUpstream
	quotas *quotatest.Quotas
}

// limitedTopic is like fakeTopic.
func limitedTopic(t *testing.T, batches int) (limitedUpstream, *sinktest.Log) {
	network, quotas := new(kfake.VirtualNetwork), new(quotatest.Quotas)
	c := fakeUpstreamOn(t, network, kfake.ListenFn(quotas.Listen(network.Listen)), kfake.SeedTopics(1, "t"))
	return limitedUpstream{c, quotas}, sinktest.NewLog("t", 0).Fill(t, batches, 10)
}

// withholdBatches sets a quota that allows no Fetch response with records, until lift is called.
func (c limitedUpstream) withholdBatches() (lift func()) {
	c.quotas.Set(quotatest.Default, quotatest.ConsumerByteRate, 1)
	return func() { c.quotas.Set(quotatest.Default, quotatest.ConsumerByteRate, 0) }
}

// The lookup after a crash waits for a quota, which the status names meanwhile. Nothing is resent or reported.
func TestLookupWaitsForQuota(t *testing.T) {
	for quota, limit := range map[string]float64{quotatest.ConsumerByteRate: 1, quotatest.RequestPercentage: 0.001} {
		run(t, quota, func(t *testing.T) {
			c, log := limitedTopic(t, 30)
			crashed := c.drainAndCrash(unmerged, log)
			c.quotas.Set(quotatest.Default, quota, limit)
			g := c.gateway(setup{state: crashed}, log.Fill(t, 3, 10))
			g.Until("the status names the quota", func(s drain.Status) bool { return strings.Contains(s.Uplink.ReadQuota, quota) })
			time.Sleep(10 * time.Second)
			c.quotas.Set(quotatest.Default, quota, 0)
			g.AwaitDrained(nil, log)
			time.Sleep(kafka.ThrottleShownFor)
			if u := g.Drainer.Status().Uplink; u.ReadQuota != "" || len(u.Fallbacks) > 0 || u.Records != 30 {
				t.Errorf("got the quota %q, the fallbacks %v and %d sent records; want only 30 records", u.ReadQuota, u.Fallbacks, u.Records)
			}
			g.finish(log).expectNoReport()
			c.expectAll(log)
		})
	}
}

// If the quota never allows the last batch, the drain goes on, and takes its acknowledged records for present.
func TestLastBatchTooLargeForQuota(t *testing.T) {
	for name, change := range map[string]func(*drain.Cursor){
		"with an anchor":         func(*drain.Cursor) {},
		"from the producer list": func(c *drain.Cursor) { c.Anchored, c.Horizon, c.UpstreamOffset = false, c.UpstreamOffset, 0 },
	} {
		run(t, name, func(t *testing.T) {
			c, log := limitedTopic(t, 6)
			state := c.drain(setup{}, log).State
			editCursor(t, state, log, change)
			lift := c.withholdBatches()
			g := c.drain(setup{state: state}, log.Fill(t, 2, 10))
			lift()
			if u := g.Drainer.Status().Uplink; u.Records != 20 || u.FallbackNames() != drain.NoLookups || !strings.Contains(u.Fallbacks[0].Detail, quotatest.ConsumerByteRate) {
				t.Errorf("got %d sent records and the fallbacks %+v, want 20 and %s with the quota", u.Records, u.Fallbacks, drain.NoLookups)
			}
			g.expectNoReport()
			c.expectAll(log)
		})
	}
}

// Old records in doubt can't be found, and Kafka has forgotten their producer. They are reported.
func TestRecordsInDoubtTooLargeForQuota(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := limitedTopic(t, 0)
		appendAt(t, log, 20, time.Now().AddDate(0, 0, -30))
		crashed := c.drainAndCrash(setup{}, log)
		lift := c.withholdBatches()
		g := c.drain(setup{state: crashed}, log)
		lift()
		if got := g.Reported(); len(got) != 1 || got[0].Doubt != drain.DoubtUnknown {
			t.Errorf("got the reports %+v, want one of unknown records", got)
		}
		c.expectReported(log, g.Reported())
	})
}

// The producer list suggests that Kafka has lost records, and the quota prevents a check. They are resent as unknown.
func TestSignOfLossUnderQuota(t *testing.T) {
	for name, list := range map[string]func(c limitedUpstream, producer int64){
		"the producer is behind":  func(c limitedUpstream, producer int64) { c.describeProducer(producer, 29) },
		"the producer is missing": func(c limitedUpstream, producer int64) { c.describeProducer(producer+2, 0) },
	} {
		run(t, name, func(t *testing.T) {
			c, log := limitedTopic(t, 6)
			state := c.drain(setup{}, log).State
			list(c, cursorOf(t, state, log).Producer)
			c.withholdBatches()
			g := c.gateway(setup{state: state}, log.Fill(t, 1, 10))
			g.Until("records are reported", func(drain.Status) bool { return len(g.Reported()) > 0 })
			if got := g.Reported()[0]; got.Doubt != drain.DoubtUnknown || got.First > 30 || got.Last < 59 {
				t.Errorf("got the report %+v, want the offsets 30 to 59 among the unknown", got)
			}
		})
	}
}

// A new leader's high watermark can lag behind the one that the lookup has seen. The batches above it are not lost.
func TestFetchAboveHighWatermark(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := limitedTopic(t, 6)
		state := c.drain(setup{}, log).State
		caughtUp := time.Now().Add(time.Minute)
		c.control(kmsg.Fetch, func(req kmsg.Request) kmsg.Response {
			if time.Now().After(caughtUp) {
				return nil
			}
			return &kmsg.FetchResponse{Version: req.GetVersion(), Topics: []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{{}}}}}
		})
		g := c.gateway(setup{state: state}, log.Fill(t, 2, 10))
		time.Sleep(time.Until(caughtUp))
		g.finish(log).expectNoReport()
		c.expectAll(log)
	})
}
