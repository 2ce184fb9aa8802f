package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/segstore"
)

// wearServer is a kind of server that a wearLoad can run against.
type wearServer struct {
	name     string
	isPeer   bool
	supports func(wearLoad) bool
	measure  func(context.Context, *wearRun) (wearResult, error)
}

func (p *plan) cisternServer(name, binary string) wearServer {
	return wearServer{
		name:     name,
		supports: func(wearLoad) bool { return true },
		measure:  func(ctx context.Context, w *wearRun) (wearResult, error) { return p.cisternWear(ctx, w, binary) },
	}
}

func (p *plan) natsServer() wearServer {
	// NATS flushes for each message, so with slow flushes it can't keep up with several devices.
	keepsUp := func(l wearLoad) bool { return l.flush == 0 || l.devices == 1 }
	return wearServer{name: "NATS", isPeer: true, supports: keepsUp, measure: p.natsWear}
}

func (p *plan) mosquittoServer() wearServer {
	isStandalone := func(l wearLoad) bool { return l.nodes == 1 }
	return wearServer{name: "Mosquitto", isPeer: true, supports: isStandalone, measure: p.mosquittoWear}
}

// prepareWear builds the binaries, and checks for the tools that the loads need.
func (p *plan) prepareWear(ctx context.Context, loads []wearLoad) error {
	if slices.ContainsFunc(loads, func(l wearLoad) bool { return l.flush > 0 }) {
		if _, err := exec.LookPath("strace"); err != nil {
			return fmt.Errorf("the rows with slow flushes need strace; install it, or select other rows with -row: %w", err)
		}
	}
	if _, err := p.gatewayBinary(ctx); err != nil {
		return err
	}
	if err := rig.Build(ctx, ".", p.dir, "cistern/cross/internal/fakekafka/standin"); err != nil {
		return err
	}
	return p.buildNATS(ctx)
}

// commandPrefix returns the prefix for the command line of each node.
func (l wearLoad) commandPrefix() []string {
	if l.flush == 0 {
		return nil
	}
	return rig.DelayFlushesPrefix(l.flush)
}

func (p *plan) cisternWear(ctx context.Context, w *wearRun, binary string) (r wearResult, err error) {
	site, err := p.startWearGateways(ctx, w, binary)
	if err != nil {
		return r, err
	}
	defer site.Close()
	for _, g := range site.Gateways {
		if err := awaitListening(ctx, g.Address, g.Process()); err != nil {
			return r, err
		}
		w.addresses = append(w.addresses, g.Address)
		w.processes = append(w.processes, g.Process())
	}
	if w.partitions >= w.nodes {
		if err := awaitAllLead(ctx, site); err != nil {
			return r, err
		}
	}
	if r, err = w.measure(ctx); err != nil {
		return r, err
	}
	return r, errors.Join(r.deliveryErr, verifyDrained(ctx, site.Upstream, r.all))
}

// awaitAllLead waits until each gateway leads a partition.
func awaitAllLead(ctx context.Context, site *rig.Site) error {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	var leads map[string]int
	err := rig.Poll(ctx, func() bool {
		leads, _ = site.Gateway.Leads(ctx) // an error counts as no leaders
		return len(leads) == len(site.Gateways)
	})
	if err != nil {
		return fmt.Errorf("not every gateway leads a partition: %v: %w", leads, err)
	}
	return nil
}

// verifyDrained checks that the messages reach the upstream exactly once and in order.
func verifyDrained(ctx context.Context, upstream *rig.Upstream, messages []*message) error {
	err := poll(ctx, hangTimeout, func() bool {
		n, _ := upstream.Count(ctx, kafkaTopic) // an error counts as 0
		return n >= int64(len(messages))
	})
	if err != nil {
		return fmt.Errorf("readings are missing upstream: %w", err)
	}
	result, err := upstream.Compare(ctx, newLedger(messages, messages), kafkaTopic)
	if err != nil {
		return err
	}
	return checkExactlyOnce(result)
}

