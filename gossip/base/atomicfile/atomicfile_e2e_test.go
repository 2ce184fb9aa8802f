//go:build e2e

package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestOwnerIsInherited(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	wantOwner := func(uid, gid uint32) {
		t.Helper()
		if err := WriteBytes(path, nil); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if s := info.Sys().(*syscall.Stat_t); s.Uid != uid || s.Gid != gid {
			t.Errorf("owner %d:%d, want %d:%d", s.Uid, s.Gid, uid, gid)
		}
	}
	wantOwner(0, 0)
	if err := errors.Join(os.Chown(dir, 1234, 1235), os.Remove(path)); err != nil {
		t.Fatal(err)
	}
	wantOwner(1234, 1235) // inherited from the directory
	if err := os.Chown(path, 1236, 1237); err != nil {
		t.Fatal(err)
	}
	wantOwner(1236, 1237) // inherited from the replaced file
}
