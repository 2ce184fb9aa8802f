package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/smallboard"
	"cistern/segstore"
)

// A gateway writes each new segment twice, because it first fills it with zeros. Without repacking, a growing
// backlog always needs new segments, so the baseline would lose for that reason alone. To keep the comparison
// strict, both sides reuse segments allocated by a prefill. The baseline drops its oldest records beyond 64
// MiB, which is also the usual size of the journal with repacking.
const (
	repackingConfig = "[storage]\nmax_bytes = \"1GiB\"\n"
	baselineConfig  = "[storage]\nmax_bytes = \"64MiB\"\n[[stream]]\nname = \"mqtt\"\nwhen_full = \"drop_oldest\"\n"
	prefillReadings = 24_000 // one per commit: 94 MiB

	baselineWarmUp  = 10 * time.Second
	repackingWarmUp = 100 * time.Second // the journal grows until the first repacked segments are freed, a minute after their pass
)

// contender is one side of the comparison.
type contender struct {
	binary, config string
	warmUp         time.Duration
}

// repacking measures the cost of repacking by comparing against a binary that lacks it. The uplink is down,
// so all records are retained.
func repacking(ctx context.Context, p *plan) error {
	if p.baseline == "" {
		fmt.Fprintln(p.out, "\nCost of repacking: not measured (requires -baseline).")
		return nil
	}
	program, err := p.gatewayBinary(ctx)
	if err != nil {
		return err
	}
	if err := p.steadyCost(ctx, program); err != nil {
		return err
	}
	return p.saturatedCost(ctx, program)
}

func (p *plan) steadyCost(ctx context.Context, program string) error {
	t := newTable(p.out, "Cost of repacking", "Bytes are counted at the block device and include ext4 overhead.",
		"host", "readings/s", "seconds", "segments repacked", "new slots", "bytes written per commit: baseline", "with repacking", "ratio", "PUBACK p99 ms: baseline", "with repacking", "ratio")
	rates := []int{100, 1000}
	if p.rate > 0 {
		rates = []int{p.rate}
	}
	for _, m := range []hostFactory{{"small board", newBoardHost}, {"this host", newLoopHost}} {
		for _, rate := range rates {
			// At either rate the run fills at least 16 segments, enough for two repacking passes.
			s := steadyLoad{m, rate, fullOrQuick(p, max(90*time.Second, 17_000*time.Second/time.Duration(rate)), 2*time.Second)}
			old, err := p.measureSteady(ctx, s, contender{p.baseline, baselineConfig, baselineWarmUp})
			if err != nil {
				return fmt.Errorf("%s, %d readings/s, baseline: %w", m.name, rate, err)
			}
			ours, err := p.measureSteady(ctx, s, contender{program, repackingConfig, repackingWarmUp})
			if err != nil {
				return fmt.Errorf("%s, %d readings/s: %w", m.name, rate, err)
			}
			writes := ours.bytesPerCommit / old.bytesPerCommit
			p99 := ours.p99.Seconds() / old.p99.Seconds()
			t.row(m.name, rate, count(s.duration.Seconds()), ours.repacked, ours.newSlots, count(old.bytesPerCommit), count(ours.bytesPerCommit), fmt.Sprintf("%.3f", writes),
				millis(old.p99), millis(ours.p99), p99)
			name := fmt.Sprintf("repacking, %s, %d/s: ", m.name, rate)
			p.figure(name+"bytes written, as a multiple", writes, atMost(1.05))
			p.figure(name+"PUBACK p99, as a multiple", p99, atMost(1.1))
		}
	}
	return nil
}

// hostFactory creates a host whose disk has I/O counters.
type hostFactory struct {
	name string
	make func() (*testHost, error)
}

type testHost struct {
	dir           string
	commandPrefix []string
	counters      func() (rig.Counters, error)
	close         func()
}

func newBoardHost() (*testHost, error) {
	b, err := smallboard.New()
	if err != nil {
		return nil, err
	}
	return &testHost{b.Dir, b.CommandPrefix, b.Counters, b.Close}, nil
}

func newLoopHost() (*testHost, error) {
	d, err := rig.NewDisk(2000 << 20)
	if err != nil {
		return nil, err
	}
	return &testHost{d.Dir, nil, d.Counters, d.Close}, nil
}

type steadyLoad struct {
	host     hostFactory
	rate     int
	duration time.Duration
}

type steadyResult struct {
	// Bytes are counted per commit, not per reading, because a slower gateway has more readings in each
	// commit and would appear to write less.
	bytesPerCommit float64
	p99            time.Duration
	repacked       int64 // segments
	newSlots       int64 // slots that the journal grew by, each of which was filled with zeros
}