// newLedger returns a ledger in which the published messages may arrive, and the expected ones must.
func newLedger(published, expected []*message) *rig.Ledger {
	ledger := rig.NewLedger()
	for _, m := range published {
		ledger.Published(m.topic, m.seq, m.payload)
	}
	for _, m := range expected {
		ledger.Acked(m.topic, m.seq)
	}
	return ledger
}

func (p *plan) startWearGateways(ctx context.Context, w *wearRun, binary string) (*rig.Site, error) {
	binaries := rig.Binaries{Cistern: binary, Upstream: filepath.Join(p.dir, "standin")}
	config := fmt.Sprintf("[storage]\ndaily_write_budget = \"%dGB\"\n", budgetGB)
	if w.partitions > 0 {
		config += fmt.Sprintf("[[stream]]\nname = %q\npartitions = %d\n", kafkaTopic, w.partitions)
	}
	newDataDir := func() (string, error) {
		dir, err := w.addDisk()
		if err == nil && w.spent {
			err = spendAllowance(dir)
		}
		return dir, err
	}
	delayFlushes := func(g *rig.Gateway) error {
		g.CommandPrefix = w.commandPrefix()
		return nil
	}
	if w.nodes == 1 {
		dir, err := newDataDir()
		if err != nil {
			return nil, err
		}
		return rig.StartSite(ctx, binaries, dir, config, delayFlushes)
	}
	return rig.StartMembers(ctx, binaries, w.nodes, config, delayFlushes, func(g *rig.Gateway) error {
		dir, err := newDataDir()
		if err != nil {
			return err
		}
		return os.Symlink(dir, g.Data)
	})
}

// spendAllowance creates a store that has used up its allowance of four daily budgets, as ingest.Budget records it.
// If that format changes, the row misses its goal.
func spendAllowance(dir string) error {
	store, err := segstore.Open(segstore.Config{Dir: dir})
	if err != nil {
		return err
	}
	store.State().Put("budget/spent", fmt.Append(nil, int64(4*budgetGB*1e9)))
	return store.Close()
}

// natsWear measures NATS JetStream. A subscriber that is offline makes it keep the readings.
func (p *plan) natsWear(ctx context.Context, w *wearRun) (r wearResult, err error) {
	routes := make([]string, w.nodes)
	for i := range routes {
		if routes[i], err = rig.FreeAddress(); err != nil {
			return r, err
		}
	}
	for _, route := range routes {
		dir, err := w.addDisk()
		if err != nil {
			return r, err
		}
		cluster := ""
		if w.nodes > 1 {
			cluster = fmt.Sprintf("cluster { name: bench, listen: %q, routes: [nats://%s] }\n", route, strings.Join(routes, ", nats://"))
		}
		process, address, err := p.runNATS(fmt.Sprintf("jetstream { store_dir: %q, sync_interval: always }\n%s", dir, cluster), w.nodes, w.commandPrefix()...)
		if err != nil {
			return r, err
		}
		defer process.Kill()
		w.addresses = append(w.addresses, address)
		w.processes = append(w.processes, process)
	}
	starting, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	for _, address := range w.addresses {
		if err := load.AwaitAck(starting, address); err != nil {
			return r, err
		}
	}
	if err := addOfflineSubscriber(w.addresses[0]); err != nil {
		return r, err
	}
	return w.measure(ctx)
}

// mosquittoWear measures a Mosquitto that stores no readings.
func (p *plan) mosquittoWear(ctx context.Context, w *wearRun) (r wearResult, err error) {
	dir, err := w.addDisk()
	if err != nil {
		return r, err
	}
	c := &cell{replay: newReplay(p.data)}
	defer c.close()
	if c.dir, err = os.MkdirTemp(p.dir, ""); err != nil {
		return r, err
	}
	address, err := mqttCase{inflight: defaultInflight}.startMosquitto(ctx, c, mosquittoPersistence(dir), w.commandPrefix()...)
	if err != nil {
		return r, err
	}
	w.addresses = []string{address}
	w.processes = c.brokers
	return w.measure(ctx)
}
