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
	// hangTimeout is long enough for a busy machine.
	hangTimeout  = 2 * time.Minute
	pollInterval = 5 * time.Millisecond
)

// arrival is a record that the observer has read from the upstream.
type arrival struct {
	*kgo.Record // from an MQTT broker, only Key (the topic) and Value
	at          time.Time
	traffic     rig.Traffic // of the link at that time
}

// observer reads the upstream beside the link, and keeps each record with the time when it became readable.
type observer struct {
	uplink *rig.Uplink
	sync   func(context.Context) error // returns when all that the upstream has now is observed
	stop   func()

	mu       sync.Mutex
	arrivals []arrival
}

// add adds records that were read together.
func (o *observer) add(records ...*kgo.Record) {
	at, traffic := time.Now(), o.uplink.Traffic()
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range records {
		o.arrivals = append(o.arrivals, arrival{r, at, traffic})
	}
}

// seen returns the arrivals so far. The caller must not change them.
func (o *observer) seen() []arrival {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clip(o.arrivals)
}

// await returns when n records have arrived in all. After limit it returns context.DeadlineExceeded.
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

// awaitListening returns when a process that has just started accepts connections.
func awaitListening(ctx context.Context, address string, p *rig.Process) error {
	err := poll(ctx, hangTimeout, func() bool {
		c, err := net.Dial("tcp", address)
		if err == nil {
			c.Close()
		}
		return err == nil
	})
	if err != nil {
		return fmt.Errorf("nothing listens on %s: %w\n%s", address, err, p.Output())
	}
	return nil
}

// awaitArrivals waits until n records have arrived in all, and returns those that took the link. After limit it
// sets cutShort and removes the link's delay, so that a slow sender can be verified too.
func (c *cell) awaitArrivals(ctx context.Context, n int, limit time.Duration) ([]arrival, error) {
	err := c.observer.await(ctx, n, limit)
	overLink := c.observer.seen()
	if errors.Is(err, context.DeadlineExceeded) {
		c.cutShort = true
		c.uplink.SetLink(rig.Link{})
		err = c.observer.await(ctx, n, hangTimeout)
	}
	return overLink[:min(n, len(overLink))], err
}

// awaitDrained returns when the gateways have nothing left to send.
func (c *cell) awaitDrained(ctx context.Context) error {
	if c.site == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	if len(c.site.Gateways) == 1 { // its partitions have no leader for a view to wait for
		return c.site.Gateway.AwaitDrained(ctx, nil)
	}
	if _, err := c.site.AwaitView(ctx, 10*pollInterval, (*rig.View).Drained, nil); err != nil {
		return fmt.Errorf("the backlog is not drained: %w", err)
	}
	return nil
}

// compare waits until no more records can come, compares the upstream with what was published, and
// sets the arrival time of each message.
func (c *cell) compare(ctx context.Context) (rig.Result, error) {
	if err := c.awaitDrained(ctx); err != nil {
		return rig.Result{}, err
	}
	if err := c.observer.sync(ctx); err != nil {
		return rig.Result{}, fmt.Errorf("reading the upstream to its end: %w", err)
	}
	arrivals := c.observer.seen()
	byPayload := make(map[string]*message, len(c.replay.messages)) // a payload has its topic and number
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

// verify is compare with an error unless every reading has arrived exactly once, ordered per topic.
func (c *cell) verify(ctx context.Context) error {
	result, err := c.compare(ctx)
	if err != nil {
		return err
	}
	return checkExactlyOnce(result)
}

func checkExactlyOnce(r rig.Result) error {
	if r.Good() && r.Arrived == r.Published {
		return nil
	}
	return fmt.Errorf("%d readings were published and %d arrived: %d lost, %d duplicated, %d out of order, %d changed; first: %s",
		r.Published, r.Arrived, r.Lost, r.Duplicated, r.Disordered, r.Invented, r.Example)
}

// transfer is the measurement of a backlog that crosses the link.
//
// Its interval begins when the first records are readable at the upstream, and ends when the last one is. These
// first records and their bytes are not counted. So the interval has no connection setup, whoever the sender is.
type transfer struct {
	setup    time.Duration // from the start of the sender, or the end of the outage, to the interval
	interval time.Duration
	records  int
	traffic  rig.Traffic
}

func newTransfer(began time.Time, arrivals []arrival) transfer {
	if len(arrivals) == 0 {
		return transfer{}
	}
	first, last := arrivals[0], arrivals[len(arrivals)-1]
	t := transfer{setup: first.at.Sub(began), interval: last.at.Sub(first.at), traffic: last.traffic.Since(first.traffic)}
	for _, a := range arrivals {
		if a.at.After(first.at) {
			t.records++
		}
	}
	return t
}

// The figures of a transfer are NaN if all its records arrived at once.

func (t transfer) perSecond() float64 { return float64(t.records) / t.interval.Seconds() }
func (t transfer) bytesEach() float64 { return float64(t.traffic.Total()) / float64(t.records) }

// percentOf returns how much of the link's rate toward the upstream was used.
func (t transfer) percentOf(l rig.Link) float64 {
	return 100 * 8 * float64(t.traffic.Sent) / t.interval.Seconds() / float64(l.BitsPerSecond)
}
