package fullstack

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"cistern/agent"
	"cistern/agent/health"
	hostprocess "cistern/agent/host/process"
	"cistern/agent/servers"
	agentsite "cistern/agent/site"
	"cistern/agent/streams"
	"cistern/agent/uplink"
	"cistern/bridge/downlink"
	"cistern/cross/sim/overlay"
	"cistern/firmware/board"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
	"cistern/segstore/table"
	"cistern/segstore/vfs/vfstest"
)

// gateway holds the state that outlives a process.
type gateway struct {
	s          *site
	name       string
	ip         netip.Addr
	flushTime  time.Duration // the longest flush of its disk
	diskBytes  int64
	budget     string        // daily_write_budget
	clockError time.Duration // how far its wall clock is ahead

	poweredAt      time.Time         // zero while it has no power
	process        *process          // nil while it is down
	disk           *vfstest.PowerCut // the journal of the running process, or of the next one
	starts         int
	isEmpty        bool // it has a new disk, and none of the site's metadata yet
	cut            map[*gateway]bool
	outages        int // number of uplink outages in progress
	troubles       troubles
	leadsRaftSince time.Time // as last sampled; zero if it does not

	isUnplugged       bool // the floor can't reach it
	blocksSitePort    bool // a firewall drops the connections that others make to it
	dropsLargePackets bool // of all site port connections from and to it
}

func newGateway(s *site, n int) *gateway {
	return &gateway{s: s, name: string(rune('A' + n)), ip: netip.AddrFrom4([4]byte{10, 0, 0, byte(1 + n)}), diskBytes: s.diskBytes, budget: noBudget, disk: newJournalDisk(), cut: map[*gateway]bool{}}
}

func (g *gateway) String() string             { return g.name }
func (g *gateway) hasPower() bool             { return !g.poweredAt.IsZero() }
func (g *gateway) dataDir() string            { return overlay.Dir + "/" + g.name }
func (g *gateway) address(port uint16) string { return netip.AddrPortFrom(g.ip, port).String() }

// running returns the gateway's process, or nil unless it has opened its parts.
func (g *gateway) running() *process {
	if p := g.process; p != nil && p.isOpen {
		return p
	}
	return nil
}

// serving returns the gateway's process, or nil unless it accepts clients.
func (g *gateway) serving() *process {
	if p := g.running(); p != nil && p.servers.AdmitsClients() {
		return p
	}
	return nil
}

// process is one run of [agent.Run]. It implements overlay.Host.
type process struct {
	startedAt time.Time // it does nothing in this instant, in which its predecessor may still run

	overlay.Process
	*nic
	s      *site
	g      *gateway
	log    *slog.Logger
	config configVariant
	start  int // counts the gateway's processes

	ctx                context.Context
	terminate          context.CancelFunc // SIGTERM
	isLosingPower      bool               // it has had the power-fail signal
	hasStoppedReplicas bool
	dead               chan struct{}

	pause freeze // of all goroutines
	stall freeze // of the disk

	faultyFS        *vfstest.Faulty
	hadBrokenDisk   bool
	brokenDisks     int       // number of such faults in progress
	duringSync      func()    // called once, during the next flush
	unwritableSince time.Time // the first failed write since this was last cleared

	// The parts, as received by Tap.
	isOpen   bool
	store    *segstore.Store
	site     *agentsite.Site
	ingest   *ingest.Accumulator
	table    *table.Table
	sessions *table.Table
	routes   *streams.Routes
	downlink *downlink.Downlink
	upstream *uplink.Upstream
	servers  *servers.Servers
	reporter *health.Reporter
	board    *board.Board

	collectors []func() int // each returns how many records wait in one collector of package ingest
}

// boot starts a process on the gateway's disk, unless there is one, and waits until it has opened its parts.
func (g *gateway) boot() {
	if g.process == nil {
		g.exec()
	}
	for g.process != nil && g.running() == nil {
		time.Sleep(time.Millisecond)
	}
}

func (g *gateway) exec() {
	s := g.s
	if !g.hasPower() {
		g.poweredAt = time.Now()
	}
	g.starts++
	g.troubles.absent = time.Now()
	p := &process{nic: &nic{site: s, ip: g.ip}, s: s, g: g, config: s.config, start: g.starts, faultyFS: vfstest.NewFaulty(g.disk), dead: make(chan struct{})}
	g.process = p
	p.startedAt = time.Now()
	p.log = s.log.With("gateway", g.name)
	p.ctx, p.terminate = context.WithCancel(context.Background())
	p.Process = overlay.NewProcess(p)
	p.Go(p.main)
}

