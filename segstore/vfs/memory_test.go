//go:build e2e

package vfs

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// The upper layers of the hidden overlays have no visible path, as in a container or after an initramfs has
// mounted them.
const mounts = `
mkdir tmpfs ramfs disk lower
mount -t tmpfs none tmpfs
mount -t ramfs none ramfs
truncate -s 8M image
mkfs.ext4 -q -b 4096 image
mount -o loop image disk
for upper in tmpfs ramfs disk; do
	mkdir hidden over-$upper hidden-$upper $upper/1 $upper/2 $upper/3 $upper/4
	mount -t overlay -o lowerdir=lower,upperdir=$PWD/$upper/1,workdir=$PWD/$upper/2 none over-$upper
	mount --bind $upper hidden
	mount -t overlay -o lowerdir=lower,upperdir=$PWD/hidden/3,workdir=$PWD/hidden/4 none hidden-$upper
	umount -l hidden
	rmdir hidden
done`

func TestInMemory(t *testing.T) {
	dir := t.TempDir()
	found := make(chan map[string]string, 1)
	const overlay = "an overlay file system"
	want := map[string]string{
		"tmpfs": "tmpfs", "ramfs": "ramfs", "disk": "",
		"over-tmpfs": overlay, "over-ramfs": overlay, "over-disk": "",
		"hidden-tmpfs": overlay, "hidden-ramfs": overlay, "hidden-disk": "",
	}
	go func() {
		defer close(found)
		runtime.LockOSThread() // the thread exits with the goroutine, taking its mounts with it
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			t.Log(err)
			return
		}
		script := exec.Command("sh", "-ec", "mount --make-rprivate /"+mounts)
		script.Dir = dir
		if out, err := script.CombinedOutput(); err != nil {
			t.Logf("%v: %s", err, out)
			return
		}
		got := map[string]string{}
		for name := range want {
			got[name] = InMemory(filepath.Join(dir, name, "not", "yet"))
			if left, _ := filepath.Glob(filepath.Join(dir, name, ".probe*")); len(left) > 0 {
				t.Errorf("%v was not removed", left)
			}
			_ = unix.Unmount(filepath.Join(dir, name), unix.MNT_DETACH)
		}
		found <- got
	}()
	got := <-found
	if got == nil {
		t.Skipf("user %d can't mount file systems here", os.Geteuid())
	}
	for name, kind := range want {
		if got[name] != kind {
			t.Errorf("%s: got %q, want %q", name, got[name], kind)
		}
	}
}
