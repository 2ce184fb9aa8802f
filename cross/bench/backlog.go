package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"cistern/agent/status"
	"cistern/cross/load"
	"cistern/cross/rig"
	"cistern/gossip/retry"
)

// backlog measures the resident memory of a gateway with and without a backlog: idle, with
// publishing clients, and while it drains.
func backlog(ctx context.Context, p *plan) error {
	programs, err := rig.BuildPrograms(ctx, filepath.Join(p.dir, "bin"))
	if err != nil {
		return err
	}
	sizes, each := []int64{0, 4 << 30}, 4*time.Second
	if p.quick {
		sizes, each = []int64{0, 64 << 20}, 500*time.Millisecond
	}
	t := newTable(p.out, "Resident memory of the agent", "Highest value during each step, in MB.",
		"backlog MiB", "started", "16 clients × 100/s", "128 clients × 32 in flight", "draining")
	for _, bytes := range sizes {
		row, err := residentRow(ctx, p, programs, bytes, each)
		if err != nil {
			return err
		}
		t.row(row...)
	}
	return nil
}

// residentRow measures a gateway with this backlog, and returns the row of the table.
func residentRow(ctx context.Context, p *plan, programs rig.Programs, bytes int64, each time.Duration) ([]string, error) {
	s := filledStore{filepath.Join(p.dir, "agent"), bytes}
	defer os.RemoveAll(s.Dir)
	if err := s.fill(ctx); err != nil {
		return nil, err
	}
	site, err := rig.StartSite(ctx, programs, filepath.Join(s.Dir, "store"), "")
	if err != nil {
		return nil, err
	}
	defer site.Close()
	site.Uplink.Cut()

	row := []string{fmt.Sprint(bytes >> 20)}
	publish := func(l load.Load) func(context.Context) error {
		l.Addresses, l.Size, l.Duration = []string{site.Gateway.Address}, 256, each
		return func(ctx context.Context) error { _, err := load.Run(ctx, l); return err }
	}
	for _, step := range []func(context.Context) error{
		func(ctx context.Context) error { return retry.Sleep(ctx, each/2) },
		publish(load.Load{Clients: 16, InFlight: 1, Rate: 100}),
		publish(load.Load{Clients: 128, InFlight: 32}),
		func(ctx context.Context) error { return drainFor(ctx, site, drainTime) },
	} {
		rss, err := residentWhile(ctx, site.Gateway.Process(), step)
		if err != nil {
			return nil, err
		}
		row = append(row, fmt.Sprintf("%.1f", float64(rss)/1e6))
	}
	return row, nil
}

// drainTime is longer than the retry interval of the uplink.
const drainTime = 12 * time.Second

// drainFor drains for this time, or until there is no backlog.
func drainFor(ctx context.Context, site *rig.Site, d time.Duration) error {
	before, err := site.Gateway.Status(ctx)
	if err != nil {
		return err
	}
	site.Uplink.Restore(site.Centre.Address())
	limited, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	var last *status.Document
	_ = site.Gateway.AwaitDrained(limited, func(now *status.Document) { last = now })
	if last == nil || last.Uplink.Bytes <= before.Uplink.Bytes {
		return fmt.Errorf("nothing was drained in %s", d)
	}
	return ctx.Err()
}

// residentWhile calls do and returns the highest resident memory of the process meanwhile.
func residentWhile(ctx context.Context, p *rig.Process, do func(context.Context) error) (int64, error) {
	done := make(chan error, 1)
	go func() { done <- do(ctx) }()
	ticks := time.NewTicker(20 * time.Millisecond)
	defer ticks.Stop()
	var highest int64
	for {
		u, err := p.Usage()
		if err != nil {
			return 0, err
		}
		highest = max(highest, u.RSS)
		select {
		case err := <-done:
			return highest, err
		case <-ticks.C:
		}
	}
}
