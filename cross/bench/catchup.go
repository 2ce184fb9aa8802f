package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// catchUpLimit caps the time spent measuring one backlog. Only senders that are far below the goals reach it.
const catchUpLimit = 40 * time.Second

// catchUp measures how fast a backlog of single-record batches drains after an outage.
func catchUp(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Catch-up", "Each stored batch has one record. franz-go has the same records in memory, and uses gzip. "+
		"Rates and bytes are measured from the first records in Kafka to the last.",
		"link, site", "backlog", "sender", "first record after, s", "records/s", "Cistern is", "% of the link's rate", "bytes per reading")
	for _, link := range p.links {
		for _, nodes := range p.nodes {
			name := link.name + ", " + siteName(nodes)
			backlog := cmp.Or(p.backlog, link.backlog/fullOrQuick(p, 1, 10))
			ours, records, err := p.drainBacklog(ctx, link, nodes, backlog)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			t.row(name, backlog, "Cistern", ours.setup.Seconds(), count(ours.perSecond()), "–", count(ours.percentOf(link.Link)), tenths(ours.bytesPerReading()))
			theirs, err := p.produceBacklog(ctx, link, records)
			if err != nil {
				return fmt.Errorf("%s, franz-go: %w", name, err)
			}
			ratio := ours.perSecond() / theirs.perSecond()
			t.row("", "", "franz-go", theirs.setup.Seconds(), count(theirs.perSecond()), times(ratio), count(theirs.percentOf(link.Link)), tenths(theirs.bytesPerReading()))

			name = "catch-up, " + name
			p.figure(name+": % of the link's rate", ours.percentOf(link.Link), atLeast(90))
			p.figure(name+": bytes per reading", ours.bytesPerReading(), atMost(25))
			p.figure(name+": records/s as a multiple of franz-go", ratio, atLeast(0.9))
			p.comparison.Speed(name, ours.perSecond(), "franz-go", theirs.perSecond())
		}
	}
	return nil
}

// drainBacklog measures how fast Cistern drains a backlog. It also returns the records as they arrived in
// Kafka.
func (p *plan) drainBacklog(ctx context.Context, link referenceLink, nodes, backlog int) (transfer, []arrival, error) {
	c, err := p.newSiteCell(ctx, link.Link, nodes, p.ramDir) // in RAM, because each record costs an fsync
	if err != nil {
		return transfer{}, nil, err
	}
	defer c.close()
	if err := c.buildBacklog(ctx, backlog); err != nil {
		return transfer{}, nil, err
	}
	before := len(c.observer.seen())
	t, err := c.endOutage(ctx, len(c.replay.messages), catchUpLimit)
	if err != nil {
		return t, nil, err
	}
	if err := c.verify(ctx); err != nil {
		return t, nil, err
	}
	return t, c.observer.seen()[before:], nil
}

// buildBacklog warms up the uplink, cuts it, and stores n readings as single-record batches.
func (c *cell) buildBacklog(ctx context.Context, n int) error {
	leader, err := leaderOf(ctx, c.site) // publishing to the leader is fastest
	if err != nil {
		return err
	}
	if err := c.warmUp(ctx, leader); err != nil {
		return err
	}
	c.uplink.Cut()
	return c.replay.publishSerially(ctx, c.replay.next(n))
}

// endOutage restores the uplink and measures the transfer until a total of n records have arrived or limit
// has elapsed.
func (c *cell) endOutage(ctx context.Context, n int, limit time.Duration) (transfer, error) {
	before := len(c.observer.seen())
	start := time.Now()
	c.uplink.Restore(c.upstream)
	if err := c.observer.await(ctx, before+1, hangTimeout); err != nil {
		return transfer{}, err
	}
	arrivals, err := c.awaitArrivals(ctx, n, limit)
	return newTransfer(start, arrivals[before:]), err
}

// produceBacklog measures a fresh franz-go producer that sends the same keys, values, headers and timestamps
// to the same partitions. The producer uses its defaults, except for gzip compression and a buffer large
// enough for all records.
func (p *plan) produceBacklog(ctx context.Context, link referenceLink, backlog []arrival) (transfer, error) {
	c, err := p.newKafkaCell(ctx, link.Link, p.ramDir)
	if err != nil {
		return transfer{}, err
	}
	defer c.close()
	producer, err := kgo.NewClient(kgo.SeedBrokers(c.uplink.Address()), kgo.ProducerBatchCompression(kgo.GzipCompression()),
		kgo.MaxBufferedRecords(len(backlog)), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return transfer{}, err
	}
	defer producer.Close()
	records := make([]*kgo.Record, len(backlog))
	for i, a := range backlog {
		records[i] = &kgo.Record{Topic: a.Topic, Partition: a.Partition, Key: a.Key, Value: a.Value, Headers: a.Headers, Timestamp: a.Timestamp}
	}
	start := time.Now()
	if err := producer.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return transfer{}, err
	}
	if err := c.observer.sync(ctx); err != nil {
		return transfer{}, err
	}
	arrivals := c.observer.seen()
	if !slices.EqualFunc(arrivals, backlog, func(a, b arrival) bool { return bytes.Equal(a.Value, b.Value) }) {
		return transfer{}, fmt.Errorf("the %d records in Kafka differ from the %d that were produced", len(arrivals), len(backlog))
	}
	t := newTransfer(start, arrivals)
	if t.records == 0 && !p.quick {
		return t, fmt.Errorf("all %d records arrived at once, so there is no rate to measure; use a larger -backlog", len(arrivals))
	}
	return t, nil
}
