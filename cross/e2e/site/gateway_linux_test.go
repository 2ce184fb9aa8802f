package site

import (
	"context"
	"syscall"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
)

// Gateway is a gateway of a site, with its own network namespace.
type Gateway struct {
	*rig.Gateway
	*Host
	dir         string
	unreachable bool     // paused by SIGSTOP, or cut off: AnyStatus skips it
	stopped     bool     // by the test
	crashes     []string // output of processes that exited unexpectedly
}

// Start runs the gateway's binary and returns once it responds.
func (g *Gateway) Start(ctx context.Context) error {
	g.checkCrash()
	g.stopped = false
	return g.Gateway.Start(ctx)
}

// Kill kills the gateway with SIGKILL.
func (g *Gateway) Kill() {
	g.checkCrash()
	g.stopped = true
	g.Gateway.Kill()
}

// Terminate stops the gateway with SIGTERM.
func (g *Gateway) Terminate() error {
	g.checkCrash()
	g.stopped = true
	return g.Gateway.Terminate()
}

// checkCrash saves the output of a process that exited unexpectedly.
func (g *Gateway) checkCrash() {
	if g.Process() != nil && !g.Running() && !g.stopped {
		g.crashes = append(g.crashes, g.Process().Output())
		g.stopped = true
	}
}

// Pause stops the process with SIGSTOP. The kernel still accepts connections and data
// for it.
func (g *Gateway) Pause() error {
	g.unreachable = true
	return syscall.Kill(g.Process().PID(), syscall.SIGSTOP)
}

// Resume continues a paused process.
func (g *Gateway) Resume() error {
	g.unreachable = false
	return syscall.Kill(g.Process().PID(), syscall.SIGCONT)
}

// statusTimeout limits status requests, since a paused gateway does not respond.
const statusTimeout = 2 * time.Second

// quickStatus is Status with statusTimeout.
func (g *Gateway) quickStatus(ctx context.Context) (*api.Document, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return g.Status(ctx)
}

// Hosts returns the hosts of gateways.
func Hosts(gateways ...*Gateway) (hosts []*Host) {
	for _, g := range gateways {
		hosts = append(hosts, g.Host)
	}
	return hosts
}
