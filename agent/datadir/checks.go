package datadir

import (
	"fmt"

	"cistern/agent/config"
	"cistern/agent/health/warn"
	"cistern/agent/host/process"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/segstore"
	"cistern/segstore/vfs"
)

// InMemory is vfs.InMemory. Tests replace it because their directories are in memory whenever /tmp is.
var InMemory = vfs.InMemory

// InMemoryHint is the fix for a data directory that is in memory.
const InMemoryHint = "Move it to a disk by setting data in [gateway]. " + warn.OverlayHint

// CheckVolatile prevents a service from starting if a power loss would wipe its data directory. A gateway started by
// hand may just be an experiment, so it only gets the result of InMemory, for a warning.
func CheckVolatile(data string) (kind string, err error) {
	kind = InMemory(data)
	if kind != "" && process.IsService() {
		return kind, fault.WithHint(fmt.Errorf("data in [gateway]: %s is in memory, on %s: a power cut would delete acknowledged records", data, kind), InMemoryHint)
	}
	return kind, nil
}

// FreeBytes is vfs.OS.Free. Tests replace it.
var FreeBytes = vfs.OS.Free

// CheckSize returns an error if the file system is too small for a new data directory. A gateway that already has
// a journal starts on any disk, since it may have a backlog to deliver.
func CheckSize(c *config.Config) error {
	data := c.Gateway.Data
	least := c.MinDiskBytes()
	free, err := FreeBytes(data)
	if err != nil || free >= least || segstore.Exists(data) {
		return nil // opening the store explains an error better
	}
	return fault.WithHint(fmt.Errorf("data in [gateway]: %s has %s free; a gateway needs at least %s", data, human.Bytes(free), human.Bytes(least)),
		"free up space there, or use a directory on another disk")
}
