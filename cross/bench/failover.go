package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/cross/internal/rig"
)

// failover replays the whole data set through a three-node site, cutting the uplink and killing the leader
// along the way.
func failover(ctx context.Context, p *plan) error {
	readings := min(len(p.data.Readings), fullOrQuick(p, len(p.data.Readings), 5000))
	rate := cmp.Or(p.rate, 1000)
	t := newTable(p.out, "Outage and failover", fmt.Sprintf("A three-node site receives %d readings/s. The uplink is down from 20 %% to 50 %% of the readings. "+
		"When the backlog starts to arrive, the leader is killed with SIGKILL; it is restarted at 80 %%. "+
		"The devices are connected to the other two gateways, so none has to resend, which with QoS 1 could store a reading twice.", rate),
		"link", "readings", "in Kafka", "lost", "duplicated", "out of order", "backlog at the kill", "longest PUBACK, ms", "drained after the last PUBACK, s", "bytes per reading")
	for _, link := range p.links {
		r, err := p.measureFailover(ctx, link, readings, rate)
		if err != nil {
			return fmt.Errorf("%s: %w", link.name, err)
		}
		t.row(link.name, r.Published, r.Arrived, r.Lost, r.Duplicated, r.Reordered, r.backlogAtKill, count(millis(r.longestPuback)), r.tail, tenths(r.bytesPerReading))
		if err := checkExactlyOnce(r.Result); err != nil {
			return fmt.Errorf("%s: %w", link.name, err)
		}
		p.figure("failover, "+link.name+": readings that arrived exactly once, ordered per topic", float64(r.Arrived), atLeast(float64(readings)))
	}
	return nil
}

type failoverResult struct {
	rig.Result
	backlogAtKill   int64
	longestPuback   time.Duration
	tail            string // seconds from the last PUBACK to the last record in Kafka
	bytesPerReading float64
}

func (p *plan) measureFailover(ctx context.Context, link referenceLink, readings, rate int) (r failoverResult, err error) {
	c, err := p.newSiteCell(ctx, link.Link, 3, p.dir)
	if err != nil {
		return r, err
	}
	defer c.close()
	leader, err := leaderOf(ctx, c.site)
	if err != nil {
		return r, err
	}
	followers := slices.DeleteFunc(slices.Clone(c.site.Gateways), func(g *rig.Gateway) bool { return g == leader })
	if err := c.warmUp(ctx, followers...); err != nil {
		return r, err
	}

	messages := c.replay.next(readings - 1)
	running, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var devices sync.WaitGroup
	devices.Go(func() {
		if err := c.replay.publishAt(running, rate, messages); err != nil {
			fail(err)
		}
	})
	if r.backlogAtKill, err = c.injectFaults(running, leader, readings); err != nil {
		fail(err)
	}
	devices.Wait()
	if err := context.Cause(running); err != nil {
		return r, err
	}

	published := time.Now()
	// If readings were lost, this wait fails without saying which ones, so the result of the comparison takes
	// precedence over its error.
	_, waitErr := c.awaitArrivals(ctx, readings, hangTimeout)
	r.tail = tenths(time.Since(published).Seconds())
	if c.timedOut {
		r.tail = "≥ " + r.tail
	}
	if r.Result, err = c.compare(ctx); err != nil {
		return r, errors.Join(waitErr, err)
	}
	r.longestPuback = percentile(c.replay.messages, 100, (*message).pubackTime)
	r.bytesPerReading = float64(c.uplink.Traffic().Total()) / float64(readings)
	return r, nil
}

// injectFaults injects each fault when the devices have made enough progress. It returns the size of the
// backlog when the leader was killed.
func (c *cell) injectFaults(ctx context.Context, leader *rig.Gateway, readings int) (backlog int64, err error) {
	acked := func() int64 { return c.replay.ledger.Tally().Acked }
	awaitPercent := func(percent int) error {
		return c.replay.ledger.AwaitAcked(ctx, int64(readings)*int64(percent)/100-acked())
	}
	if err := awaitPercent(20); err != nil {
		return 0, err
	}
	c.uplink.Cut()
	if err := awaitPercent(50); err != nil {
		return 0, err
	}
	before := len(c.observer.seen())
	c.uplink.Restore(c.upstream)
	if err := c.observer.await(ctx, min(before+1, readings), hangTimeout); err != nil {
		return 0, err
	}
	// Kafka now holds records whose acknowledgment is still in flight, which is the hardest case for the next
	// leader.
	if current, err := leaderOf(ctx, c.site); err != nil || current != leader {
		return 0, cmp.Or(err, errors.New("the leader changed before the kill, perhaps because the host is overloaded; run it again"))
	}
	leader.Kill()
	backlog = acked() - int64(len(c.observer.seen()))
	if err := awaitPercent(80); err != nil {
		return 0, err
	}
	return backlog, leader.Start(ctx)
}
