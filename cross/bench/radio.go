package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
)

const (
	trickleRate  = 10              // readings per second
	billedSpan   = 8 * time.Minute // a multiple of the interval between status reports
	settleTime   = 45 * time.Second
	month        = 30 * 24 * time.Hour
	radioBacklog = 300_000 // readings; more than all windows can carry
)

// radioScenario is one table of the "radio" section, with a row for each sender.
type radioScenario struct {
	name, caption string
	columns       []string
	link          rig.Link
	senders       []sender // the peers are compared with the first
	measure       func(*radioCell, context.Context) (radioResult, error)
	figure        string // what radioResult.figure is
	goal          bound
	runsAlone     bool // it needs the CPU, whereas the others mostly wait
}

type radioResult struct {
	columns   []any
	figure    float64
	perSecond float64 // records of a backlog; 0 if there was none
}

var radioScenarios = []radioScenario{{
	name: "trickle", caption: "Ten readings per second on LTE.",
	columns: []string{"IP bytes per reading", "MB a month", "p99 ms"},
	link:    rig.LTE, measure: (*radioCell).trickle,
	senders: []sender{standalone, manyPartitions, threeNodes, franzGo, mosquittoBridge},
	figure:  "IP bytes per reading", goal: atMost(100),
}, {
	name: "idle", caption: "No readings after the first, on LTE.",
	columns: []string{"MB a month"},
	link:    rig.LTE, measure: (*radioCell).idle,
	senders: []sender{standalone, threeNodes, toMQTT, franzGo, mosquittoBridge},
	figure:  "MB a month", goal: atMost(40),
}, {
	name: "managed", caption: "No readings after the first, on LTE, with TLS, SCRAM and [downlink].",
	columns: []string{"MB a month", "with eight changes in each report"},
	link:    rig.LTE, measure: (*radioCell).idleCard,
	senders: []sender{card, deniedCard},
	figure:  "MB a month", goal: atMost(60),
}, {
	name: "windows", caption: "A backlog on satellite, with 30 s of coverage after every 100 s without.",
	columns: []string{"first record after, s", "useful % of each window", "records per window"},
	link:    rig.Satellite, measure: (*radioCell).windows,
	senders: []sender{standalone, oldBacklog, franzGo, mosquittoBridge},
	figure:  "useful % of the worst window", goal: atLeast(60),
}, {
	name: "loss", caption: "A backlog on LTE that loses 1 % of the packets in each direction.",
	columns: []string{"records/s", "useful % of the link's rate", "IP bytes per reading"},
	link:    rig.LTE, measure: (*radioCell).loss, runsAlone: true,
	senders: []sender{standalone, franzGo, mosquittoBridge},
	figure:  "useful % of the link's rate", goal: atLeast(80),
}}

// radio measures what a carrier bills, and how much of a lossy or intermittent link a backlog gets.
func radio(ctx context.Context, p *plan) error {
	cells, err := p.chooseRadioCells()
	if err != nil {
		return err
	}
	if _, err := p.gatewayBinary(ctx); err != nil {
		return err
	}
	stop, err := p.observeSites(ctx, cells)
	if err != nil {
		return err
	}
	defer stop()
	group, groupCtx := errgroup.WithContext(ctx)
	for _, c := range cells {
		if !c.scenario.runsAlone {
			group.Go(func() error { return c.run(groupCtx) })
		}
	}
	if err := group.Wait(); err != nil {
		return err
	}
	var t table
	var first *radioCell // of the table
	for _, c := range cells {
		s := c.scenario
		if s.runsAlone {
			if err := c.run(ctx); err != nil {
				return err
			}
		}
		if first == nil || first.scenario.name != s.name {
			first = c
			caption := fmt.Sprintf("%s The site's default congestion control is %s.", s.caption, c.radio.CongestionControl)
			t = newTable(p.out, "Radio: "+s.name, caption, slices.Concat([]string{"sender"}, s.columns, []string{"duplicates"})...)
		}
		t.row(slices.Concat([]any{c.sender}, c.result.columns, []any{c.duplicates})...)
		switch {
		case !c.sender.isPeer():
			p.figure(fmt.Sprintf("radio, %s: %s", c, s.figure), c.result.figure, s.goal)
		case first.sender.isPeer(): // -row has left nothing to compare with
		case c.result.perSecond > 0:
			p.comparison.Speed("radio, "+s.name, first.result.perSecond, string(c.sender), c.result.perSecond)
		case s.goal.kind == "at most":
			p.comparison.Cost("radio, "+s.name, "IP bytes", first.result.figure, string(c.sender), c.result.figure)
		}
	}
	return nil
}

