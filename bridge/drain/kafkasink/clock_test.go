package kafkasink

import (
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/base/await"
	"cistern/segstore/batch"
)

const (
	hourMs = 3_600_000
	years  = 5 * 365 * 24 * time.Hour
)

// limitTimes makes the broker reject timestamps as Kafka does, with limits in milliseconds. A terse broker
// leaves the error message out of its response. It returns a counter of the rejections.
func (tu *testUpstream) limitTimes(before, after int64, isTerse bool) *atomic.Int64 {
	return tu.limitTimesWith(before, after, func(now int64) string {
		if isTerse {
			return ""
		}
		return fmt.Sprintf("[%d, %d]", now-before, now+after)
	})
}

// limitTimesWith is like limitTimes, with a function that returns the end of the error message, or "" for none.
func (tu *testUpstream) limitTimesWith(before, after int64, accepted func(now int64) string) *atomic.Int64 {
	rejections := new(atomic.Int64)
	tu.control(kmsg.Produce, func(r kmsg.Request) kmsg.Response {
		topic := r.(*kmsg.ProduceRequest).Topics[0]
		response := kmsg.ProduceResponseTopicPartition{}
		now, index := time.Now().UnixMilli(), int32(0)
		for record := range batch.Records(topic.Partitions[0].Records, batch.MaxDecodedBytes) {
			if now-record.Timestamp > before || record.Timestamp-now > after {
				text := fmt.Sprintf("Timestamp %d of message with offset %d is out of range. The timestamp should be within %s", record.Timestamp, index, accepted(now))
				response.ErrorCode = kerr.InvalidTimestamp.Code
				if accepted(now) != "" {
					response.ErrorRecords = append(response.ErrorRecords, kmsg.ProduceResponseTopicPartitionErrorRecord{RelativeOffset: index, ErrorMessage: &text})
				}
			}
			index++
		}
		if response.ErrorCode == 0 {
			return nil
		}
		rejections.Add(1)
		return produceResponse(r, response)
	})
	return rejections
}

// Records from a gateway with a wrong clock arrive exactly once and in order, with both an accepted timestamp
// and their original one. This still holds after the clock is corrected.
func TestWrongClock(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		ahead         time.Duration
		before, after int64
		isTerse       bool // the broker does not report its time
		hidesConfig   bool
		records       int // per batch; defaults to 10
	}{
		"two hours":               {ahead: 2 * time.Hour, before: math.MaxInt64, after: hourMs},
		"years":                   {ahead: years, before: math.MaxInt64, after: hourMs},
		"years, two limits":       {ahead: years, before: hourMs, after: hourMs},
		"behind":                  {ahead: -3 * time.Hour, before: hourMs, after: math.MaxInt64},
		"config is hidden":        {ahead: 2 * time.Hour, before: math.MaxInt64, after: hourMs, hidesConfig: true},
		"multi-megabyte response": {ahead: 2 * time.Hour, before: math.MaxInt64, after: hourMs, records: 9000},
		"time is not reported":    {ahead: 10 * time.Hour, before: hourMs, after: 60_000, isTerse: true},
	} {
		run(t, name, func(t *testing.T) {
			c, log := fakeTopic(t, 0, kfake.MaxVersions(kversion.Stable()))
			rejections := c.limitTimes(tt.before, tt.after, tt.isTerse)
			if tt.hidesConfig {
				c.fail(kerr.TopicAuthorizationFailed, kmsg.DescribeConfigs)
			}
			var ahead atomic.Int64
			ahead.Store(int64(tt.ahead))
			now := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
			appendAt(t, log, max(tt.records, 10), now())
			g := c.gateway(setup{sink: Config{Now: now}}, log)
			g.AwaitDrained(nil, log)
			if got := g.sink.Uplink().ClockAheadSeconds; got != int64(tt.ahead.Seconds()) {
				t.Errorf("the clock is %d s ahead in the status, want %s", got, tt.ahead)
			}

			wrong := now()
			ahead.Store(0)
			appendAt(t, log, 10, wrong)
			log.Fill(t, 1, 10)
			g.AwaitDrained(nil, log)
			if got := g.sink.Uplink().ClockAheadSeconds; got != 0 {
				t.Errorf("the corrected clock is %d s ahead in the status, want 0", got)
			}
			g.Stop()
			c.expectAll(log)
			c.expectTimes(log)
			g.expectDeadLetters()
			if n := rejections.Load(); n > 20 || (n > 2 && !tt.isTerse) {
				t.Errorf("got %d rejections, want a few", n)
			}
		})
	}
}

