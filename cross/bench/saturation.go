package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
)

const (
	saturationRounds = 5
	// saturationGoal is the lowest acceptable ratio to the baseline's throughput.
	saturationGoal = 0.95
)

// saturationLoad is a row of the table.
type saturationLoad struct {
	nodes      int
	qos        byte // of the publishers and the subscriber
	subscriber bool
}

var saturationLoads = []saturationLoad{
	{1, 1, false}, {1, 1, true}, {1, 0, false}, {1, 0, true},
	{3, 1, false}, {3, 1, true}, {3, 0, false}, {3, 0, true},
}

func (l saturationLoad) String() string {
	subscriber := "no subscriber"
	if l.subscriber {
		subscriber = "dashboard"
	}
	return fmt.Sprintf("%s, QoS %d, %s", siteName(l.nodes), l.qos, subscriber)
}

// rates are in messages per second.
type rates struct{ committed, delivered float64 }

// saturation compares the maximum throughput of two gateway binaries. Without -baseline, it compares one with itself,
// which shows the noise of the host.
func saturation(ctx context.Context, p *plan) error {
	binary, err := p.gatewayBinary(ctx)
	if err != nil {
		return err
	}
	baseline := cmp.Or(p.baseline, binary)
	shape := load.Load{Clients: 32, InFlight: 32, Size: 256,
		Warmup: fullOrQuick(p, 400*time.Millisecond, 0), Duration: fullOrQuick(p, 2*time.Second, 300*time.Millisecond)}
	t := newTable(p.out, "Saturation", fmt.Sprintf("%d clients publish messages of %d bytes as fast as they can, %d at a time. "+
		"Rates are medians of runs of %v, %d for each binary. The baseline is %s.",
		shape.Clients, shape.Size, shape.InFlight, shape.Duration, p.rounds, cmp.Or(p.baseline, "the same binary")),
		"load", "messages/s", "Cistern", "baseline", "ratio", "ratios of the pairs")
	for _, l := range saturationLoads {
		if !p.selects(l.String()) {
			continue
		}
		ours, theirs, err := interleave(p.rounds, binary, baseline, func(binary string) (rates, error) {
			return p.saturate(ctx, binary, l, shape)
		})
		if err != nil {
			return fmt.Errorf("%s: %w", l, err)
		}
		row := func(first, name string, of func(rates) float64) {
			c := comparePairs(ours, theirs, of)
			t.row(first, name, count(c.ours), count(c.theirs), times(c.ours/c.theirs), fmt.Sprintf("%.2f to %.2f", c.lowest, c.highest))
			if p.baseline != "" {
				p.figure(fmt.Sprintf("saturation, %s: %s ÷ baseline", l, name), c.ours/c.theirs, atLeast(saturationGoal))
			}
		}
		row(l.String(), "committed", func(r rates) float64 { return r.committed })
		if l.subscriber {
			row("", "delivered", func(r rates) float64 { return r.delivered })
		}
	}
	return nil
}

// interleave measures two binaries in the order a b, b a, a b and so on, so that a drift in the host's speed
// affects both alike.
func interleave(rounds int, a, b string, measure func(binary string) (rates, error)) (ofA, ofB []rates, err error) {
	binaries := [2]string{a, b}
	var results [2][]rates
	for round := range rounds {
		for _, i := range []int{round % 2, 1 - round%2} {
			r, err := measure(binaries[i])
			if err != nil {
				return nil, nil, fmt.Errorf("%s: %w", binaries[i], err)
			}
			results[i] = append(results[i], r)
		}
	}
	return results[0], results[1], nil
}

// pairedResult summarizes one rate of interleaved runs.
type pairedResult struct {
	ours, theirs    float64 // medians
	lowest, highest float64 // of the ratios within each pair, which show the noise
}

