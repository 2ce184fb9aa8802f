package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/smallboard"
	"cistern/gossip/base/chans"
)

const (
	boardBacklog = 100_000 // readings; at one page each, several times the board's memory
	boardRate    = 100     // readings per second that the devices publish during the run
)

// onSmallBoard measures a CPU-bound drain: its throughput, its memory use, and its effect on the PUBACK
// latency of devices.
func onSmallBoard(ctx context.Context, p *plan) error {
	board, err := smallboard.New()
	if err != nil {
		fmt.Fprintf(p.out, "\n### Small board\n\n--- SKIP: %v.\n", err)
		return nil
	}
	caption := fmt.Sprintf("%s A standalone gateway drains single-record batches over LTE, while devices publish %d readings/s.", board, boardRate)
	board.Close() // each row creates its own board when it needs one
	t := newTable(p.out, "Small board", caption, "backlog", "timestamps", "records/s", "% of the link", "peak RSS MiB", "PUBACK p99 ms: uplink down", "draining", "ratio")

	large := cmp.Or(p.backlog, boardBacklog/fullOrQuick(p, 1, 10))
	var results []boardResult
	for _, row := range []boardRow{{backlog: (large + 3) / 4}, {backlog: large}, {backlog: large, hasDeviceTimes: true}} {
		r, err := p.measureBoard(ctx, row)
		if err != nil {
			return fmt.Errorf("backlog of %d: %w", row.backlog, err)
		}
		timestamps := "arrival"
		if row.hasDeviceTimes {
			timestamps = "payload"
		}
		t.row(row.backlog, timestamps, count(r.perSecond()), count(r.percentOf(rig.LTE)), tenths(r.peakMiB),
			tenths(millis(r.idleP99)), tenths(millis(r.drainingP99)), r.slowdown())
		results = append(results, r)
	}
	p.figure("small board: records/s from single-record batches", results[1].perSecond(), atLeast(10_000))
	p.figure("small board: use of the link with times from the payloads, as a multiple", results[2].percentOf(rig.LTE)/results[1].percentOf(rig.LTE), atLeast(0.9))
	p.figure("small board: peak RSS with four times the backlog, as a multiple", results[1].peakMiB/results[0].peakMiB, atMost(1.1))
	p.figure("small board: PUBACK p99 while draining, as a multiple", results[1].slowdown(), atMost(2))
	return nil
}

type boardRow struct {
	backlog        int
	hasDeviceTimes bool // the stream has the option time
}

type boardResult struct {
	transfer
	peakMiB              float64
	idleP99, drainingP99 time.Duration // PUBACK latency
}

func (r boardResult) slowdown() float64 { return r.drainingP99.Seconds() / r.idleP99.Seconds() }

func (p *plan) measureBoard(ctx context.Context, row boardRow) (r boardResult, err error) {
	// The board's SD card can only store 200 single-record commits per second, so build the backlog
	// elsewhere.
	c, err := p.newSiteCell(ctx, rig.LTE, 1, p.ramDir)
	if err != nil {
		return r, err
	}
	defer c.close()
	if row.hasDeviceTimes {
		if _, err := c.site.Gateway.Run("config", "set", "stream.mqtt.time=/time"); err != nil {
			return r, err
		}
	}
	if err := c.buildBacklog(ctx, row.backlog); err != nil {
		return r, err
	}
	board, err := smallboard.New()
	if err != nil {
		return r, err
	}
	defer board.Close()
	g := c.site.Gateway
	defer g.Kill() // before the board is closed
	if err := moveGateway(ctx, g, board.Dir, board.CommandPrefix); err != nil {
		return r, err
	}
	if err := c.replay.connect(g.Address); err != nil {
		return r, err
	}

	// Ignore the first second, when the gateway has only just started.
	idle := c.replay.next(boardRate * fullOrQuick(p, 11, 2))
	if err := c.replay.publishAt(ctx, boardRate, idle); err != nil {
		return r, err
	}
	r.idleP99 = percentile(idle[boardRate:], 99, (*message).pubackTime)

	var draining []*message
	if r.transfer, draining, err = c.drainUnderLoad(ctx); err != nil {
		return r, err
	}
	if len(draining) > 0 {
		r.drainingP99 = percentile(draining, 99, (*message).pubackTime)
	}
	usage, err := g.Process().Usage()
	if err != nil {
		return r, err
	}
	r.peakMiB = mib(usage.PeakRSS)
	return r, c.verify(ctx)
}

// drainUnderLoad ends the outage while the devices keep publishing. It returns the transfer and the messages
// that were published during its measured interval.
func (c *cell) drainUnderLoad(ctx context.Context) (t transfer, during []*message, err error) {
	stored := len(c.replay.messages)
	start := time.Now()
	drained := make(chan struct{})
	published := make(chan error)
	go func() {
		var err error
		for err == nil && !chans.IsReady(drained) {
			err = c.replay.publishAt(ctx, boardRate, c.replay.next(boardRate))
		}
		published <- err
	}()
	t, err = c.endOutage(ctx, stored, catchUpLimit)
	close(drained)
	err = errors.Join(err, <-published)
	during = slices.DeleteFunc(slices.Clone(c.replay.messages[stored:]), func(m *message) bool {
		at := m.sent.Sub(start)
		return at < t.setup || at > t.setup+t.interval
	})
	return t, during, err
}

// moveGateway moves a gateway's data directory into dir, evicts it from the page cache, and restarts the
// gateway with the given command prefix.
func moveGateway(ctx context.Context, g *rig.Gateway, dir string, commandPrefix []string) error {
	if err := g.Terminate(); err != nil {
		return err
	}
	moved := filepath.Join(dir, "data")
	if err := moveDir(ctx, g.Data, moved); err != nil {
		return err
	}
	if err := os.Symlink(moved, g.Data); err != nil {
		return err
	}
	if err := evictDir(moved); err != nil {
		return err
	}
	g.CommandPrefix = commandPrefix
	if err := g.Start(ctx); err != nil {
		return err
	}
	return awaitListening(ctx, g.Address, g.Process())
}