// If no acceptable timestamp is found, the records stay in the backlog. The reason mentions the clock and the
// limit on future timestamps.
func TestWrongClockWithoutAcceptedTime(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 0)
		c.limitTimes(math.MaxInt64, hourMs, true)
		now := func() time.Time { return time.Now().Add(years) }
		appendAt(t, log, 10, now())
		g := c.gateway(setup{sink: Config{Now: now}}, log)
		time.Sleep(10 * time.Minute)
		s := g.Until("the reason", func(s drain.Status) bool {
			return strings.Contains(s.Partitions[0].Reason, "clock") && strings.Contains(s.Partitions[0].Reason, "message.timestamp.after.max.ms")
		})
		if s.Partitions[0].DeadLettered > 0 || s.Uplink.ClockAheadSeconds != 0 {
			t.Errorf("got status %+v, want no dead letters and no guessed clock offset", s)
		}
	})
}

// A wrong clock is detected even if the topic accepts all timestamps, because the upstream reports when a
// post arrived.
func TestPostShowsWrongClock(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, _ := fakeTopic(t, 0)
		c.control(kmsg.Produce, func(r kmsg.Request) kmsg.Response {
			return produceResponse(r, kmsg.ProduceResponseTopicPartition{LogAppendTime: time.Now().UnixMilli()})
		})
		g := c.gateway(setup{sink: Config{Now: func() time.Time { return time.Now().Add(years) }}})
		await.NoError(t, g.sink.Post(t.Context(), "t", "k", []byte("v")))
		if got := g.sink.Uplink().ClockAheadSeconds; got != int64(years.Seconds()) {
			t.Errorf("the clock is %d s ahead in the status, want %s", got, years)
		}
	})
}

// Redpanda prints its limits where Kafka prints times. Neither that nor one old record in the middle of a batch says
// anything about the gateway's clock.
func TestDurationsInErrorAreNoTime(t *testing.T) {
	t.Parallel()
	const largest = 9_223_372_036_854 // Redpanda's value for no limit
	for _, limits := range [][2]int64{{hourMs, hourMs}, {hourMs, largest}, {24 * hourMs, hourMs}, {hourMs, 24 * hourMs}} {
		run(t, fmt.Sprint(limits), func(t *testing.T) {
			c, log := fakeTopic(t, 0, kfake.MaxVersions(kversion.Stable()))
			c.limitTimesWith(limits[0], limits[1], func(int64) string { return fmt.Sprintf("[%d, %d] of the broker time.", limits[0], limits[1]) })
			g := c.gateway(setup{}, log)
			appendAt(t, log, 3, time.Now())
			g.AwaitDrained(nil, log)
			g.Stop()
			for _, age := range []time.Duration{0, 48 * time.Hour, 0} {
				appendAt(t, log, 3, time.Now().Add(-age))
			}
			g = c.gateway(setup{state: g.State}, log)
			g.AwaitDrained(nil, log)
			if got := g.sink.Uplink().ClockAheadSeconds; got != 0 {
				t.Errorf("the clock is %d s ahead in the status, want 0", got)
			}
			g.Stop()
			c.expectAll(log)
			c.expectTimes(log)
		})
	}
}

func TestPlausibleRanges(t *testing.T) {
	now, unlimited := time.Now().UnixMilli(), int64(math.MaxInt64)
	for accepted, want := range map[kafka.TimeRange]bool{
		{From: now - hourMs, To: now + hourMs}:    true,
		{From: now - unlimited, To: now + hourMs}: true,
		{From: now - hourMs, To: now + unlimited}: true,
		{From: now, To: now}:                      true,
		{}:                                        false,
		{From: 9_223_372_036_854, To: hourMs}:     false,
		{From: 2 * now, To: hourMs}:               false,
		{From: math.MinInt64, To: math.MaxInt64}:  false,
		{From: now * 1000, To: now*1000 + hourMs}: false,
		{From: now / 1000, To: now/1000 + 3600}:   false,
	} {
		if got := isPlausible(accepted, 0); got != want {
			t.Errorf("%+v: got %t, want %t", accepted, got, want)
		}
	}
}

func TestBrokerTimeWithKnownLimit(t *testing.T) {
	if got := brokerTime(kafka.TimeRange{From: 1000, To: 9000}, 2*time.Second); got != 7000 {
		t.Errorf("got %d, want 7000", got)
	}
}