func (p *plan) measureSteady(ctx context.Context, s steadyLoad, c contender) (r steadyResult, err error) {
	dir, err := os.MkdirTemp(p.ramDir, "")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)
	g, err := startOffline(ctx, c.binary, dir, c.config)
	if err != nil {
		return r, err
	}
	defer g.Kill()
	devices := newReplay(p.data.Multiply(s.rate / shopRate))
	defer devices.disconnect()
	if err := devices.connect(g.Address); err != nil {
		return r, err
	}
	if err := devices.publishSerially(ctx, devices.next(fullOrQuick(p, prefillReadings, 100))); err != nil {
		return r, err
	}

	m, err := s.host.make()
	if err != nil {
		return r, err
	}
	defer m.close()
	defer g.Kill() // must run before m.close
	if err := moveGateway(ctx, g, m.dir, m.commandPrefix); err != nil {
		return r, err
	}
	if err := devices.connect(g.Address); err != nil {
		return r, err
	}
	if err := devices.publishAt(ctx, s.rate, devices.next(s.rate*fullOrQuick(p, int(c.warmUp/time.Second), 1))); err != nil {
		return r, err
	}
	messages := devices.next(s.rate * int(s.duration/time.Second))
	before, err := countWrites(ctx, g, m)
	if err != nil {
		return r, err
	}
	if err := devices.publishAt(ctx, s.rate, messages); err != nil {
		return r, err
	}
	after, err := countWrites(ctx, g, m)
	return steadyResult{
		bytesPerCommit: float64(after.deviceBytes-before.deviceBytes) / float64(after.commits-before.commits),
		p99:            percentile(messages, 99, (*message).pubackTime),
		newSlots:       after.slots - before.slots,
		repacked:       after.repacked - before.repacked,
	}, err
}

type writeCounts struct{ deviceBytes, commits, repacked, slots int64 }

func countWrites(ctx context.Context, g *rig.Gateway, m *testHost) (writeCounts, error) {
	d, err := g.Status(ctx)
	if err != nil {
		return writeCounts{}, err
	}
	syscall.Sync()
	device, err := m.counters()
	s := &d.Storage
	return writeCounts{device.BytesWritten, s.Commits, s.RepackedSegments, (s.TotalBytes - s.PackedBytes) / segstore.DefaultSegmentBytes}, err
}

// startOffline starts a standalone gateway whose uplink is down.
func startOffline(ctx context.Context, program, dir, config string) (*rig.Gateway, error) {
	unreachable, err := rig.FreeAddress()
	if err != nil {
		return nil, err
	}
	g, err := rig.NewGateway(program, dir, filepath.Join(dir, "data"), unreachable, config)
	if err != nil {
		return nil, err
	}
	if err := g.Start(ctx); err != nil {
		return nil, err
	}
	if err := awaitListening(ctx, g.Address, g.Process()); err != nil {
		g.Kill()
		return nil, err
	}
	return g, nil
}

// saturatedCost compares the maximum throughput of fresh gateways with default settings on the host's disk.
// The two binaries run alternately.
func (p *plan) saturatedCost(ctx context.Context, program string) error {
	rounds := fullOrQuick(p, 5, 1)
	duration := fullOrQuick(p, 10*time.Second, time.Second/2)
	t := newTable(p.out, "Saturated throughput", fmt.Sprintf("Messages of 256 bytes; the median of %d rounds of %s.", rounds, duration),
		"clients × in flight", "messages/s: baseline", "with repacking", "ratio")
	for _, l := range []load.Load{{Clients: maxDevices, InFlight: 1}, {Clients: 128, InFlight: 32}} {
		l.Size = 256
		l.Warmup = duration / 10
		l.Duration = duration
		var rates [2][]float64
		for range rounds {
			for i, binary := range []string{p.baseline, program} {
				rate, err := p.measureSaturated(ctx, l, binary)
				if err != nil {
					return err
				}
				rates[i] = append(rates[i], rate)
			}
		}
		name := fmt.Sprintf("%d × %d", l.Clients, l.InFlight)
		old := median(rates[0])
		ours := median(rates[1])
		t.row(name, count(old), count(ours), ours/old)
		p.figure("repacking, "+name+": saturated throughput, as a multiple", ours/old, atLeast(0.95))
	}
	return nil
}

func (p *plan) measureSaturated(ctx context.Context, l load.Load, program string) (perSecond float64, err error) {
	dir, err := os.MkdirTemp(p.dir, "")
	if err != nil {
		return 0, err
	}
	defer syscall.Sync() // so that the disk is idle for the next round
	defer os.RemoveAll(dir)
	g, err := startOffline(ctx, program, dir, "")
	if err != nil {
		return 0, err
	}
	defer g.Kill()
	l.Addresses = []string{g.Address}
	r, err := load.Run(ctx, l)
	return r.PerSecond(), err
}
