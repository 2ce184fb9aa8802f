package trial

import (
	"context"
	"os"

	"cistern/agent/status"
	"cistern/agent/update"
)

// Updates carries out the orders for updates.
type Updates struct {
	update.System
	gateway Gateway
	atStart string // ID of the last attempt when this process started
}

// NewUpdates returns nil unless this process is the service of the Debian package.
func NewUpdates(g Gateway) *Updates {
	system := update.System(os.Getenv(update.RootEnv))
	if system == "" {
		return nil
	}
	return &Updates{system, g, system.Last().ID}
}

// HandleOrders lets a server carry out the orders for updates.
func (u *Updates) HandleOrders(server *status.Server) {
	server.ReceiveUpdate = u.Receive
	status.GetUpdateState.Handle(server, u.State)
	status.InstallUpdate.Handle(server, func(ctx context.Context, o status.InstallOrder) error { return u.Install(ctx, o.Version) })
}

// State carries out status.GetUpdateState.
func (u *Updates) State(ctx context.Context) (*status.UpdateState, error) {
	last := u.Last() // first: the installer writes a result after it has changed the package
	installed, err := u.Installed(ctx)
	s := &status.UpdateState{Package: installed, Gateway: u.gateway.Config.Gateway.Name, Last: last, Missing: u.gateway.state().missing()}
	if last.Result == update.Trying && last.ID != u.atStart {
		s.Missing = []string{"the new version has not started yet"}
	}
	return s, err
}
