//go:build e2e && linux

package card

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
)

// The setup script waits for either of dpkg's locks, and installs the package. dpkg is real, and installs
// into a scratch directory. The package is empty, the card has no config, and systemctl, fstrim and sync are stubs.
// cross/e2e/deb boots complete cards.
func TestSetupWaitsForDpkgLock(t *testing.T) {
	for _, lock := range []string{"lock-frontend", "lock"} {
		t.Run(lock, func(t *testing.T) {
			t.Parallel()
			s := newScratchSystem(t)
			held, err := os.Create(s.path("root/var/lib/dpkg/" + lock))
			await.NoError(t, err)
			defer held.Close()
			await.NoError(t, syscall.FcntlFlock(held.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK}))

			script := s.command("sh bootfs/cistern/setup")
			await.NoError(t, script.Start())
			var log []byte
			await.True(t, func() bool {
				log, _ = os.ReadFile(s.path("bootfs/cistern/log.txt"))
				return strings.Contains(string(log), "waiting") || strings.Contains(string(log), "FAILED")
			}, "the script to meet the lock")
			await.NoError(t, held.Close())
			if err := script.Wait(); err != nil {
				t.Fatalf("%v\n%s", err, log)
			}
			got := s.run(`dpkg-query -W -f '${Status}\n' cistern; ls bootfs`)
			if want := "install ok installed\n"; got != want {
				t.Errorf("got\n%swant\n%s", got, want)
			}
		})
	}
}

// Any other error of dpkg ends the script, and stays on the card.
func TestSetupReportsDpkgError(t *testing.T) {
	s := newScratchSystem(t)
	s.run("echo 'Depends: missing' >>package/DEBIAN/control; dpkg-deb -b package bootfs/cistern/cistern_" + s.arch + ".deb")
	log := s.run("if sh bootfs/cistern/setup >/dev/null; then exit 1; fi; cat bootfs/cistern/log.txt")
	if !strings.Contains(log, "depends on missing") || !strings.Contains(log, "FAILED") {
		t.Errorf("got the log\n%s\nwant dpkg's error", log)
	}
}

// A power cut came after the package was installed, but before dpkg had merged its journal. apt refuses to run until then.
func TestSetupFinishesInterruptedDpkg(t *testing.T) {
	s := newScratchSystem(t)
	s.run("dpkg --install bootfs/cistern/*.deb; cp $DPKG_ADMINDIR/status $DPKG_ADMINDIR/updates/0000; sh bootfs/cistern/setup")
	if journal := s.run("ls $DPKG_ADMINDIR/updates"); journal != "" {
		t.Errorf("dpkg's journal still has %s", journal)
	}
}

// scratchSystem is a directory with a card in bootfs, and an empty Debian system in root.
type scratchSystem struct {
	t    *testing.T
	dir  string
	arch string
}

func newScratchSystem(t *testing.T) *scratchSystem {
	if _, err := exec.LookPath("dpkg"); err != nil {
		t.Skip("needs dpkg")
	}
	s := &scratchSystem{t: t, dir: t.TempDir()}
	s.arch = strings.TrimSpace(s.run("dpkg --print-architecture"))
	s.run(fmt.Sprintf(`mkdir -p bin bootfs/cistern root/var/lib/dpkg root/var/log; mkdir -p -m 755 package/DEBIAN
for stub in systemctl fstrim sync; do ln -s /bin/true bin/$stub; done
printf 'Package: cistern\nVersion: 1.0\nArchitecture: %[1]s\nMaintainer: none\nDescription: empty\n' >package/DEBIAN/control
dpkg-deb -b package bootfs/cistern/cistern_%[1]s.deb`, s.arch))
	await.NoError(t, os.WriteFile(s.path("bootfs/cistern/setup"), setup, 0o600))
	return s
}

func (s *scratchSystem) path(name string) string { return filepath.Join(s.dir, name) }

func (s *scratchSystem) command(script string) *exec.Cmd {
	c := exec.CommandContext(s.t.Context(), "sh", "-ec", script)
	c.Dir = s.dir
	c.Env = append(os.Environ(), "PATH="+s.path("bin")+":"+os.Getenv("PATH")+":/usr/sbin:/sbin", "DPKG_FORCE=not-root",
		"DPKG_ROOT="+s.path("root"), "DPKG_ADMINDIR="+s.path("root/var/lib/dpkg"))
	return c
}

func (s *scratchSystem) run(script string) string {
	s.t.Helper()
	out, err := s.command(script).CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s\n%v\n%s", script, err, out)
	}
	return string(out)
}
