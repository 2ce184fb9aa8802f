package agent

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"cistern/agent/config"
	"cistern/agent/health/warn"
	"cistern/agent/host/listen"
	"cistern/agent/host/process"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/human"
	"cistern/gossip/quorum"
	"cistern/segstore"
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
		a.inContainer = true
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

// InMemoryHint is the fix for a data directory that is in memory.
const InMemoryHint = "Move it to a disk by setting data in [gateway]. " + warn.OverlayHint

// checkDataDir prevents a service from starting if a power loss would wipe its data directory. A gateway
// started by hand may just be an experiment, so it only gets a warning, which stays active while it runs.
func (a *Agent) checkDataDir() error {
	data := a.config.Gateway.Data
	kind := InMemory(data)
	if kind == "" {
		return nil
	}
	if process.IsService() {
		return fault.WithHint(fmt.Errorf("data in [gateway]: %s is in memory, on %s: a power cut would delete acknowledged records", data, kind), InMemoryHint)
	}
	a.inMemory = kind
	return nil
}

// freeBytes is vfs.OS.Free. Tests replace it.
var freeBytes = vfs.OS.Free

// checkDiskSize returns an error if the file system is too small for a new data directory. A gateway that already has
// a journal starts on any disk, since it may have a backlog to deliver.
func (a *Agent) checkDiskSize() error {
	data, least := a.config.Gateway.Data, a.config.MinDiskBytes()
	free, err := freeBytes(data)
	if err != nil || free >= least || segstore.Exists(data) {
		return nil // opening the store explains an error better
	}
	return fault.WithHint(fmt.Errorf("data in [gateway]: %s has %s free; a gateway needs at least %s", data, human.Bytes(free), human.Bytes(least)),
		"free up space there, or use a directory on another disk")
}

// probePath returns an unused path in dir or, if that has yet to be created, in the closest directory above it. The
// name is short, because the path of a socket is limited.
func probePath(dir string) string {
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
		return probePath(filepath.Dir(dir))
	}
	return filepath.Join(dir, fmt.Sprintf(".%08x", rand.Uint32()))
}

// tryFiles tries what a dry run of the store leaves out: creating, locking, flushing and renaming a file in the data
// directory, and opening the site's metadata for writing.
func tryFiles(data string) error {
	err := tryFile(probePath(data))
	if errors.Is(err, syscall.ENOSPC) && segstore.Exists(data) {
		err = nil // a gateway starts on a full disk
	}
	if f, openErr := vfs.OS.Open(filepath.Join(data, "quorum", quorum.FileName)); openErr == nil {
		f.Close()
	} else if !errors.Is(openErr, fs.ErrNotExist) {
		err = cmp.Or(err, openErr)
	}
	if err == nil {
		return nil
	}
	return fault.WithHint(fmt.Errorf("data in [gateway]: %w", err),
		"the directory and its files must belong to the gateway's user, on a writable local file system such as ext4")
}

func tryFile(path string) error {
	defer os.Remove(path)
	defer os.Remove(path + ".new")
	lock, err := vfs.OS.Lock(path + ".new")
	if err != nil {
		return err
	}
	defer lock.Close()
	f, err := vfs.OS.Open(path + ".new")
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte{0}, 0)
	if err := cmp.Or(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return cmp.Or(vfs.OS.Rename(path+".new", path), vfs.OS.SyncDir(filepath.Dir(path)))
}
