package datadir

import (
	"bytes"
	"cmp"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"cistern/agent/config"
	"cistern/agent/host/listen"
	"cistern/agent/host/process"
	"cistern/agent/site"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/atomicfile"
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

// PrepareContainer persists the gateway's name, because the next container will have a different host name.
// It also warns about addresses that may be unreachable from outside. Those
// warnings are only logged, since such addresses work with host networking.
func PrepareContainer(c *config.Config, s *site.Site, log *slog.Logger) (lacksVolume bool) {
	if !process.InContainer() {
		return false
	}
	if mounts, err := os.ReadFile("/proc/self/mounts"); err == nil && !isOnVolume(c.Gateway.Data, string(mounts)) {
		lacksVolume = true
	}
	for _, address := range listen.Addresses(c) {
		if address.Network == "tcp" && admission.IsLoopback(address.HostPort) {
			log.Warn("in a container, a published port does not reach a loopback address: leave out the host, as in \":1883\"",
				"key", address.Key, "address", address.HostPort)
		}
	}
	if s.Replicated != nil && c.Site.Advertise == "" {
		log.Info("other gateways have to reach this container's own address; behind published ports, set advertise in [site]",
			"address", s.Replicated.Address)
	}
	path := filepath.Join(c.Gateway.Data, nameFile)
	if stored, _ := os.ReadFile(path); string(stored) == c.Gateway.Name+"\n" {
		return lacksVolume
	}
	if err := atomicfile.WriteBytes(path, []byte(c.Gateway.Name+"\n")); err != nil { // the gateway must start even if the disk is full
		log.Warn("the gateway's name can't be stored, and may change with the container: set name in [gateway]", "error", err)
	}
	return lacksVolume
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
