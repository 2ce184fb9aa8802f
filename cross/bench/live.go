package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// shopRate is the approximate number of readings per second that one copy of the data set publishes. Higher
// rates use more copies, that is, more machines. Otherwise the round-trip time of the device with the busiest
// topic would limit the whole site.
const shopRate = 100

// Below busyRate readings per second, the latency goal allows for the default of the option linger.
const (
	busyRate      = 1000
	defaultLinger = time.Second
)

// live measures whether the uplink keeps up with the devices, and how long a reading takes to reach Kafka.
func live(ctx context.Context, p *plan) error {
	duration := fullOrQuick(p, 20*time.Second, 2*time.Second)
	t := newTable(p.out, "Live", fmt.Sprintf("Each row takes %s. Latency is the time from the PUBACK until a consumer that bypasses the link receives the record.", duration),
		"link, site", "readings/s offered", "acknowledged", "backlog growth, readings/s", "p50 ms", "p99 ms", "goal", "bytes per reading")
	for _, link := range p.links {
		rates := link.rates
		if p.rate > 0 {
			rates = []int{p.rate}
		}
		for _, nodes := range p.nodes {
			for _, rate := range rates {
				name := link.name + ", " + siteName(nodes)
				r, err := p.measureLive(ctx, link, nodes, rate, duration)
				if err != nil {
					return fmt.Errorf("%s, %d readings/s: %w", name, rate, err)
				}
				goal := millis(2*link.RoundTrip + 100*time.Millisecond)
				if rate < busyRate {
					goal += millis(defaultLinger)
				}
				t.row(name, rate, count(r.acked), tenths(r.growth), r.latency(50), r.latency(99), count(goal), count(r.bytesPerReading))
				name = fmt.Sprintf("live, %s, %d/s: ", name, rate)
				// Check the acknowledged rate too, because a gateway could keep its backlog from growing by
				// slowing down its devices.
				p.figure(name+"acknowledged, % of the offered rate", 100*r.acked/float64(rate), atLeast(95))
				p.figure(name+"backlog growth, % of the offered rate", 100*r.growth/float64(rate), atMost(1))
				p.figure(name+"p99 from PUBACK to Kafka, ms", millis(percentile(r.messages, 99, (*message).uplinkTime)), atMost(goal))
			}
		}
	}
	return nil
}

type liveResult struct {
	messages        []*message
	acked           float64 // readings per second
	growth          float64 // readings per second
	bytesPerReading float64
	timedOut        bool
}

func (r liveResult) latency(percent int) string {
	text := count(millis(percentile(r.messages, percent, (*message).uplinkTime)))
	if r.timedOut {
		return "≥ " + text
	}
	return text
}

func (p *plan) measureLive(ctx context.Context, link referenceLink, nodes, rate int, duration time.Duration) (r liveResult, err error) {
	c, err := p.newSiteCell(ctx, link.Link, nodes, p.dir)
	if err != nil {
		return r, err
	}
	defer c.close()
	c.replay = newReplay(p.data.Multiply(rate / shopRate))
	if err := c.warmUp(ctx, c.site.Gateways...); err != nil {
		return r, err
	}
	r.messages = c.replay.next(rate * int(duration/time.Second))
	start := time.Now()
	before := c.uplink.Traffic()
	if err := c.replay.publishAt(ctx, rate, r.messages); err != nil {
		return r, err
	}
	elapsed := max(duration, time.Since(start))
	if _, err := c.awaitArrivals(ctx, len(c.replay.messages), 10*time.Second); err != nil {
		return r, err
	}
	if err := c.verify(ctx); err != nil {
		return r, err
	}
	r.timedOut = c.timedOut
	r.acked = float64(len(r.messages)) / elapsed.Seconds()
	r.growth = backlogGrowth(r.messages, start, elapsed)
	r.bytesPerReading = float64(c.uplink.Traffic().Since(before).Total()) / float64(len(r.messages))
	return r, nil
}

// backlogGrowth returns the rate at which the backlog grew, in readings per second. It compares the second
// quarter of the run with the last, because the link is still filling during the first.
func backlogGrowth(messages []*message, start time.Time, elapsed time.Duration) float64 {
	quarter := elapsed / 4
	early := meanBacklog(messages, start.Add(quarter), quarter)
	late := meanBacklog(messages, start.Add(3*quarter), quarter)
	return (late - early) / (2 * quarter).Seconds()
}

// meanBacklog returns the average number of readings that were acknowledged but had not yet reached the
// upstream during an interval.
func meanBacklog(messages []*message, from time.Time, length time.Duration) float64 {
	var waited time.Duration
	for _, m := range messages {
		begin := max(0, m.acked.Sub(from))
		end := min(length, m.arrived.Sub(from))
		waited += max(0, end-begin)
	}
	return waited.Seconds() / length.Seconds()
}

// percentile returns the given percentile of a duration across all messages, using the nearest-rank method.
func percentile(messages []*message, percent int, of func(*message) time.Duration) time.Duration {
	sorted := make([]time.Duration, len(messages))
	for i, m := range messages {
		sorted[i] = of(m)
	}
	slices.Sort(sorted)
	return sorted[max(0, (len(sorted)*percent+99)/100-1)]
}
