package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
)

const (
	// hangTimeout is how long to wait before assuming a hang. It is generous enough for a busy host.
	hangTimeout  = 2 * time.Minute
	pollInterval = 5 * time.Millisecond
)

// arrival is a record that the observer has read from the upstream.
type arrival struct {
	*kgo.Record // for an MQTT broker, only Key (the topic) and Value are set
	at          time.Time
	traffic     rig.Traffic // the link's traffic counters at that time
}

// observer reads from the upstream, bypassing the link, and stores each record with the time at which it
// became readable.
type observer struct {
	traffic func() rig.Traffic          // of the link
	sync    func(context.Context) error // waits until everything now in the upstream has been observed
	stop    func()

	mu       sync.Mutex
	arrivals []arrival
}

// add stores records that were read at the same time.
func (o *observer) add(records ...*kgo.Record) {
	at := time.Now()
	traffic := o.traffic()
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range records {
		o.arrivals = append(o.arrivals, arrival{r, at, traffic})
	}
}

// seen returns the arrivals so far. The caller must not modify them.
func (o *observer) seen() []arrival {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clip(o.arrivals)
}

// await waits until a total of n records have arrived. It returns context.DeadlineExceeded if that takes
// longer than limit.
func (o *observer) await(ctx context.Context, n int, limit time.Duration) error {
	if err := poll(ctx, limit, func() bool { return len(o.seen()) >= n }); err != nil {
		return fmt.Errorf("%d of %d records have arrived: %w", len(o.seen()), n, err)
	}
	return nil
}

func poll(ctx context.Context, limit time.Duration, done func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for !done() {
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

// awaitListening waits until a newly started process accepts connections.
func awaitListening(ctx context.Context, address string, p *rig.Process) error {
	err := poll(ctx, hangTimeout, func() bool {
		c, err := net.Dial("tcp", address)
		if err == nil {
			c.Close()
		}
		return err == nil
	})
	if err != nil {
		return fmt.Errorf("nothing is listening on %s: %w\n%s", address, err, p.Output())
	}
	return nil
}

// awaitArrivals waits until a total of n records have arrived, and returns those that crossed the simulated
// link. If that takes longer than limit, it sets timedOut and removes the link's delay, so that a slow sender
// can still be verified.
func (c *cell) awaitArrivals(ctx context.Context, n int, limit time.Duration) ([]arrival, error) {
	err := c.observer.await(ctx, n, limit)
	overLink := c.observer.seen()
	if errors.Is(err, context.DeadlineExceeded) {
		c.timedOut = true
		c.uplink.SetLink(rig.Link{})
		err = c.observer.await(ctx, n, hangTimeout)
	}
	return overLink[:min(n, len(overLink))], err
}

// awaitDrained waits until the gateways have no backlog.
func (c *cell) awaitDrained(ctx context.Context) error {
	if c.site == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	if len(c.site.Gateways) == 1 { // a standalone gateway's partitions have no leader, which AwaitView would wait for
		return c.site.Gateway.AwaitDrained(ctx, nil)
	}
	if _, err := c.site.AwaitView(ctx, 10*pollInterval, (*rig.View).Drained, nil); err != nil {
		return fmt.Errorf("the backlog is not drained: %w", err)
	}
	return nil
}

// compare waits until no more records can arrive, compares the upstream's records with what was published,
// and sets the arrival time of each message.
func (c *cell) compare(ctx context.Context) (rig.Result, error) {
	if err := c.awaitDrained(ctx); err != nil {
		return rig.Result{}, err
	}
	if err := c.observer.sync(ctx); err != nil {
		return rig.Result{}, fmt.Errorf("reading the upstream to its end: %w", err)
	}
	arrivals := c.observer.seen()
	byPayload := make(map[string]*message, len(c.replay.messages)) // unique, since a payload contains its topic and sequence number
	for _, m := range c.replay.messages {
		byPayload[string(m.payload)] = m
	}
	for _, a := range arrivals {
		if m := byPayload[string(a.Value)]; m != nil && m.arrived.IsZero() {
			m.arrived = a.at
		}
	}
	return c.replay.ledger.Compare(func(visit func(topic string, payload []byte)) error {
		for _, a := range arrivals {
			visit(string(a.Key), a.Value)
		}
		return nil
	})
}

// verify calls compare and returns an error unless every reading arrived exactly once, in order per topic.
func (c *cell) verify(ctx context.Context) error {
	result, err := c.compare(ctx)
	if err != nil {
		return err
	}
	return checkExactlyOnce(result)
}

func checkExactlyOnce(r rig.Result) error {
	if r.OK() && r.Arrived == r.Published {
		return nil
	}
	return fmt.Errorf("%d readings were published and %d arrived: %d lost, %d duplicated, %d out of order, %d changed; first: %s",
		r.Published, r.Arrived, r.Lost, r.Duplicated, r.Reordered, r.Invented, r.Example)
}

// transfer is the measurement of a backlog crossing the link.
//
// The measured interval starts when the first records are readable upstream and ends when the last one is.
// Those first records and their bytes are not counted, so connection setup is excluded for every kind of
// sender.
type transfer struct {
	setup    time.Duration // from the sender's start or the end of the outage until the interval starts
	interval time.Duration
	records  int
	traffic  rig.Traffic
}

func newTransfer(start time.Time, arrivals []arrival) transfer {
	if len(arrivals) == 0 {
		return transfer{}
	}
	first, last := arrivals[0], arrivals[len(arrivals)-1]
	t := transfer{setup: first.at.Sub(start), interval: last.at.Sub(first.at), traffic: last.traffic.Since(first.traffic)}
	for _, a := range arrivals {
		if a.at.After(first.at) {
			t.records++
		}
	}
	return t
}

// The following methods return NaN if all records of the transfer arrived at once.

func (t transfer) perSecond() float64       { return float64(t.records) / t.interval.Seconds() }
func (t transfer) bytesPerReading() float64 { return float64(t.traffic.Total()) / float64(t.records) }

// percentOf returns the percentage of the link's upstream bandwidth that the transfer used.
func (t transfer) percentOf(l rig.Link) float64 {
	return 100 * 8 * float64(t.traffic.Sent) / t.interval.Seconds() / float64(l.BitsPerSecond)
}
