package update_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"cistern/agent/update"
	"cistern/agent/update/updatetest"
	"cistern/gossip/await"
)

func newKeys(t *testing.T) (dir string) {
	dir = t.TempDir()
	await.NoError(t, update.WriteKeys(dir))
	return dir
}

// signed returns a package and its signature.
func signed(t *testing.T, keys, version, architecture string) ([]byte, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "p.deb")
	updatetest.WritePackage(t, path, version, architecture)
	signature, err := update.Sign(path, filepath.Join(keys, update.PrivateFile))
	await.NoError(t, err)
	content, err := os.ReadFile(path)
	await.NoError(t, err)
	return content, signature
}

func TestKeysAreNotReplaced(t *testing.T) {
	for _, removed := range []string{update.PrivateFile, update.PublicFile} {
		keys := newKeys(t)
		await.NoError(t, os.Remove(filepath.Join(keys, removed)))
		err := update.WriteKeys(keys)
		if left, _ := os.ReadDir(keys); !errors.Is(err, fs.ErrExist) || len(left) != 1 {
			t.Errorf("without %s: got %v and the files %v, want fs.ErrExist and no new file", removed, err, left)
		}
	}
}

// Each compression of dpkg-deb can be read. No part of a package is taken for a whole one.
func TestReadPackage(t *testing.T) {
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Skip(err)
	}
	root, path := t.TempDir(), filepath.Join(t.TempDir(), "p.deb")
	await.NoError(t, os.Mkdir(filepath.Join(root, "DEBIAN"), 0o755))
	await.NoError(t, os.Chmod(filepath.Join(root, "DEBIAN"), 0o755))
	build := func(name, compression string) {
		control := "Package: " + name + "\nVersion: 1:1.0~rc1+2\nArchitecture: armhf\nMaintainer: m\nDescription: d\n Version: 7\n"
		await.NoError(t, os.WriteFile(filepath.Join(root, "DEBIAN/control"), []byte(control), 0o644))
		await.NoError(t, exec.Command("dpkg-deb", "-Z"+compression, "--build", root, path).Run())
	}
	for _, compression := range []string{"none", "zstd", "xz", "gzip"} {
		build("cistern", compression)
		if p, err := update.ReadPackage(path); err != nil || p != (update.Package{Version: "1:1.0~rc1+2", Architecture: "armhf"}) {
			t.Errorf("%s: got %+v, %v", compression, p, err)
		}
	}
	info, err := os.Stat(path)
	await.NoError(t, err)
	for size := info.Size() - 2; size >= 0; size-- { // the last byte may be padding
		await.NoError(t, os.Truncate(path, size))
		if _, err := update.ReadPackage(path); !errors.Is(err, update.ErrTruncated) && !errors.Is(err, update.ErrNotPackage) {
			t.Fatalf("the first %d bytes: got %v, want that the package is incomplete", size, err)
		}
	}
	build("mosquitto", "gzip")
	if _, err := update.ReadPackage(path); err == nil || !strings.Contains(err.Error(), `"mosquitto", not cistern`) {
		t.Errorf("got %v, want the name of the other package", err)
	}
}

// A package that Receive refuses can't be installed, and takes no memory.
func TestReceiveRefuses(t *testing.T) {
	keys := newKeys(t)
	s := updatetest.Start(t, "1.10", keys, func(string) string { return "" })
	good, signature := signed(t, keys, "1.11", "arm64")
	changed := bytes.Clone(good)
	changed[len(changed)-1] ^= 1
	_, stranger := signed(t, newKeys(t), "1.11", "arm64")
	older, olderSignature := signed(t, keys, "1.9", "arm64")
	armhf, armhfSignature := signed(t, keys, "1.11", "armhf")
	for name, test := range map[string]struct {
		file                       io.Reader
		signature, downgrade, want string
	}{
		"changed":           {bytes.NewReader(changed), signature, "", update.ErrSignature.Error()},
		"another key":       {bytes.NewReader(good), stranger, "", update.ErrSignature.Error()},
		"no signature":      {bytes.NewReader(good), "", "", "not a signature"},
		"interrupted":       {iotest.TimeoutReader(bytes.NewReader(good)), signature, "", "timeout"},
		"older":             {bytes.NewReader(older), olderSignature, "", "add --downgrade 1.9"},
		"another downgrade": {bytes.NewReader(older), olderSignature, "1.8", "add --downgrade 1.9"},
		"armhf":             {bytes.NewReader(armhf), armhfSignature, "", "this gateway needs arm64"},
	} {
		if err := s.Receive(t.Context(), test.file, test.signature, test.downgrade); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
		if left, _ := os.ReadDir(filepath.Join(string(s), "run/cistern")); len(left) > 0 {
			t.Errorf("%s: left behind: %v", name, left)
		}
	}
	await.NoError(t, s.Receive(t.Context(), bytes.NewReader(older), olderSignature, "1.9"))
	await.NoError(t, os.Remove(filepath.Join(string(s), "etc/cistern/update.pub")))
	if err := s.Receive(t.Context(), bytes.NewReader(good), signature, ""); err == nil || !strings.Contains(err.Error(), "copy update.pub to /etc/cistern/") {
		t.Errorf("without a key: got %v, want the place for one", err)
	}
}

func TestInstall(t *testing.T) {
	keys, verdict := newKeys(t), make(chan string)
	s := updatetest.Start(t, "1.0", keys, func(string) string { return <-verdict })
	file, signature := signed(t, keys, "1.1", "arm64")
	await.NoError(t, s.Receive(t.Context(), bytes.NewReader(file), signature, ""))
	if err := s.Install(t.Context(), "1.2"); err == nil {
		t.Error("Install takes the package of another version")
	}
	await.NoError(t, s.Install(t.Context(), "1.1"))
	if err := s.Install(t.Context(), "1.1"); err == nil || !strings.Contains(err.Error(), "on trial") {
		t.Errorf("during the trial: got %v, want a refusal", err)
	}
	verdict <- "no network"
	await.True(t, func() bool { return s.Last().Result == update.RolledBack }, "the rollback")
	if last := s.Last(); last.Version != "1.1" || last.Why != "no network" || last.At.IsZero() {
		t.Errorf("got %+v, want version, reason and time", last)
	}
}

// An order that no installer takes is withdrawn. Otherwise the gateway would restart later, without an evacuation.
func TestInstallWithoutInstaller(t *testing.T) {
	root := t.TempDir()
	inbox := filepath.Join(root, "run/cistern")
	await.NoError(t, os.MkdirAll(inbox, 0o700))
	updatetest.WritePackage(t, filepath.Join(inbox, "update.deb"), "1.1", "arm64")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := update.System(root).Install(ctx, "1.1")
	if _, missing := os.Stat(filepath.Join(inbox, "install")); err == nil || missing == nil {
		t.Errorf("got %v, and the order is there: %t; want an error and no order", err, missing == nil)
	}
}
