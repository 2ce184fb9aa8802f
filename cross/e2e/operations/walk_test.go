//go:build e2e

package operations

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
)

// stream is the stream of all records.
const stream = metadata.DefaultStream

// walk is a sequence of random operations, with its gateways, upstream and devices.
type walk struct {
	programs  rig.Binaries
	dir       string
	disks     bool // each gateway has its own file system, for power cuts; needs root
	uplink    *rig.Uplink
	connected bool // the uplink is not cut
	upstream  *rig.Upstream
	ledger    *rig.Ledger
	gateways  []*gateway     // by ID
	images    []string       // directories holding disk images
	backup    string         // directory holding the upstream's backup, or ""
	upstreams int            // number of times the upstream was replaced
	keys      map[string]int // number of key changes by site

	isRestored bool                   // the upstream was restored from its backup
	finished   time.Time              // when all records had arrived
	reports    map[string]*api.Report // the last ones upstream, by key

	isTrickling atomic.Bool // see trickle

	oracle
	seenAtUpstream records // at the current upstream, now or earlier
	excused        map[guarantees.Exception]int

	notes  []string // commands that were run because of warnings
	status string   // context that explains the faults at the end
	log    []string // output of all processes that have exited
}

func newWalk(p rig.Binaries, dir string) *walk {
	return &walk{programs: p, dir: dir, disks: os.Getenv("CISTERN_OPERATIONS_DISKS") != "", ledger: rig.NewLedger(), keys: map[string]int{},
		oracle: newOracle(), seenAtUpstream: records{}}
}

// begin starts the upstream and gateway a.
func (w *walk) begin(ctx context.Context) (err error) {
	if w.uplink, err = rig.NewUplink(); err != nil {
		return err
	}
	w.upstream = w.newUpstream()
	if err := w.upstream.Start(); err != nil {
		return err
	}
	w.connect()
	g, err := w.newGateway("a")
	if err != nil {
		return err
	}
	return g.start(ctx)
}

// close kills all processes.
func (w *walk) close() {
	for _, g := range w.gateways {
		if g.isOn {
			g.Kill()
		}
		g.device.stop()
		if g.disk != nil {
			g.disk.Close()
		}
	}
	if w.uplink != nil {
		w.uplink.Close()
	}
	if w.upstream != nil {
		w.upstream.Kill()
	}
}

func (w *walk) gateway(id string) *gateway {
	i := slices.IndexFunc(w.gateways, func(g *gateway) bool { return g.id == id })
	if i < 0 {
		return nil
	}
	return w.gateways[i]
}

// allStatus returns the output of "cistern status" of all running gateways.
func (w *walk) allStatus() string {
	var all []string
	for _, g := range w.gateways {
		if g.isOn {
			all = append(all, g.statusText())
		}
	}
	return strings.Join(all, "\n\n")
}

// allOutput kills all gateways and returns the output of all processes.
func (w *walk) allOutput() string {
	for _, g := range w.gateways {
		if g.isOn {
			g.Kill()
			g.isOn = false
			g.keepLog()
		}
	}
	return strings.Join(w.log, "\n\n")
}
