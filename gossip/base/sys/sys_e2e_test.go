//go:build e2e

package sys

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSecretFiles(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to change owners")
	}
	const nobody = 65534
	dir := t.TempDir()
	path := filepath.Join(dir, "secret")
	for _, c := range []struct {
		mode os.FileMode
		gid  int
		want string
	}{{0o600, nobody, ""}, {0o640, 0, ""}, {0o640, 54321, "the group 54321"}, {0o644, 0, "others"}} {
		if err := errors.Join(os.WriteFile(path, nil, 0), os.Chmod(path, c.mode), os.Chown(path, 0, c.gid)); err != nil {
			t.Fatal(err)
		}
		if info, _ := os.Stat(path); ExposedTo(info) != c.want {
			t.Errorf("mode %04o, group %d: got %q, want %q", c.mode, c.gid, ExposedTo(info), c.want)
		}
	}
	if got := ProtectCommand(path); got != "chmod 600 "+path {
		t.Errorf("in its owner's directory: got %s", got)
	}
	if err := os.Chown(dir, nobody, nobody); err != nil {
		t.Fatal(err)
	}
	if got := ProtectCommand(path); !strings.HasPrefix(got, "sudo chown -h nobody "+path+" && sudo -u nobody chmod 600") {
		t.Errorf("in the service's directory: got %s", got)
	}
}
