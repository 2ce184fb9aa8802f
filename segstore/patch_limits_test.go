package segstore

import (
	"bytes"
	"errors"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
	"cistern/segstore/vfs/vfstest"
)

// Lost records are repaired even on a full disk.
func TestPatchOnFullStore(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(60, 0, 1, 900)
	for at := range int64(60) {
		pair.damageBatch(0, at)
	}
	for appendValue(pair.store, pair.store.Log(pid(1)), t, noise(20000)) == nil {
	}
	for at := range int64(60) {
		mustPatch(t, pair.store.Log(pid(0)), fetch(t, pair.peer.Log(pid(0)), at, 1))
	}
	if got, want := fetchTo(t, pair.store.Log(pid(0)), 0, 60), fetchTo(t, pair.peer.Log(pid(0)), 0, 60); !bytes.Equal(got, want) {
		t.Error("the repaired batches differ from those of the other replica")
	}
}

// When there is no space for patches, the records from each log's last Patch are served from memory until the
// log is truncated. They do not count as patched, so the hole remains.
func TestPatchInMemory(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(300, 0, 1, 3000)
	seg := pair.store.segments.from(1, pair.store.segments.from(1, 0).id+1)
	pair.restart(func() { pair.wipe(seg) })
	g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
	first, last, ok, err := g.Hole(0)
	if !ok || err != nil || last-first < 9 {
		t.Fatalf("the hole is %d to %d (%v, %v), want at least 10 records", first, last, ok, err)
	}
	undo := pair.leaveSpaceForPatches(0)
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
			t.Fatalf("read at %d: the bytes differ from the patch", at)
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
	if st := pair.store.Stats(); st.Patches != 0 || st.PatchedBytes != 0 {
		t.Errorf("stats are %+v, want no bytes in patches", st)
	}
	undo() // with space available, the records are stored even though they are readable from memory
	if n, err := g.Patch(fetch(t, peer, first+3, 1)); n != 1 || err != nil || g.IsInMemory(first+3) {
		t.Errorf("stored %d records, error %v; want 1", n, err)
	}
	pair.leaveSpaceForPatches(0)
	patchInMemory(fetch(t, peer, first+2, 1))
	mustCommit(t, Entry{Log: g, Truncate: true, Offset: first + 1})
	if g.IsInMemory(first + 2) {
		t.Error("truncated records are still in memory")
	}
}

// Patch stores only the records that are unreadable, and returns how many there were.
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

// Failing to read a patch because of too many open files is not a loss of records.
func TestPatchCantBeOpened(t *testing.T) {
	pair := newReplicaPair(t)
	f := pair.withFaults()
	pair.appendMany(10, 0, 3, 50)
	pair.damageBatch(0, 9)
	g, raw := pair.store.Log(pid(0)), fetch(t, pair.peer.Log(pid(0)), 9, 1)
	mustPatch(t, g, raw)
	f.Inject(vfstest.Rule{Op: vfstest.OpOpen, Path: "*" + packSuffix, Fail: 1, Err: syscall.EMFILE})
	_, err := g.Read(9, nil, 1)
	if c := (*CorruptError)(nil); !errors.Is(err, syscall.EMFILE) || errors.As(err, &c) {
		t.Errorf("read with too many open files: %v, want EMFILE and no CorruptError", err)
	}
	pair.wantSame()
	await.NoError(t, pair.disk.Remove(pair.patchFiles()[0])) // the store still lists the file
	pair.store.forgetPacks()
	pair.wantCorrupt(0, 9)
}
