// Package upgradetest provides test packages and a system with a fake installer. The real installer is tested
// in cross/e2e/deb.
package upgradetest

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/atomicfile"
	"cistern/gossip/base/await"
	"cistern/gossip/base/retry"
)

// WritePackage writes a one-megabyte package in which only the control file is valid.
func WritePackage(t testing.TB, path, version, architecture string) {
	t.Helper()
	var control bytes.Buffer
	text, archive := controlFile(version, architecture), tar.NewWriter(&control)
	await.NoError(t, archive.WriteHeader(&tar.Header{Name: "./control", Size: int64(len(text))}))
	_, err := archive.Write([]byte(text))
	await.NoError(t, err)
	await.NoError(t, archive.Close())
	member := func(name string, content []byte) string {
		return fmt.Sprintf("%-48s%-10d`\n%s", name, len(content), content)
	}
	deb := "!<arch>\n" + member("debian-binary", []byte("2.0\n")) + member("control.tar", control.Bytes()) + member("data.tar", make([]byte, 1<<20))
	await.NoError(t, os.WriteFile(path, []byte(deb), 0o644))
}

func controlFile(version, architecture string) string {
	return fmt.Sprintf("Package: cistern\nVersion: %s\nArchitecture: %s\nMaintainer: a test\nDescription: a test\n", version, architecture)
}

// Start returns an arm64 system with the given version installed, which trusts the public key in the
// directory keys. Its installer runs until the test ends. For each upgrade it calls the last argument, which
// returns the reason to roll back, or "". Start skips the test if dpkg is not available.
func Start(t testing.TB, version, keys string, healthCheck func(version string) (reason string)) upgrade.System {
	t.Helper()
	if _, err := exec.LookPath("dpkg-query"); err != nil {
		t.Skip(err)
	}
	s := &system{t, t.TempDir()}
	public, err := os.ReadFile(filepath.Join(keys, upgrade.PublicFile))
	await.NoError(t, err)
	s.write("etc/cistern/"+upgrade.PublicFile, string(public))
	await.NoError(t, os.MkdirAll(filepath.Join(s.root, "run/cistern"), 0o700))
	s.install(version)
	var running sync.WaitGroup
	running.Go(func() {
		for retry.Sleep(t.Context(), 10*time.Millisecond) == nil {
			if os.Remove(filepath.Join(s.root, "run/cistern/install")) == nil {
				version = s.try(version, healthCheck)
			}
		}
	})
	t.Cleanup(running.Wait)
	return upgrade.System(s.root)
}

type system struct {
	t    testing.TB
	root string
}

// try installs the received package, rolls it back if the health check fails, and returns the version that
// remains.
func (s *system) try(previous string, healthCheck func(string) string) string {
	p, err := upgrade.ReadPackage(filepath.Join(s.root, "run/cistern/upgrade.deb"))
	if err != nil {
		s.t.Error(err)
	}
	id := rand.Text()
	record := func(result, reason string) {
		s.write("var/lib/cistern-upgrade/last", fmt.Sprintf("%s\n%s\n%s\n%s\n", id, p.Version, result, reason))
	}
	record(api.AttemptRunning, "")
	s.install(p.Version)
	if reason := healthCheck(p.Version); reason != "" {
		s.install(previous)
		record(api.AttemptRolledBack, reason)
		return previous
	}
	record(api.AttemptCommitted, "")
	return p.Version
}

func (s *system) install(version string) {
	s.write("var/lib/dpkg/status", controlFile(version, "arm64")+"Status: install ok installed\n")
	s.write("var/lib/dpkg/info/cistern.list", "")
}

func (s *system) write(name, text string) {
	path := filepath.Join(s.root, name)
	err := os.MkdirAll(filepath.Dir(path), 0o755)
	if err == nil {
		err = atomicfile.WriteBytes(path, []byte(text))
	}
	if err != nil {
		s.t.Error(err)
	}
}
