//go:build e2e

package rig

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
)

// Flash wear is measured with these counters.
func TestCountersCountPagesAndFlushes(t *testing.T) {
	d, err := NewDisk(32 << 20)
	if err != nil {
		t.Skip("cannot create a loop-mounted disk: ", err)
	}
	defer d.Close()
	f, err := os.Create(filepath.Join(d.Dir, "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	page := make([]byte, 4096)
	write := func() {
		t.Helper()
		if _, err := f.WriteAt(page, 0); err != nil {
			t.Fatal(err)
		}
		if err := syscall.Fdatasync(int(f.Fd())); err != nil {
			t.Fatal(err)
		}
	}
	write()
	syscall.Sync()

	// The file system may do writes of its own, so retry until an attempt has none.
	const writes = 10
	await.True(t, func() bool {
		before, err := d.Counters()
		if err != nil {
			t.Fatal(err)
		}
		for range writes {
			write()
		}
		after, err := d.Counters()
		if err != nil {
			t.Fatal(err)
		}
		got := after.Minus(before)
		return got.BytesWritten == writes*4096 && got.Flushes == writes
	}, "%d bytes and %d flushes on the device for %d overwritten pages", writes*4096, writes, writes)

	if err := d.Remount("ro"); err == nil {
		t.Error("remounted read-only with an open file, want an error")
	}
	f.Close()
	if err := d.Remount("ro"); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Create(filepath.Join(d.Dir, "g")); !errors.Is(err, syscall.EROFS) {
		t.Errorf("creating a file on a read-only disk: got %v, want EROFS", err)
	}
}

// Abort followed by Reattach has the same effect as a power cut.
func TestAbortKeepsOnlySyncedData(t *testing.T) {
	d, err := NewDisk(32 << 20)
	if err != nil {
		t.Skip("cannot create a loop-mounted disk: ", err)
	}
	defer d.Close()
	name := filepath.Join(d.Dir, "f")
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteString("synced"); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Sync(), syncDir(d.Dir)); err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteString(" and not synced"); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.Abort(), f.Close(), d.Reattach()); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(name); string(text) != "synced" {
		t.Errorf("file after the abort: got %q, %v, want %q", text, err, "synced")
	}
}

func syncDir(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
