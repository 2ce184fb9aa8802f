package segstore

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"syscall"
	"testing"

	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// There is no room for another patch. If its records are not drained, it replaces the oldest patch of
// drained records. Patches of undrained records are never replaced.
func TestPatchReplacesDrainedOnes(t *testing.T) {
	for _, c := range []struct {
		name string
		full func(pair *replicaPair, f *vfstest.Faulty)
		err  error
	}{
		{"too many patches", func(pair *replicaPair, _ *vfstest.Faulty) { pair.addFakePatches(patchesMax-4, 0) }, ErrPatchesFull},
		{"disk full", func(_ *replicaPair, f *vfstest.Faulty) {
			f.Inject(vfstest.Rule{Op: vfstest.OpCreate, Path: "*" + patchSuffix + tmpSuffix, Fail: 1, Err: syscall.ENOSPC})
		}, syscall.ENOSPC},
	} {
		t.Run(c.name, func(t *testing.T) {
			pair := newReplicaPair(t)
			f := pair.withFaults()
			pair.appendMany(60, 0, 1, 900)
			g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
			patch := func(at int64) (int64, error) {
				pair.damageBatch(0, at)
				return g.Patch(fetch(t, peer, at, 1))
			}
			for _, at := range []int64{12, 10, 14, 30} {
				if n, err := patch(at); n != 1 || err != nil {
					t.Fatalf("patch at %d: stored %d records, error %v; want 1", at, n, err)
				}
			}
			c.full(pair, f)
			if n, err := patch(40); n != 0 || !errors.Is(err, c.err) {
				t.Fatalf("before the drain: stored %d records, error %v; want %v", n, err, c.err)
			}
			g.Release(20)
			if c.err == ErrPatchesFull {
				if n, err := patch(16); n != 0 || !errors.Is(err, c.err) {
					t.Fatalf("patch of a drained record: stored %d, error %v; want %v", n, err, c.err)
				}
			} else {
				c.full(pair, f)
			}
			if n, err := g.Patch(fetch(t, peer, 40, 1)); n != 1 || err != nil {
				t.Fatalf("after the drain: stored %d records, error %v; want 1", n, err)
			}
			pair.wantCorrupt(0, 12) // its patch was the oldest, and was replaced
			for _, at := range []int64{10, 14, 30, 40} {
				fetch(t, g, at, 1)
			}
			if n := len(pair.patchFiles()); n != 4 {
				t.Errorf("%d patch files, want 4", n)
			}
		})
	}
}

// There is no room for patches. The records of the last Patch of each log are read from memory, until the log is
// truncated. They don't count as patched: the hole stays.
func TestPatchInMemory(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(300, 0, 1, 3000)
	seg := pair.store.segmentFrom(1, pair.store.segmentFrom(1, 0).id+1)
	pair.restart(func() { pair.wipe(seg) })
	g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
	first, last, ok, err := g.Hole(0)
	if !ok || err != nil || last-first < 9 {
		t.Fatalf("the hole is %d to %d (%v, %v), want at least 10 records", first, last, ok, err)
	}
	undo := pair.addFakePatches(patchesMax, 0)
	patchInMemory := func(raw []byte) {
		t.Helper()
		if n, err := g.Patch(raw); n != 0 || !errors.Is(err, ErrPatchesFull) {
			t.Fatalf("stored %d records, error %v; want ErrPatchesFull", n, err)
		}
	}
	for at := first; at <= last; {
		raw := fetch(t, peer, at, 10000)
		pair.wantCorrupt(0, at)
		patchInMemory(raw)
		if !g.IsInMemory(at) {
			t.Fatalf("record %d is not in memory, want it there", at)
		}
		if got := fetch(t, g, at, 10000); string(got) != string(raw) {
			t.Fatalf("read at %d: other bytes than in the patch", at)
		}
		if f, _, ok, err := g.Hole(0); !ok || f != first || err != nil {
			t.Fatalf("the hole begins at %d (%v, %v), want %d", f, ok, err, first)
		}
		at = nextOf(t, raw)
	}
	patchInMemory(fetch(t, peer, first+3, 1))
	if c := pair.wantCorrupt(0, first); c.LastOffset != first+2 {
		t.Errorf("before the records in memory: lost up to %d, want %d", c.LastOffset, first+2)
	}
	if st := pair.store.Stats(); st.Patches != patchesMax || st.PatchedBytes != 0 {
		t.Errorf("stats are %+v, want no bytes in patches", st)
	}
	undo() // with room again the records are stored, although they can be read from memory
	if n, err := g.Patch(fetch(t, peer, first+3, 1)); n != 1 || err != nil || g.IsInMemory(first+3) {
		t.Errorf("stored %d records, error %v; want 1", n, err)
	}
	pair.addFakePatches(patchesMax, 0)
	patchInMemory(fetch(t, peer, first+2, 1))
	mustCommit(t, Entry{Log: g, Truncate: true, Offset: first + 1})
	if g.IsInMemory(first + 2) {
		t.Error("truncated records are still in memory")
	}
}

