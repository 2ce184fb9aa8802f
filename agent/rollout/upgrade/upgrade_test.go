package upgrade_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
	"cistern/agent/rollout/upgrade/upgradetest"
	"cistern/gossip/base/await"
)

func newKeys(t *testing.T) (dir string) {
	dir = t.TempDir()
	await.NoError(t, upgrade.WriteKeys(dir))
	return dir
}

// signed returns a package and its signature.
func signed(t *testing.T, keys, version, architecture string) ([]byte, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "p.deb")
	upgradetest.WritePackage(t, path, version, architecture)
	content, err := os.ReadFile(path)
	await.NoError(t, err)
	return content, sign(t, keys, content, upgrade.Namespace)
}

func sign(t *testing.T, keys string, content []byte, namespace string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "p.deb")
	await.NoError(t, os.WriteFile(path, content, 0o600))
	signer, err := upgrade.ReadSigner(filepath.Join(keys, upgrade.PrivateFile))
	await.NoError(t, err)
	signature, err := signer.Sign(path, namespace)
	await.NoError(t, err)
	return signature
}

func TestPublicKeysWithErrors(t *testing.T) {
	line, err := os.ReadFile(filepath.Join(newKeys(t), upgrade.PublicFile))
	await.NoError(t, err)
	key := strings.TrimPrefix(string(line), "cistern ")
	for text, want := range map[string]string{
		"# none\n":                            "f has no key",
		"\n" + key:                            "f:2: not a name and an SSH public key",
		"cistern-upgrade-pub-1:AAAA":          "f:1: not a name and an SSH public key",
		"me cert-authority " + key:            `f:1: the option "cert-authority" is not supported`,
		`me valid-before="20200101" ` + key:   "is not supported",
		`me namespaces="*,!cistern-*" ` + key: "is not supported",
	} {
		if _, err := upgrade.ParsePublicKeys("f", []byte(text)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

// A downgrade signature cannot be reused, even if the gateway returns to the same version.
func TestDowngradeCannotBeReplayed(t *testing.T) {
	keys := newKeys(t)
	s := upgradetest.Start(t, "2.0", keys, func(string) string { return "" })
	install := func(content []byte, signature, version string) {
		t.Helper()
		await.NoError(t, s.Receive(t.Context(), bytes.NewReader(content), signature))
		await.NoError(t, s.Install(t.Context(), version))
		await.True(t, func() bool { return s.Last().Result == api.AttemptCommitted }, "version %s", version)
	}
	now, err := s.Installed(t.Context())
	await.NoError(t, err)
	older, _ := signed(t, keys, "1.0", "arm64")
	downgrade := sign(t, keys, older, upgrade.DowngradeNamespace(now.Installation))
	install(older, downgrade, "1.0")
	newer, signature := signed(t, keys, "2.0", "arm64")
	install(newer, signature, "2.0")
	if err := s.Receive(t.Context(), bytes.NewReader(older), downgrade); !strings.Contains(fmt.Sprint(err), "an earlier installation") {
		t.Errorf("got %v, want the signature to be rejected", err)
	}
}

func TestKeysAreNotReplaced(t *testing.T) {
	for _, removed := range []string{upgrade.PrivateFile, upgrade.PublicFile} {
		keys := newKeys(t)
		await.NoError(t, os.Remove(filepath.Join(keys, removed)))
		err := upgrade.WriteKeys(keys)
		if left, _ := os.ReadDir(keys); !errors.Is(err, fs.ErrExist) || len(left) != 1 {
			t.Errorf("without %s: got %v and the files %v, want fs.ErrExist and no new file", removed, err, left)
		}
	}
}

// Packages with any dpkg-deb compression can be read, and a truncated package is never mistaken for a
// complete one.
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
		if p, err := upgrade.ReadPackage(path); err != nil || p != (api.Package{Version: "1:1.0~rc1+2", Architecture: "armhf"}) {
			t.Errorf("%s: got %+v, %v", compression, p, err)
		}
	}
	info, err := os.Stat(path)
	await.NoError(t, err)
	for size := info.Size() - 2; size >= 0; size-- { // the last byte may be padding
		await.NoError(t, os.Truncate(path, size))
		if _, err := upgrade.ReadPackage(path); !errors.Is(err, upgrade.ErrTruncated) && !errors.Is(err, upgrade.ErrNotPackage) {
			t.Fatalf("the first %d bytes: got %v, want an error about an incomplete package", size, err)
		}
	}
	build("mosquitto", "gzip")
	if _, err := upgrade.ReadPackage(path); err == nil || !strings.Contains(err.Error(), `"mosquitto", not cistern`) {
		t.Errorf("got %v, want the name of the other package", err)
	}
}

// A package that Receive rejects cannot be installed and uses no memory.
func TestReceiveRejects(t *testing.T) {
	keys := newKeys(t)
	s := upgradetest.Start(t, "1.10", keys, func(string) string { return "" })
	good, signature := signed(t, keys, "1.11", "arm64")
	changed := bytes.Clone(good)
	changed[len(changed)-1] ^= 1
	_, untrusted := signed(t, newKeys(t), "1.11", "arm64")
	older, olderSignature := signed(t, keys, "1.9", "arm64")
	armhf, armhfSignature := signed(t, keys, "1.11", "armhf")
	other := bytes.Replace(good, []byte("Package: cistern"), []byte("Package: openssh"), 1)
	for name, test := range map[string]struct {
		file            io.Reader
		signature, want string
	}{
		"changed":           {bytes.NewReader(changed), signature, upgrade.ErrSignature.Error()},
		"another key":       {bytes.NewReader(good), untrusted, upgrade.ErrSignature.Error()},
		"no signature":      {bytes.NewReader(good), "", "not a signature"},
		"interrupted":       {iotest.TimeoutReader(bytes.NewReader(good)), signature, "timeout"},
		"older":             {bytes.NewReader(older), olderSignature, "add --downgrade 1.9"},
		"another downgrade": {bytes.NewReader(older), sign(t, keys, older, upgrade.DowngradeNamespace("")), "of another gateway"},
		"another namespace": {bytes.NewReader(good), sign(t, keys, good, "file"), "-n cistern-upgrade"},
		"another package":   {bytes.NewReader(other), sign(t, keys, other, upgrade.Namespace), "not cistern"},
		"armhf":             {bytes.NewReader(armhf), armhfSignature, "this gateway needs arm64"},
	} {
		if err := s.Receive(t.Context(), test.file, test.signature); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
		if left, _ := os.ReadDir(filepath.Join(string(s), "run/cistern")); len(left) > 0 {
			t.Errorf("%s: left behind: %v", name, left)
		}
	}
	await.NoError(t, os.Remove(filepath.Join(string(s), "etc/cistern/upgrade.pub")))
	if err := s.Receive(t.Context(), bytes.NewReader(good), signature); err == nil || !strings.Contains(err.Error(), "upgrade.pub /etc/cistern/") {
		t.Errorf("without a key: got %v, want a hint about where to put it", err)
	}
}

func TestInstall(t *testing.T) {
	keys, result := newKeys(t), make(chan string)
	s := upgradetest.Start(t, "1.0", keys, func(string) string { return <-result })
	file, signature := signed(t, keys, "1.1", "arm64")
	await.NoError(t, s.Receive(t.Context(), bytes.NewReader(file), signature))
	if err := s.Install(t.Context(), "1.2"); err == nil {
		t.Error("Install accepts the package of another version")
	}
	await.NoError(t, s.Install(t.Context(), "1.1"))
	if err := s.Install(t.Context(), "1.1"); err == nil || !strings.Contains(err.Error(), "being rolled out") {
		t.Errorf("during the rollout: got %v, want a rejection", err)
	}
	result <- "no network"
	await.True(t, func() bool { return s.Last().Result == api.AttemptRolledBack }, "the rollback")
	if last := s.Last(); last.Version != "1.1" || last.Reason != "no network" || last.At.IsZero() {
		t.Errorf("got %+v, want version, reason and time", last)
	}
}

// A request that no installer picks up is withdrawn. Otherwise the gateway would restart later without being
// evacuated.
func TestInstallWithoutInstaller(t *testing.T) {
	root := t.TempDir()
	inbox := filepath.Join(root, "run/cistern")
	await.NoError(t, os.MkdirAll(inbox, 0o700))
	upgradetest.WritePackage(t, filepath.Join(inbox, "upgrade.deb"), "1.1", "arm64")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := upgrade.System(root).Install(ctx, "1.1")
	if _, missing := os.Stat(filepath.Join(inbox, "install")); err == nil || missing == nil {
		t.Errorf("got %v, and the request file exists: %t; want an error and no request file", err, missing == nil)
	}
}
