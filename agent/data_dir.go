package agent

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/host/listen"
	"cistern/agent/host/process"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/atomicfile"
	"cistern/segstore/vfs"
)

// nameFile is the file in the data directory that holds the name the gateway had in its previous container.
const nameFile = "name"

// Name returns a gateway's name: the configured name, else the one stored in its data directory, else the
// host name.
func Name(c *config.Gateway) string {
	stored, _ := os.ReadFile(filepath.Join(c.Data, nameFile)) // only containers write it
	host, _ := os.Hostname()
	return cmp.Or(c.Name, string(bytes.TrimSpace(stored)), host)
}

// prepareContainer persists the gateway's name, because the next container will have a different host name.
// It also warns about a missing volume and about addresses that may be unreachable from outside. The address
// warnings are only logged, since such addresses work with host networking.
func (a *Agent) prepareContainer() error {
	if !process.InContainer() {
		return nil
	}
	c := &a.config
	if mounts, err := os.ReadFile("/proc/self/mounts"); err == nil && !isOnVolume(c.Gateway.Data, string(mounts)) {
		a.health.Set(api.DataInContainer, "%s is not on a volume", c.Gateway.Data)
	}
	for _, address := range listen.Addresses(&a.config) {
		if address.Network == "tcp" && admission.IsLoopback(address.HostPort) {
			a.log.Warn("in a container, a published port does not reach a loopback address: leave out the host, as in \":1883\"",
				"key", address.Key, "address", address.HostPort)
		}
	}
	if a.hasPeers() && c.Site.Advertise == "" {
		a.log.Info("other gateways have to reach this container's own address; behind published ports, set advertise in [site]",
			"address", a.site.Address)
	}
	path := filepath.Join(c.Gateway.Data, nameFile)
	if stored, _ := os.ReadFile(path); string(stored) == c.Gateway.Name+"\n" {
		return nil
	}
	if err := atomicfile.WriteBytes(path, []byte(c.Gateway.Name+"\n")); err != nil { // the gateway must start even if the disk is full
		a.log.Warn("the gateway's name can't be stored, and may change with the container: set name in [gateway]", "error", err)
	}
	return nil
}

// isOnVolume reports whether dir is on a mount other than the root file system. mounts is the content of
// /proc/self/mounts.
func isOnVolume(dir, mounts string) bool {
	dir, _ = filepath.Abs(dir)
	if target, err := filepath.EvalSymlinks(dir); err == nil {
		dir = target
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if strings.Contains(mounts, " "+strings.ReplaceAll(dir, " ", `\040`)+" ") {
			return true
		}
	}
	return false
}

// InMemory is vfs.InMemory. Tests replace it because their directories are in memory whenever /tmp is.
var InMemory = vfs.InMemory

// checkDataDir prevents a service from starting if a power loss would wipe its data directory. A gateway
// started by hand may just be an experiment, so it only gets a warning, which stays active while it runs.
func (a *Agent) checkDataDir() error {
	data := a.config.Gateway.Data
	kind := InMemory(data)
	if kind == "" {
		return nil
	}
	if process.IsService() {
		return &config.StartError{Key: "data in [gateway]", Err: fmt.Errorf("%s is in memory, on %s: a power cut would delete acknowledged records", data, kind), Hint: api.DataInMemory.Warning().Hint}
	}
	a.health.Set(api.DataInMemory, "%s is on %s", data, kind)
	return nil
}