// chooseRadioCells returns a cell for each row that -row selects.
func (p *plan) chooseRadioCells() (cells []*radioCell, err error) {
	var all []string
	for _, scenario := range radioScenarios {
		for _, sender := range scenario.senders {
			if sender.isCard() && p.standin { // it has no listener with TLS
				continue
			}
			c := &radioCell{plan: p, scenario: scenario, sender: sender, siteName: fmt.Sprint("site-", len(all))}
			all = append(all, c.String())
			if p.selects(c.String()) {
				cells = append(cells, c)
			}
		}
	}
	if len(cells) == 0 {
		return nil, fmt.Errorf("-row matches none of these rows:\n%s", strings.Join(all, "\n"))
	}
	return cells, nil
}

func (c *radioCell) trickle(ctx context.Context) (radioResult, error) {
	perSecond, messages, err := c.bill(ctx, trickleRate, settleTime, billedSpan)
	if err != nil {
		return radioResult{}, err
	}
	each := perSecond / trickleRate
	latency := percentile(messages, 99, (*message).uplinkTime)
	return radioResult{figure: each, columns: []any{count(each), count(monthlyMB(perSecond)), count(millis(latency))}}, nil
}

func (c *radioCell) idle(ctx context.Context) (radioResult, error) {
	perSecond, _, err := c.bill(ctx, 0, settleTime, billedSpan)
	return radioResult{figure: monthlyMB(perSecond), columns: []any{tenths(monthlyMB(perSecond))}}, err
}

func monthlyMB(bytesPerSecond float64) float64 { return bytesPerSecond * month.Seconds() / 1e6 }

// bill publishes rate readings per second. It returns the IP bytes per second in both directions and the messages,
// both without the time that the sender gets to settle.
func (c *radioCell) bill(ctx context.Context, rate int, fullSettle, fullSpan time.Duration) (perSecond float64, messages []*message, err error) {
	settle := fullOrQuick(c.plan, fullSettle, time.Second)
	span := fullOrQuick(c.plan, fullSpan, 3*time.Second)
	for _, phase := range []time.Duration{settle, span} {
		messages = c.replay.next(rate * int(phase/time.Second))
		start := time.Now()
		before := c.radio.Traffic()
		if err := c.replay.publishAt(ctx, rate, messages); err != nil {
			return 0, nil, err
		}
		if err := retry.Sleep(ctx, phase-time.Since(start)); err != nil {
			return 0, nil, err
		}
		perSecond = float64(c.radio.Traffic().Since(before).Total()) / phase.Seconds()
	}
	_, err = c.finish(ctx)
	return perSecond, messages, err
}

