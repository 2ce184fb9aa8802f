package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
)

// Names of the server binaries.
const (
	cistern   = "cistern"
	nats      = "nats-server"
	mosquitto = "mosquitto"
)

// server is a server under test. It consists of one or more processes of the same binary.
type server struct {
	name   string
	binary string
	start  func(context.Context, *processes) error // returns when the server is ready
}

// findBinaries fills in b.programs for the servers in the tables. It builds Cistern and nats-server from
// source.
func (b *bench) findBinaries(ctx context.Context, all []table) (err error) {
	for _, t := range all {
		for _, s := range t.rows[len(t.rows)-1].servers {
			if b.binaries[s.binary] != "" {
				continue
			}
			path := filepath.Join(b.dir, s.binary)
			switch s.binary {
			case cistern:
				err = rig.Build(ctx, "../../..", b.dir, "cistern/agent/cistern")
			case nats:
				err = rig.Build(ctx, ".", b.dir, "github.com/nats-io/nats-server/v2")
			case mosquitto:
				if path, err = rig.FindMosquitto(); err != nil {
					err = fmt.Errorf("%w; -only cistern,nats runs without it", err)
				}
			}
			if err != nil {
				return err
			}
			b.binaries[s.binary] = path
		}
	}
	return nil
}

// host is the environment in which servers run.
type host struct {
	dir           string   // parent of the servers' data directories
	commandPrefix []string // see rig.Gateway
	inNamespace   bool     // all packets on the loopback interface belong to the servers
}

// processes are the running processes of a server.
type processes struct {
	host
	binary    string
	all       []*rig.Process
	addresses []string // MQTT address of each process
	oomKills  int64    // host-wide count before the server started
}

func newProcesses(h host, binary string) (p *processes, err error) {
	h.dir, err = os.MkdirTemp(h.dir, "data-")
	return &processes{host: h, binary: binary, oomKills: oomKills()}, err
}

// add starts another process. config generates the process's config file from its MQTT address and data
// directory. The path of that file is passed as the last argument.
func (p *processes) add(config func(address, data string) string, args ...string) error {
	address, err := rig.FreeAddress()
	if err != nil {
		return err
	}
	data := p.data(len(p.all))
	if err := os.WriteFile(data+".conf", []byte(config(address, data)), 0o644); err != nil {
		return err
	}
	line := slices.Concat(p.commandPrefix, []string{p.binary}, args, []string{data + ".conf"})
	process, err := rig.Start(nil, line[0], line[1:]...)
	if err != nil {
		return err
	}
	p.all = append(p.all, process)
	p.addresses = append(p.addresses, address)
	return nil
}

func (p *processes) data(process int) string { return filepath.Join(p.dir, fmt.Sprint(process+1)) }

// startTimeout is long enough for a cluster to form on a busy host.
const startTimeout = time.Minute

// awaitAck waits until each process has acknowledged a message.
func (p *processes) awaitAck(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for _, process := range p.all {
		go func() {
			select {
			case <-process.Exited():
				cancel()
			case <-ctx.Done():
			}
		}()
	}
	for _, address := range p.addresses {
		if err := load.AwaitAck(ctx, address); err != nil {
			return err
		}
	}
	return nil
}

var errOutOfMemory = errors.New("killed: out of memory")

// annotate appends the tail of each process's output to err, unless err is nil. It returns errOutOfMemory
// instead if the OOM killer has run since the server started.
func (p *processes) annotate(err error) error {
	if err == nil {
		return nil
	}
	if oomKills() > p.oomKills {
		return errOutOfMemory
	}
	for i, process := range p.all {
		out := process.Output()
		err = fmt.Errorf("%w\nprocess %d: %s", err, i+1, out[max(0, len(out)-2000):])
	}
	return err
}

// stop kills the processes and removes their data. It syncs, so that the disk is idle for the next cell.
func (p *processes) stop() {
	for _, process := range p.all {
		process.Kill()
	}
	_ = os.RemoveAll(p.dir)
	syscall.Sync()
}

// counters is a snapshot of the counters of a server and its host.
type counters struct {
	rig.Usage // total CPU of all processes; memory of the largest
	at        time.Time
	written   int64 // bytes written to the disk; -1 if not counted
	packets   int64 // -1 if not counted
	err       error // set if a process has exited
}

func (p *processes) counters() counters {
	c := counters{at: time.Now(), written: -1, packets: -1}
	for _, process := range p.all {
		u, err := process.Usage()
		c.CPU += u.CPU
		c.RSS = max(c.RSS, u.RSS)
		c.Anonymous = max(c.Anonymous, u.Anonymous)
		c.PeakRSS = max(c.PeakRSS, u.PeakRSS)
		c.err = errors.Join(c.err, err)
	}
	if device, err := rig.DeviceOf(p.dir); err == nil {
		if disk, err := rig.DeviceCounters(device); err == nil {
			c.written = disk.BytesWritten
		}
	}
	if p.inNamespace {
		c.packets = readCounter(fmt.Sprintf("/proc/%d/net/dev", p.all[0].PID()), "lo:", 1)
	}
	return c
}

func oomKills() int64 { return readCounter("/proc/vmstat", "\noom_kill ", 0) }

// readCounter returns the number at the given zero-based index among the fields that follow label in a file,
// or -1 if there is none.
func readCounter(file, label string, index int) int64 {
	text, _ := os.ReadFile(file)
	_, rest, _ := strings.Cut(string(text), label)
	n := int64(-1)
	if fields := strings.Fields(rest); index < len(fields) {
		_, _ = fmt.Sscan(fields[index], &n)
	}
	return n
}
