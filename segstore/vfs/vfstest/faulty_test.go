package vfstest

import (
	"strings"
	"syscall"
	"testing"

	"cistern/segstore/vfs"
)

func TestRuleMatchesOperationAndPath(t *testing.T) {
	faulty := NewFaulty(NewPowerCut())
	seg, err := faulty.Create("1.seg")
	wantErr(t, "create", err, nil)
	other, err := faulty.Create("1.idx")
	wantErr(t, "create", err, nil)
	faulty.Inject(Rule{Op: OpWrite, Path: "*.seg", Fail: 2, Err: syscall.ENOSPC})
	for _, want := range []error{syscall.ENOSPC, syscall.ENOSPC, nil} {
		_, err := other.WriteAt([]byte("x"), 0)
		wantErr(t, "write to another file", err, nil)
		wantErr(t, "sync", seg.Sync(), nil)
		_, err = seg.WriteAt([]byte("x"), 0)
		wantErr(t, "write", err, want)
	}
}

func TestEveryOperationCanFail(t *testing.T) {
	under := NewPowerCut()
	faulty := NewFaulty(under)
	f, err := faulty.Create("f")
	wantErr(t, "create", err, nil)
	calls := map[Op]func() error{
		OpCreate:  func() error { _, err := faulty.Create("new"); return err },
		OpOpen:    func() error { _, err := faulty.Open("f"); return err },
		OpRename:  func() error { return faulty.Rename("f", "g") },
		OpSyncDir: func() error { return faulty.SyncDir(".") },
		OpRead:    func() error { _, err := f.ReadAt(nil, 0); return err },
		OpWrite:   func() error { _, err := f.WriteAt([]byte("x"), 0); return err },
		OpSync:    func() error { return f.Sync() },
	}
	before := under.Ops()
	for op, call := range calls {
		faulty.Inject(Rule{Op: op})
		wantErr(t, string(op), call(), syscall.EIO)
		wantErr(t, string(op)+" again", call(), syscall.EIO)
		faulty.Clear()
	}
	if under.Ops() != before {
		t.Error("a failed operation reached the underlying file system")
	}
	wantErr(t, "write after Clear", calls[OpWrite](), nil)
}

// As on Linux, after a failed Sync reads still return the new bytes and the next Sync succeeds, but the bytes
// never reach the device.
func TestFailedSyncLosesWrites(t *testing.T) {
	under := durableFile(t, "old")
	faulty := NewFaulty(under)
	f, err := faulty.Open("f")
	wantErr(t, "open", err, nil)
	faulty.Inject(Rule{Op: OpSync, Fail: 1})

	f.WriteAt([]byte("new"), 0)
	wantErr(t, "first sync", f.Sync(), syscall.EIO)
	if got := readFile(t, faulty, "f"); got != "new" {
		t.Errorf("read after the failed sync: %q, want \"new\"", got)
	}
	wantErr(t, "second sync", f.Sync(), nil)
	wantOutcomes(t, outcomes(t, under, "f", Tear{512, Lost}), "old")
	wantOutcomes(t, outcomes(t, under, "f", Tear{512, Kept}), "old")
	// The device may have received the bytes before the error.
	wantOutcomes(t, outcomes(t, under, "f", Tear{512, Mixed}), "old", "new")

	wantErr(t, "drop cache", f.DropCache(), nil)
	if got := readFile(t, faulty, "f"); got != "old" {
		t.Errorf("read after DropCache: %q, want \"old\"", got)
	}
	wantOutcomes(t, outcomes(t, under, "f", Tear{512, Mixed}), "old")
}

func TestFailedWriteDoesNotReplaceSyncedPage(t *testing.T) {
	under := durableFile(t, "old")
	faulty := NewFaulty(under)
	f, _ := faulty.Open("f")
	faulty.Inject(Rule{Op: OpSync, Fail: 1})
	f.WriteAt([]byte("bad"), 0)
	wantErr(t, "sync", f.Sync(), syscall.EIO)
	f.WriteAt([]byte("new"), 0)
	wantErr(t, "sync", f.Sync(), nil)
	wantOutcomes(t, outcomes(t, under, "f", Tear{512, Mixed}), "new")
}

// A failed Sync does not affect later writes.
func TestWritesAfterFailedSyncAreDurable(t *testing.T) {
	under := durableFile(t, strings.Repeat("b", 2*vfs.PageSize))
	faulty := NewFaulty(under)
	f, _ := faulty.Open("f")
	faulty.Inject(Rule{Op: OpSync, Fail: 1})
	f.WriteAt([]byte("lost"), 0)
	wantErr(t, "sync", f.Sync(), syscall.EIO)
	f.WriteAt([]byte("saved"), vfs.PageSize)
	wantErr(t, "sync", f.Sync(), nil)
	wantErr(t, "drop cache", f.DropCache(), nil)
	got := readFile(t, faulty, "f")
	if got[:4] != "bbbb" || got[vfs.PageSize:vfs.PageSize+5] != "saved" {
		t.Errorf("the pages begin with %q and %q, want \"bbbb\" and \"saved\"", got[:4], got[vfs.PageSize:vfs.PageSize+5])
	}
}

// DropCache drops only clean pages.
func TestDropCacheKeepsDirtyPages(t *testing.T) {
	p := durableFile(t, "old")
	writeFile(t, p, "f", "new")
	f, _ := p.Open("f")
	wantErr(t, "drop cache", f.DropCache(), nil)
	if got := readFile(t, p, "f"); got != "new" {
		t.Errorf("read after DropCache: %q, want \"new\"", got)
	}
	wantErr(t, "sync", f.Sync(), nil)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "new")
}