func (c *radioCell) windows(ctx context.Context) (r radioResult, err error) {
	gap := fullOrQuick(c.plan, 100*time.Second, time.Second)
	length := fullOrQuick(c.plan, 30*time.Second, 3*time.Second)
	lostAt := time.Now()
	if err := c.storeBacklog(ctx); err != nil {
		return r, err
	}
	starts := make([]time.Time, fullOrQuick(c.plan, 4, 1))
	for i := range starts {
		c.radio.Set(rig.Conditions{NoCoverage: true})
		if err := retry.Sleep(ctx, gap-time.Since(lostAt)); err != nil {
			return r, err
		}
		starts[i] = time.Now()
		c.radio.Set(rig.Conditions{Link: c.scenario.link})
		if err := retry.Sleep(ctx, length); err != nil {
			return r, err
		}
		lostAt = time.Now()
	}
	arrivals, err := c.finish(ctx)
	if err != nil {
		return r, err
	}
	if arrivals[len(arrivals)-1].at.Before(lostAt) && !c.plan.quick {
		return r, fmt.Errorf("%d readings did not fill all windows; use a larger -backlog", len(arrivals))
	}
	var delays, shares []string
	r.figure = 100
	for _, start := range starts {
		window := arrivedWithin(arrivals, start, length)
		delay := "–"
		share := c.usefulPercent(window, length)
		if len(window) > 0 {
			delay = tenths(window[0].at.Sub(start).Seconds())
		}
		delays = append(delays, delay)
		shares = append(shares, count(share))
		r.figure = min(r.figure, share)
		r.perSecond += float64(len(window)) / length.Seconds() / float64(len(starts))
	}
	r.columns = []any{strings.Join(delays, ", "), strings.Join(shares, ", "), count(r.perSecond * length.Seconds())}
	return r, nil
}

func (c *radioCell) loss(ctx context.Context) (r radioResult, err error) {
	limit := fullOrQuick(c.plan, 20*time.Second, time.Second)
	if err := c.storeBacklog(ctx); err != nil {
		return r, err
	}
	before := len(c.observer.seen())
	c.radio.Set(rig.Conditions{Link: c.scenario.link, Loss: 0.01})
	if err := c.observer.await(ctx, before+1, hangTimeout); err != nil {
		return r, err
	}
	_ = c.observer.await(ctx, len(c.replay.messages), limit) // a slow sender is measured by what has arrived
	arrivals, err := c.finish(ctx)
	if err != nil {
		return r, err
	}
	start := arrivals[before].at
	arrivals = arrivedWithin(arrivals, start, limit)
	t := newTransfer(start, arrivals)
	r.figure = c.usefulPercent(arrivals[len(arrivals)-t.records:], t.interval)
	r.perSecond = t.perSecond()
	r.columns = []any{count(r.perSecond), count(r.figure), tenths(t.bytesPerReading())}
	return r, nil
}

func arrivedWithin(arrivals []arrival, start time.Time, length time.Duration) []arrival {
	compare := func(a arrival, t time.Time) int { return a.at.Compare(t) }
	from, _ := slices.BinarySearchFunc(arrivals, start, compare)
	to, _ := slices.BinarySearchFunc(arrivals, start.Add(length), compare)
	return arrivals[from:to]
}

// usefulPercent returns the size of the records as a percentage of what the link can carry in the interval. The size
// is computed from the records, so retransmissions, repeated requests and small batches earn a sender nothing.
func (c *radioCell) usefulPercent(arrivals []arrival, interval time.Duration) float64 {
	size := 0
	if c.sender.usesMQTT() {
		const publishOverhead = 6 // bytes: fixed header, topic length and packet ID
		for _, a := range arrivals {
			size += publishOverhead + len(a.Key) + len(a.Value)
		}
	} else {
		for batch := range slices.Chunk(arrivals, 1000) {
			size += gzipBatchBytes(batch)
		}
	}
	return 100 * 8 * float64(size) / interval.Seconds() / float64(c.scenario.link.BitsPerSecond)
}

// gzipBatchBytes returns the size of the records in a Kafka batch with gzip.
func gzipBatchBytes(batch []arrival) int {
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	for i, a := range batch {
		r := kmsg.Record{OffsetDelta: int32(i), TimestampDelta64: a.Timestamp.Sub(batch[0].Timestamp).Milliseconds(), Key: a.Key, Value: a.Value}
		for _, h := range a.Headers {
			r.Headers = append(r.Headers, kmsg.Header(h))
		}
		r.Length = int32(len(r.AppendTo(nil)) - 1) // without the length itself
		_, _ = w.Write(r.AppendTo(nil))            // a bytes.Buffer can't fail
	}
	_ = w.Close()
	return compressed.Len()
}
