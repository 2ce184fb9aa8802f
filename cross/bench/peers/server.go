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

// Names of the programs
const (
	cistern   = "cistern"
	nats      = "nats-server"
	mosquitto = "mosquitto"
)

// server is a server to measure. It has one or several processes of a program.
type server struct {
	name    string
	program string
	start   func(context.Context, *processes) error // returns when the server is ready
}

// findPrograms fills in b.programs for the servers of the tables. It compiles Cistern and nats-server.
func (b *bench) findPrograms(ctx context.Context, all []table) (err error) {
	for _, t := range all {
		for _, s := range t.rows[len(t.rows)-1].servers {
			if b.programs[s.program] != "" {
				continue
			}
			path := filepath.Join(b.dir, s.program)
			switch s.program {
			case cistern:
				err = rig.Build(ctx, "../../..", b.dir, "cistern/agent/cistern")
			case nats:
				err = rig.Build(ctx, ".", b.dir, "github.com/nats-io/nats-server/v2")
			case mosquitto:
				if path, err = rig.FindMosquitto(); err != nil {
					err = fmt.Errorf("%w; -only cistern,nats measures without it", err)
				}
			}
			if err != nil {
				return err
			}
			b.programs[s.program] = path
		}
	}
	return nil
}

// machine is where servers run.
type machine struct {
	dir           string   // for their data
	commandPrefix []string // see rig.Gateway
	hasOwnNetwork bool     // all packets on the loopback interface are theirs
}

// processes are the running processes of a server.
type processes struct {
	machine
	binary    string
	all       []*rig.Process
	addresses []string // MQTT address of each process
	oomKills  int64    // of the whole computer, before the start
}

func newProcesses(on machine, binary string) (p *processes, err error) {
	on.dir, err = os.MkdirTemp(on.dir, "data-")
	return &processes{machine: on, binary: binary, oomKills: oomKills()}, err
}

// add starts another process. config makes its configuration from its MQTT address and its data folder. The
// name of that file becomes the last argument.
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
	p.all, p.addresses = append(p.all, process), append(p.addresses, address)
	return nil
}

func (p *processes) data(process int) string { return filepath.Join(p.dir, fmt.Sprint(process+1)) }

// startTimeout is long enough for a cluster to form on a busy computer.
const startTimeout = time.Minute

// awaitConfirm waits until each process has confirmed a message.
func (p *processes) awaitConfirm(ctx context.Context) error {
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
		if err := load.AwaitConfirm(ctx, address); err != nil {
			return err
		}
	}
	return nil
}

var errOutOfMemory = errors.New("killed: out of memory")

// explain adds the end of each process's output to err, if err is not nil. It returns errOutOfMemory if the
// kernel has killed a process meanwhile.
func (p *processes) explain(err error) error {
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

// counters are the counters of a server and its machine at one time.
type counters struct {
	rig.Usage // CPU of all processes, memory of the largest
	at        time.Time
	written   int64 // bytes, by the disk; -1 if not counted
	packets   int64 // -1 if not counted
	err       error // a process has ended
}

func (p *processes) counters() counters {
	c := counters{at: time.Now(), written: -1, packets: -1}
	for _, process := range p.all {
		u, err := process.Usage()
		c.CPU += u.CPU
		c.RSS, c.Anonymous, c.PeakRSS = max(c.RSS, u.RSS), max(c.Anonymous, u.Anonymous), max(c.PeakRSS, u.PeakRSS)
		c.err = errors.Join(c.err, err)
	}
	if device, err := rig.DeviceOf(p.dir); err == nil {
		if disk, err := rig.DeviceCounters(device); err == nil {
			c.written = disk.BytesWritten
		}
	}
	if p.hasOwnNetwork {
		c.packets = readCounter(fmt.Sprintf("/proc/%d/net/dev", p.all[0].PID()), "lo:", 1)
	}
	return c
}

func oomKills() int64 { return readCounter("/proc/vmstat", "\noom_kill ", 0) }

// readCounter returns a number that follows a label in a file, or -1. The first one has index 0.
func readCounter(file, label string, index int) int64 {
	text, _ := os.ReadFile(file)
	_, rest, _ := strings.Cut(string(text), label)
	n := int64(-1)
	if fields := strings.Fields(rest); index < len(fields) {
		_, _ = fmt.Sscan(fields[index], &n)
	}
	return n
}
