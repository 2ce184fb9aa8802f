package agent

import (
	"fmt"
	"os"

	"cistern/agent/status"
	"cistern/segstore/vfs"
)

// InMemory is vfs.InMemory. Tests replace it, since their folders are in memory if /tmp is.
var InMemory = vfs.InMemory

// checkDataFolder refuses to start a service whose data folder a power cut would delete. A gateway that was
// started by hand may be a trial, so it gets a warning for as long as it runs.
func (a *Agent) checkDataFolder() error {
	data := a.config.Gateway.Data
	kind := InMemory(data)
	if kind == "" {
		return nil
	}
	if isService() {
		return &StartError{"data in [gateway]", fmt.Errorf("%s is in memory, on %s: a power cut would delete confirmed records", data, kind), status.DataInMemory.Warning().Advice}
	}
	a.health.Set(status.DataInMemory, "%s is on %s", data, kind)
	return nil
}

// isService reports whether systemd runs this process as a service. Terminals and CI jobs may inherit
// INVOCATION_ID, but not NOTIFY_SOCKET.
func isService() bool { return os.Getenv("INVOCATION_ID") != "" && os.Getenv("NOTIFY_SOCKET") != "" }
