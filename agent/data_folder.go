package agent

import (
	"fmt"

	"cistern/agent/config"
	"cistern/agent/process"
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
	if process.IsService() {
		return &config.StartError{Key: "data in [gateway]", Err: fmt.Errorf("%s is in memory, on %s: a power cut would delete confirmed records", data, kind), Cure: status.DataInMemory.Warning().Advice}
	}
	a.health.Set(status.DataInMemory, "%s is on %s", data, kind)
	return nil
}
