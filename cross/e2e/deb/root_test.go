//go:build verify

package deb

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// debianPackages are the packages of a minimal system with systemd and dpkg.
const debianPackages = "base-files base-passwd bash coreutils dash debianutils diffutils dpkg findutils grep gzip hostname " +
	"init-system-helpers libc-bin login mawk mount ncurses-bin perl-base sed systemd-sysv sysvinit-utils tar usr-is-merged util-linux"

// debianRelease is the release that the legacy Raspberry Pi OS is based on.
const debianRelease = "bookworm"

// nobody is the user and group ID that runs the packages' scripts, so that a bug in them cannot damage this
// host.
const nobody = 65534

// cached returns the path of an archive of a Debian system. create is called only once: the archive stays in
// ~/.cache/cistern, beside Go's build cache.
func cached(t *testing.T, name, packages string, create func(archive string)) string {
	t.Helper()
	cacheMu.Lock()
	defer cacheMu.Unlock()
	dir, err := os.UserCacheDir()
	must(t, err)
	path := filepath.Join(dir, "cistern", fmt.Sprintf("debian-%s-%.6x.tar", name, sha256.Sum256([]byte(packages))))
	if _, err := os.Stat(path); err != nil {
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		create(path + ".new.tar")
		must(t, os.Rename(path+".new.tar", path))
	}
	return path
}

var cacheMu sync.Mutex

// makeDebian builds an archive of a minimal arm64 Debian.
//
// mmdebstrap's chrootless mode runs the packages' scripts on this host, without running any arm64 binaries.
// That takes 30 s, does not need binfmt_misc, and works for essential packages and systemd. Cistern's package
// is installed later, in the running machine.
func makeDebian(t *testing.T, path string) {
	t.Helper()
	for _, p := range []string{"mmdebstrap", "fakeroot", "setpriv"} {
		if _, err := exec.LookPath(p); err != nil {
			t.Fatalf("%v; apt-get install mmdebstrap fakeroot util-linux", err)
		}
	}
	work, err := os.MkdirTemp("", "cistern-debian-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(work) })
	must(t, os.Chown(work, nobody, nobody))
	archive := filepath.Join(work, "root.tar")
	tool(t, "setpriv", fmt.Sprint("--reuid=", nobody), fmt.Sprint("--regid=", nobody), "--clear-groups",
		"env", "HOME="+work, "TMPDIR="+work, "fakeroot",
		"mmdebstrap", "--mode=chrootless", "--arch=arm64", "--variant=custom",
		"--hook-dir=/usr/share/mmdebstrap/hooks/merged-usr",
		"--aptopt=APT::Install-Recommends false", "--aptopt=Acquire::Retries 5",
		"--include="+strings.ReplaceAll(debianPackages, " ", ","), debianRelease, archive)
	tool(t, "cp", archive, path)
}

// The test connects to a shell in the machine. Each connection gets its own shell, which runs the script that
// it receives.
const (
	shellPort   = 2323
	shellPath   = "/root/shell" // in a container
	shellSocket = `[Unit]
Description=Test shell
[Socket]
ListenStream=2323
ListenStream=/root/shell
Accept=yes
`
	shellService = `[Unit]
CollectMode=inactive-or-failed
[Service]
ExecStart=-/bin/bash --noprofile --norc
StandardInput=socket
StandardOutput=socket
StandardError=socket
Environment=HOME=/root LC_ALL=C.UTF-8
`
)

// putFiles writes files under a directory.
func putFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(dir, name)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)))
	}
}

const units = "etc/systemd/system"

func enable(t *testing.T, root, unit, target string) {
	wants := filepath.Join(root, units, target+".wants")
	must(t, errors.Join(os.MkdirAll(wants, 0o755), os.Symlink("../"+unit, filepath.Join(wants, unit))))
}

func mask(t *testing.T, root string, names ...string) {
	for _, name := range names {
		must(t, os.Symlink("/dev/null", filepath.Join(root, units, name)))
	}
}

// unpackRoot returns a directory containing the system in an archive, plus the test shell.
func unpackRoot(t *testing.T, archive string) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Fatal("unpacking files with their owners needs root: run the test as root")
	}
	root := t.TempDir()
	tool(t, "tar", "-xf", archive, "-C", root, "--numeric-owner")
	putFiles(t, filepath.Join(root, units), map[string]string{"test-shell.socket": shellSocket, "test-shell@.service": shellService})
	enable(t, root, "test-shell.socket", "sockets.target")
	mask(t, root, "serial-getty@ttyAMA0.service", "getty@tty1.service", "fstrim.timer", "dpkg-db-backup.timer")
	return root
}

// bookwormRoot returns a directory containing Debian 12 for a container, with these packages and the test shell.
func bookwormRoot(t *testing.T, packages string) string {
	return unpackRoot(t, cached(t, "bookworm-amd64", packages, func(archive string) {
		tool(t, "mmdebstrap", "--arch=amd64", "--variant=minbase", "--aptopt=Acquire::Retries 5", "--include="+packages, "bookworm", archive)
	}))
}

// startDebian boots a minimal arm64 Debian with packages in /root. debs maps their names there to their paths
// on this host.
func startDebian(t *testing.T, debs map[string]string) *board {
	t.Helper()
	root := unpackRoot(t, cached(t, debianRelease+"-arm64", debianPackages, func(path string) { makeDebian(t, path) }))
	putFiles(t, root, map[string]string{"etc/machine-id": strings.Repeat("0123456789abcdef", 2) + "\n"}) // otherwise systemd prompts for setup on first boot
	for name, deb := range debs {
		tool(t, "cp", deb, filepath.Join(root, "root", name))
	}
	disk := filepath.Join(t.TempDir(), "disk")
	tool(t, "mke2fs", "-q", "-t", "ext4", "-d", root, disk, "1G")
	must(t, os.RemoveAll(root))
	b := newBoard(t, disk, "root=/dev/vda ip=dhcp")
	b.boot()
	b.run("systemctl is-system-running --wait || systemctl --failed")
	return b
}