// Patch stores only records that can't be read, and returns their number.
func TestPatchOfReadableRecords(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(10, 0, 3, 50)
	pair.damageBatch(0, 9)
	g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
	for i, want := range []int64{0, 3, 0} {
		raw := fetch(t, peer, 3, 1)
		if i > 0 {
			raw = fetchTo(t, peer, 3, 15)
		}
		if n, err := g.Patch(raw); n != want || err != nil {
			t.Errorf("patch %d: stored %d records (%v), want %d", i, n, err, want)
		}
	}
}

// The process has too many open files to read a patch. That is no loss of records.
func TestPatchCantBeOpened(t *testing.T) {
	pair := newReplicaPair(t)
	f := pair.withFaults()
	pair.appendMany(10, 0, 3, 50)
	pair.damageBatch(0, 9)
	g, raw := pair.store.Log(pid(0)), fetch(t, pair.peer.Log(pid(0)), 9, 1)
	mustPatch(t, g, raw)
	f.Inject(vfstest.Rule{Op: vfstest.OpOpen, Path: "*" + patchSuffix, Fail: 1, Err: syscall.EMFILE})
	_, err := g.Read(9, nil, 1)
	if c := (*CorruptError)(nil); !errors.Is(err, syscall.EMFILE) || errors.As(err, &c) {
		t.Errorf("read with too many open files: %v, want EMFILE and no CorruptError", err)
	}
	pair.wantSame()
	pair.store.removePatch(pair.store.patches.files[0].number) // the store still lists the file
	pair.wantCorrupt(0, 9)
}

// Patch files that are too large or too many are ignored, and stay.
func TestInvalidPatchFiles(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(10, 0, 3, 50)
	pair.damageBatch(0, 9)
	mustPatch(t, pair.store.Log(pid(0)), fetch(t, pair.peer.Log(pid(0)), 9, 1))
	path := pair.patchFiles()[0]
	pair.store.patches.found, pair.store.patches.files = []uint32{0}, nil
	pair.addFakePatches(patchesMax, 0)
	if pair.store.loadPatches(); pair.store.Stats().PatchedBytes != 0 || len(pair.patchFiles()) != 1 {
		t.Errorf("too many patches: stats %+v, files %v; want the file to be ignored", pair.store.Stats(), pair.patchFiles())
	}
	pair.restart(func() {
		pair.change(path, func(f vfs.File) error {
			b := make([]byte, patchHeaderLen)
			if _, err := f.ReadAt(b, 0); err != nil {
				return err
			}
			binary.BigEndian.PutUint32(b[48:], SegmentBytesMax+1-patchHeaderLen)
			binary.BigEndian.PutUint32(b[56:], crc32.Checksum(b[:56], castagnoli))
			_, err := f.WriteAt(b, 0)
			if err == nil {
				_, err = f.WriteAt([]byte{1}, SegmentBytesMax)
			}
			return err
		})
	})
	if st := pair.store.Stats(); st.Patches != 0 || len(pair.patchFiles()) != 1 {
		t.Errorf("file too large: %d patches, files %v; want 0 and one file", st.Patches, pair.patchFiles())
	}
	pair.wantCorrupt(0, 9)
}
