package agent

import (
	"context"
	"os"

	"cistern/agent/status"
	"cistern/agent/update"
	"cistern/gossip/atomicfile"
)

// poweroffEnv is the environment variable with the path of a file. When it exists, systemd switches the computer off: see
// cross/deb/package/gpio.conf.
const poweroffEnv = "CISTERN_POWEROFF"

// updates carries out the orders for updates.
type updates struct {
	update.System
	gateway string
	trial   func() *trial
	atStart string // ID of the last attempt when this process started
}

// openSystem connects the agent to the units of the Debian package, if it runs as its service.
func (a *Agent) openSystem() error {
	if root := os.Getenv(update.RootEnv); root != "" {
		a.updates = &updates{update.System(root), a.config.Gateway.Name, a.trial, update.System(root).Last().ID}
	}
	if file := os.Getenv(poweroffEnv); file != "" {
		a.poweroff = func(context.Context) error { return atomicfile.WriteBytes(file, nil) }
	}
	return nil
}

func (u *updates) handleOrders(server *status.Server) {
	server.ReceiveUpdate = u.Receive
	status.GetUpdateState.Handle(server, u.State)
	status.InstallUpdate.Handle(server, func(ctx context.Context, o status.InstallOrder) error { return u.Install(ctx, o.Version) })
}

// State carries out status.GetUpdateState.
func (u *updates) State(ctx context.Context) (*status.UpdateState, error) {
	last := u.Last() // first: the installer writes a result after it has changed the package
	installed, err := u.Installed(ctx)
	s := &status.UpdateState{Package: installed, Gateway: u.gateway, Last: last, Missing: u.trial().missing()}
	if last.Result == update.Trying && last.ID != u.atStart {
		s.Missing = []string{"the new version has not started yet"}
	}
	return s, err
}
