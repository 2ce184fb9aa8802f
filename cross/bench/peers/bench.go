package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/smallboard"
	"cistern/gossip/base/retry"
)

const payloadBytes = 256

// bench holds the settings shared by all measurements, and the resulting comparison.
type bench struct {
	dir        string
	binaries   map[string]string // path of each binary, by name
	warmup     time.Duration     // warm-up time for a cell that publishes messages
	settle     time.Duration     // delay before measuring a cell that publishes no messages
	duration   time.Duration     // duration of each cell
	comparison rig.Comparison
}

// result is the measurement of one server under one load.
type result struct {
	load.Result
	cell          cell
	server        server
	startTime     time.Duration
	before, after counters
	err           error // if not nil, the measurements are invalid
}

// cpu returns the total CPU time of all processes, in seconds.
func (r *result) cpu() float64     { return (r.after.CPU - r.before.CPU).Seconds() }
func (r *result) seconds() float64 { return r.after.at.Sub(r.before.at).Seconds() }

// packetsPerSecond returns the packet rate, or -1 if packets were not counted.
func (r *result) packetsPerSecond() float64 {
	if r.after.packets < 0 {
		return -1
	}
	return float64(r.after.packets-r.before.packets) / r.seconds()
}

func (r *result) failure() string {
	if errors.Is(r.err, errOutOfMemory) {
		return errOutOfMemory.Error()
	}
	return "failed"
}

// run measures and prints a table. It continues after a cell fails, and returns the errors of all cells.
func (b *bench) run(ctx context.Context, t table) (err error) {
	fmt.Printf("\n### %s\n\n", t.title)
	h := host{dir: b.dir}
	if t.onBoard {
		board, err := smallboard.New()
		if err != nil {
			fmt.Printf("--- SKIP: %v.\n", err)
			return nil
		}
		defer board.Close()
		fmt.Println(board)
		h = host{dir: board.Dir, commandPrefix: board.CommandPrefix}
	}
	fmt.Println(t.caption)
	t.printHeader()
	for _, row := range t.rows {
		if ctx.Err() != nil {
			break
		}
		err = errors.Join(err, b.runRow(ctx, h, t, row))
	}
	return err
}

func (b *bench) runRow(ctx context.Context, h host, t table, row row) (err error) {
	var results []*result
	for _, s := range row.servers {
		r := &result{cell: row.cell, server: s}
		if row.cell.clients == 0 {
			r.err = inNetworkNamespace(h, func(h host) error { return b.measure(ctx, h, r) })
		} else {
			r.err = b.measure(ctx, h, r)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if r.err != nil && !errors.Is(r.err, errOutOfMemory) {
			err = errors.Join(err, fmt.Errorf("%s, %s, %s: %w", t.name, r.cell, s.name, r.err))
		}
		results = append(results, r)
		t.printRow(r, results[0])
	}
	for _, ours := range results {
		for _, peer := range results {
			if ours.server.binary == cistern && peer.server.binary != cistern && peer.err == nil {
				b.compare(t, ours, peer)
			}
		}
	}
	return err
}

// compare adds the metrics that matter for the cell's load to the comparison.
func (b *bench) compare(t table, ours, peer *result) {
	name := fmt.Sprint(t.name, " ", ours.cell)
	if ours.server.name != cistern {
		name += " of " + ours.server.name
	}
	cost := func(kind string, value func(*result) float64) {
		b.comparison.Cost(name, kind, value(ours), peer.server.name, value(peer))
	}
	switch {
	case ours.err != nil:
		b.comparison.Speed(name+", "+ours.failure(), 0, peer.server.name, 1)
	case ours.cell.clients == 0:
		name = "idle site"
		cost("packets", (*result).packetsPerSecond)
		cost("CPU", (*result).cpu)
	case ours.cell.inFlight == 0:
		name = fmt.Sprint(ours.cell.clients, " connections")
		cost("memory", func(r *result) float64 { return float64(r.before.RSS) })
		cost("CPU", (*result).cpu)
	case ours.cell.rate > 0:
		cost("median latency", func(r *result) float64 { return r.Percentile(50).Seconds() })
	default:
		b.comparison.Speed(name, ours.PerSecond(), peer.server.name, peer.PerSecond())
	}
}

// measure starts r.server, runs the load r.cell against it, and stores the measurements in r. It removes the
// server's data afterward.
func (b *bench) measure(ctx context.Context, h host, r *result) error {
	p, err := newProcesses(h, b.binaries[r.server.binary])
	if err != nil {
		return err
	}
	defer p.stop()
	start := time.Now()
	if err := r.server.start(ctx, p); err != nil {
		return p.annotate(fmt.Errorf("starting: %w", err))
	}
	r.startTime = time.Since(start)

	// This is called twice. The second call moves the counters from the first into r.before.
	atStartAndEnd := func() { r.before, r.after = r.after, p.counters() }
	switch c := r.cell; {
	case c.clients == 0:
		_ = retry.Sleep(ctx, b.settle) // the next Sleep returns the error
		atStartAndEnd()
		err = retry.Sleep(ctx, b.duration)
		atStartAndEnd()
	case c.inFlight == 0:
		err = load.Idle(ctx, p.addresses[0], c.clients, b.settle, b.duration, atStartAndEnd)
	default:
		r.Result, err = load.Run(ctx, load.Load{
			Addresses: p.addresses, Clients: c.clients, InFlight: c.inFlight, Size: payloadBytes,
			Rate: float64(c.rate), Warmup: b.warmup, Duration: b.duration, AtStartAndEnd: atStartAndEnd,
		})
	}
	return p.annotate(errors.Join(err, r.after.err))
}
