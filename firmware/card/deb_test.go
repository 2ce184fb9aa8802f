package card

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

func TestReadPackage(t *testing.T) {
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Skip(err)
	}
	root, path := t.TempDir(), filepath.Join(t.TempDir(), "p.deb")
	await.NoError(t, os.Mkdir(filepath.Join(root, "DEBIAN"), 0o755))
	await.NoError(t, os.Chmod(filepath.Join(root, "DEBIAN"), 0o755))
	build := func(name string) {
		control := "Package: " + name + "\nVersion: 1:1.0~rc1+2\nArchitecture: armhf\nMaintainer: m\nDescription: d\n Version: 7\n"
		await.NoError(t, os.WriteFile(filepath.Join(root, "DEBIAN/control"), []byte(control), 0o644))
		await.NoError(t, exec.Command("dpkg-deb", "-Zgzip", "--build", root, path).Run())
	}
	build("cistern")
	want := Package{Version: "1:1.0~rc1+2", Architecture: "armhf"}
	if got, err := ReadPackage(path); err != nil || got != want {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
	info, err := os.Stat(path)
	await.NoError(t, err)
	for size := info.Size() - 2; size >= 0; size-- { // the last byte may be padding
		await.NoError(t, os.Truncate(path, size))
		if _, err := ReadPackage(path); !errors.Is(err, errTruncated) && !errors.Is(err, errNotPackage) {
			t.Fatalf("the first %d bytes: got %v, want an error about an incomplete package", size, err)
		}
	}
	build("mosquitto")
	if _, err := ReadPackage(path); err == nil || !strings.Contains(err.Error(), `"mosquitto", not cistern`) {
		t.Errorf("got %v, want the name of the other package", err)
	}
}