func comparePairs(ours, theirs []rates, of func(rates) float64) pairedResult {
	var a, b, ratios []float64
	for i := range ours {
		a = append(a, of(ours[i]))
		b = append(b, of(theirs[i]))
		ratios = append(ratios, a[i]/b[i])
	}
	return pairedResult{median(a), median(b), slices.Min(ratios), slices.Max(ratios)}
}

// saturate measures new gateways, so that no run inherits a lagging subscriber or background work.
func (p *plan) saturate(ctx context.Context, binary string, l saturationLoad, shape load.Load) (_ rates, err error) {
	defer syscall.Sync() // the disk must be idle for the next run
	dir, err := os.MkdirTemp(p.dir, "")
	if err != nil {
		return rates{}, err
	}
	defer os.RemoveAll(dir)
	site, err := newLocalSite(binary, dir, l.nodes)
	if err != nil {
		return rates{}, err
	}
	defer site.Close()
	if err := startAll(ctx, site); err != nil {
		return rates{}, err
	}
	// The roles are relative to the leader, because it differs between runs.
	leader, err := leaderOf(ctx, site)
	if err != nil {
		return rates{}, err
	}
	shape.QoS0 = l.qos == 0
	shape.Addresses = []string{leader.Address}
	subscribeAt := leader
	if followers := slices.DeleteFunc(slices.Clone(site.Gateways), func(g *rig.Gateway) bool { return g == leader }); len(followers) > 0 {
		shape.Addresses = append(shape.Addresses, followers[0].Address)
		subscribeAt = followers[1]
	}
	received := func() int64 { return 0 }
	if l.subscriber {
		subscriber, subscribeErr := load.Subscribe(subscribeAt.Address, "#", l.qos)
		if subscribeErr != nil {
			return rates{}, subscribeErr
		}
		defer func() { err = errors.Join(err, subscriber.Close()) }()
		received = subscriber.Received
	}

	type sample struct {
		committed, delivered int64
		at                   time.Time
		err                  error
	}
	var first, last sample
	shape.AtStartAndEnd = func() {
		committed, err := committedRecords(ctx, leader)
		first, last = last, sample{committed, received(), time.Now(), err}
	}
	_, err = load.Run(ctx, shape)
	seconds := last.at.Sub(first.at).Seconds()
	return rates{float64(last.committed-first.committed) / seconds, float64(last.delivered-first.delivered) / seconds}, cmp.Or(err, first.err, last.err)
}

// committedRecords asks the gateway, because QoS 0 has no acknowledgments to count.
func committedRecords(ctx context.Context, leader *rig.Gateway) (n int64, err error) {
	status, err := leader.Status(ctx)
	if err != nil {
		return 0, err
	}
	for stream, partition := range status.Partitions() {
		if stream.IsClientStream() {
			n += partition.HighWatermark
		}
	}
	return n, nil
}

// newLocalSite configures gateways without an upstream in dir, but does not start them.
func newLocalSite(binary, dir string, nodes int) (*rig.Site, error) {
	if nodes == 1 {
		g, err := rig.NewGateway(binary, dir, filepath.Join(dir, "data"), "", "")
		return &rig.Site{Gateway: g, Gateways: []*rig.Gateway{g}}, err
	}
	binaries := rig.Binaries{Cistern: binary}
	site, err := rig.NewLocalSite(binaries, nodes, dir)
	for i := 0; i < nodes && err == nil; i++ {
		_, err = site.AddMember(binaries, nodes, "")
	}
	return site, err
}

// startAll starts the gateways, and waits until each acknowledges messages and all replicas are in sync.
func startAll(ctx context.Context, site *rig.Site) error {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	for _, g := range site.Gateways {
		if err := g.Start(ctx); err != nil {
			return err
		}
	}
	for _, g := range site.Gateways {
		if err := load.AwaitAck(ctx, g.Address); err != nil {
			return err
		}
	}
	if len(site.Gateways) == 1 {
		return nil
	}
	return site.AwaitInSync(ctx)
}
