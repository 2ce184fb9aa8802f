package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
	"cistern/segstore"
	"cistern/segstore/vfs"
)

// filledStore describes a store in Dir/data that holds a backlog.
type filledStore struct {
	Dir   string
	Bytes int64 // size of the backlog
}

// storeSlack is extra space that keeps the store from recycling segments.
const storeSlack = 64 << 20

// fill empties the directory and creates the store in it, using a child process that is killed with SIGKILL.
func (s filledStore) fill(ctx context.Context) error {
	if err := os.RemoveAll(s.Dir); err != nil {
		return err
	}
	if _, err := runInChild[filledStore, string](ctx, "fill", s); err == nil || ctx.Err() != nil {
		return fmt.Errorf("the child that fills the store was not killed: %v", ctx.Err())
	}
	return nil
}

// fillStore fills a store and kills its own process during an append.
func fillStore(s filledStore) (string, error) {
	j, err := newJournal(JournalParams{Dir: s.Dir, Partitions: 1}, vfs.OS, s.Bytes+storeSlack)
	if err != nil {
		return "", err
	}
	if err := j.fill(int(s.Bytes)); err != nil {
		return "", err
	}
	go func() { _ = j.fill(prefillRecord) }()
	return "", syscall.Kill(os.Getpid(), syscall.SIGKILL)
}

// startupTime measures how long it takes to open a store whose process was killed during an append.
func startupTime(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Startup after kill -9", "When run as root, the page cache is dropped first.", "stored MiB", "ms")
	for _, bytes := range fullOrQuick(p, []int64{1 << 30, 4 << 30}, []int64{64 << 20}) {
		s := filledStore{filepath.Join(p.dir, "gateway"), bytes}
		if err := s.fill(ctx); err != nil {
			return err
		}
		syscall.Sync()
		_ = os.WriteFile("/proc/sys/vm/drop_caches", []byte("3"), 0)
		store, err := segstore.Open(segstore.Config{Dir: filepath.Join(s.Dir, "data"), MaxBytes: bytes + storeSlack})
		if err != nil {
			return err
		}
		took := millis(store.Opened().Took)
		p.figure(fmt.Sprintf("opening %d GiB after kill -9, ms", bytes>>30), took, atMost(float64(50+2*(bytes>>30))))
		t.row(bytes>>20, took)
		if err := errors.Join(store.Close(), os.RemoveAll(s.Dir)); err != nil {
			return err
		}
	}
	return nil
}

// memory measures the resident memory of a gateway with and without a backlog: while idle, while clients
// publish, and while it drains.
func memory(ctx context.Context, p *plan) error {
	t := newTable(p.out, "Memory", "Peak resident memory of the gateway during each step, in MB.",
		"backlog MiB", "after startup", "16 clients × 100/s", "128 clients × 32 in flight", "draining")
	for _, bytes := range []int64{0, fullOrQuick[int64](p, 4<<30, 64<<20)} {
		rss, _, err := measureBacklog(ctx, p, bytes, load.Load{Clients: 16, InFlight: 1, Rate: 100}, load.Load{Clients: 128, InFlight: 32})
		if err != nil {
			return err
		}
		t.row(bytes>>20, count(rss[0]), count(rss[1]), count(rss[2]), count(rss[3]))
	}
	return nil
}

// drainMemory measures the throughput and resident memory of a gateway while it drains a large backlog.
func drainMemory(ctx context.Context, p *plan) error {
	t := newTable(p.out, "A large backlog", "A gateway drains batches of 256 KiB to a stub broker.", "backlog MiB", "MB/s", "memory above idle, MB")
	backlog := fullOrQuick[int64](p, 4<<30, 64<<20)
	rss, got, err := measureBacklog(ctx, p, backlog)
	if err != nil {
		return err
	}
	if got.Stored > backlog+backlog/10 { // allow 10% for batch headers and status reports
		return fmt.Errorf("%d MiB arrived for a backlog of %d MiB: records were resent", got.Stored>>20, backlog>>20)
	}
	p.figure(fmt.Sprintf("memory to drain %d MiB, MB above idle", got.Stored>>20), rss[1]-rss[0], atMost(16))
	t.row(got.Stored>>20, count(got.bytesPerSecond()/1e6), rss[1]-rss[0])
	return nil
}

// measureBacklog starts a gateway with a backlog of the given size and its uplink down. It returns the
// gateway's peak resident memory in MB for each phase: idle, under each load, and while draining all records
// to a stub broker.
func measureBacklog(ctx context.Context, p *plan, bytes int64, loads ...load.Load) (rss []float64, got brokerStats, err error) {
	s := filledStore{filepath.Join(p.dir, "gateway"), bytes}
	defer os.RemoveAll(s.Dir)
	broker, brokerErr := newStubBroker()
	uplink, uplinkErr := rig.NewUplink()
	if err := errors.Join(brokerErr, uplinkErr, s.fill(ctx)); err != nil {
		return nil, got, err
	}
	defer broker.close()
	defer uplink.Close()
	broker.advertise(uplink.Address())
	g, err := p.startGateway(ctx, s.Dir, uplink.Address(), "")
	if err != nil {
		return nil, got, err
	}
	defer g.Kill()
	step := func(do func() error) {
		peak, stepErr := peakRSSDuring(g.Process(), do)
		rss = append(rss, float64(peak)/1e6)
		err = errors.Join(err, stepErr)
	}
	phase := fullOrQuick(p, 4*time.Second, 500*time.Millisecond)
	step(func() error { return retry.Sleep(ctx, phase) })
	for _, l := range loads {
		l.Addresses = []string{g.Address}
		l.Size = 256
		l.Duration = phase
		step(func() error { _, err := load.Run(ctx, l); return err })
	}
	uplink.Restore(broker.address())
	step(func() error { return g.AwaitDrained(ctx, nil) })
	return rss, broker.take(), err
}

// peakRSSDuring calls do and returns the peak resident memory of the process during the call.
func peakRSSDuring(p *rig.Process, do func() error) (peak int64, err error) {
	done := make(chan error, 1)
	go func() { done <- do() }()
	for ticks := time.Tick(20 * time.Millisecond); ; {
		u, err := p.Usage()
		if err != nil {
			return 0, err
		}
		peak = max(peak, u.RSS)
		select {
		case err := <-done:
			return peak, err
		case <-ticks:
		}
	}
}
