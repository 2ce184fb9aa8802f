package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"cistern/cross/rig"
	"cistern/gossip/retry"
)

// drainMemory measures the resident memory of a gateway while it drains a large backlog.
func drainMemory(ctx context.Context, p *plan) error {
	programs, err := rig.BuildPrograms(ctx, filepath.Join(p.dir, "bin"))
	if err != nil {
		return err
	}
	bytes := int64(4 << 30)
	if p.quick {
		bytes = 64 << 20
	}
	t := newTable(p.out, "A long backlog", "The agent drains its store to a stub of a broker, in batches of 256 KiB. The table shows the highest resident memory.",
		"backlog MiB", "idle, MB", "draining, MB", "difference, MB", "MB/s", "CPU of the agent, µs/KiB")
	for _, n := range []int64{bytes / 16, bytes} {
		row, err := drainedRow(ctx, p, programs, n)
		if err != nil {
			return err
		}
		t.row(row...)
	}
	return nil
}

// idleTime is how long the gateway is measured without a drain.
const idleTime = 3 * time.Second

// drainedRow measures a gateway that drains this backlog, and returns the row of the table.
func drainedRow(ctx context.Context, p *plan, programs rig.Programs, bytes int64) ([]string, error) {
	s := filledStore{filepath.Join(p.dir, "agent"), bytes}
	defer os.RemoveAll(s.Dir)
	if err := s.fill(ctx); err != nil {
		return nil, err
	}
	broker, err := newStubBroker()
	if err != nil {
		return nil, err
	}
	defer broker.close()
	uplink, err := rig.NewUplink()
	if err != nil {
		return nil, err
	}
	defer uplink.Close()
	broker.advertise(uplink.Address())
	g, err := rig.NewGateway(programs.Cistern, s.Dir, filepath.Join(s.Dir, "store"), uplink.Address(), "")
	if err != nil {
		return nil, err
	}
	if err := g.Start(ctx); err != nil {
		return nil, err
	}
	defer g.Kill()
	idle, err := residentWhile(ctx, g.Process(), func(ctx context.Context) error { return retry.Sleep(ctx, idleTime) })
	if err != nil {
		return nil, err
	}
	before, err := g.Process().Usage()
	if err != nil {
		return nil, err
	}
	uplink.Restore(broker.address())
	draining, err := residentWhile(ctx, g.Process(), func(ctx context.Context) error { return g.AwaitDrained(ctx, nil) })
	if err != nil {
		return nil, err
	}
	after, err := g.Process().Usage()
	if err != nil {
		return nil, err
	}
	got := broker.take()
	p.figure(fmt.Sprintf("memory to drain %d MiB, MB more than idle", got.Stored>>20), float64(draining-idle)/1e6, atMost(16))
	return []string{fmt.Sprint(got.Stored >> 20), fmt.Sprintf("%.1f", float64(idle)/1e6), fmt.Sprintf("%.1f", float64(draining)/1e6),
		fmt.Sprintf("%.1f", float64(draining-idle)/1e6), fmt.Sprintf("%.0f", float64(got.Stored)/1e6/got.Last.Sub(got.First).Seconds()),
		fmt.Sprintf("%.2f", float64((after.CPU-before.CPU).Microseconds())/(float64(got.Stored)/1024))}, nil
}