func (p *process) main() {
	time.Sleep(time.Microsecond) // the previous process has stopped by then
	c, dir, err := p.loadConfig()
	if err == nil {
		err = agent.Run(p.ctx, c, dir, "0.10.0", p.log, agent.Process{})
	}
	p.log.Info("exits", "error", err)
	if !p.crash(false) {
		return
	}
	if err != nil && !p.mayFailWith(err) {
		p.s.t.Errorf("gateway %s has failed: %v", p.g.name, err)
	}
	if p.ctx.Err() == nil && p.isOpen {
		p.s.count("gateways that exited and were restarted")
		p.g.exec()
	}
}

// mayFailWith reports whether a fault explains an error of agent.Run.
func (p *process) mayFailWith(err error) bool {
	isDiskError := p.hadBrokenDisk && errors.Is(err, syscall.EIO)
	wasHeldUp := p.s.hasSlowDisk() || p.s.hasCounted(stalledDisk) || p.s.hasCounted(paused)
	isLateStop := p.ctx.Err() != nil && wasHeldUp
	return isDiskError || isLateStop || errors.Is(err, hostprocess.ErrRestart)
}

// markOpen is called before the parts start.
func (p *process) markOpen() {
	s := p.s
	p.isOpen = true
	if len(s.fsyncLosses) > 0 {
		go p.watchFsyncLosses()
	}
	lost := slices.DeleteFunc(replica.Unclean(p.store), func(id metadata.PartitionID) bool { return metadata.IsGatewayLocal(id.Stream) })
	if len(lost) > 0 && s.intervals[ignoredFsync] == 0 && !s.hasCounted(bitRot) {
		s.t.Errorf("gateway %s lost acknowledged records of %v, although its disk kept all synced writes", p.g.name, lost)
	}
}

// do calls f in the process, and reports whether it returned before the process died. A goroutine outside the process
// could wait forever for one of its locks.
func (p *process) do(f func()) bool {
	done := make(chan struct{})
	p.Go(func() {
		f()
		close(done)
	})
	select {
	case <-done:
		return true
	case <-p.dead:
		return false
	}
}

// inspect is like do, but does not wait for a paused process.
func (p *process) inspect(f func()) bool { return !p.pause.isActive() && p.do(f) }

func (p *process) must(err error) {
	if err != nil && p.g.process == p {
		p.s.t.Errorf("gateway %s: %v", p.g.name, err)
	}
}

// reach returns the process of a gateway, or nil if it would not respond to p now.
func (p *process) reach(to *gateway) *process {
	other := to.running()
	if other == nil || p.g.process != p || !p.s.isLinked(p.g.ip, to.ip) {
		return nil
	}
	if other.pause.isActive() || p.pause.isActive() {
		return nil
	}
	return other
}

// shutDown sends SIGTERM, and cuts the power when the process has exited.
func (g *gateway) shutDown() {
	if p := g.process; p != nil {
		p.Go(p.terminate)
		<-p.dead
		g.crash(true)
	}
}

// crash kills the gateway's process, or cuts its power.
func (g *gateway) crash(isPowerCut bool) {
	switch {
	case g.process != nil:
		g.process.crash(isPowerCut)
	case isPowerCut:
		g.poweredAt = time.Time{}
	}
}

// crash stops the process for good, and reports whether it was alive. A power cut may lose unsynced writes, and tells no peer.
func (p *process) crash(isPowerCut bool) bool {
	g := p.g
	if g.process != p {
		return false
	}
	g.process = nil
	g.troubles.absent = time.Now()
	p.Stop()
	tear := vfstest.Tear{Unsynced: vfstest.Kept}
	if isPowerCut {
		tear.Unsynced = vfstest.Mixed
		g.poweredAt = time.Time{}
	}
	p.nic.shutDown(isPowerCut)
	g.disk.CutAfter(0)
	g.disk = g.disk.Crash(p.s.rng.Uint64(), tear)
	p.log.Info("dies", "power_cut", isPowerCut)
	close(p.dead)
	return true
}
