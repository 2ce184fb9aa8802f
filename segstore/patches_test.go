package segstore

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// damageBatch flips a bit in the batch of partition p that contains offset. It returns the batch's first
// offset and the offset after it.
func (pair *replicaPair) damageBatch(p int, offset int64) (first, next int64) {
	pair.t.Helper()
	g := pair.store.Log(pid(p))
	r, err := g.locate(offset, g.EndOffset())
	if err != nil || !r.covers(offset) {
		pair.t.Fatalf("partition %d, offset %d: %v", p, offset, err)
	}
	pair.flip(pair.store.pool.path(r.seg.slot), int64(r.refs[0].Pos)+segment.FrameHeaderLen+batch.HeaderLen+3)
	return r.refs[0].Offset, r.lastOffset(0) + 1
}

// wantCorrupt reads at offset and returns the resulting CorruptError.
func (pair *replicaPair) wantCorrupt(p int, offset int64) *CorruptError {
	pair.t.Helper()
	_, err := pair.store.Log(pid(p)).Read(offset, nil, 1)
	c := (*CorruptError)(nil)
	if !errors.As(err, &c) {
		pair.t.Fatalf("read at %d: %v, want a CorruptError", offset, err)
	}
	return c
}

// Patches with batches other than those the log lost are rejected and not stored.
func TestMismatchedPatchIsRejected(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(10, 0, 3, 50)
	pair.epoch = 2
	pair.appendMany(200, 0, 3, 400)
	first, next := pair.damageBatch(0, 9)
	if first != 9 || next != 12 {
		t.Fatalf("the damaged batch has %d to %d, want 9 to 11", first, next-1)
	}
	g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
	good := fetch(t, peer, 9, 1)
	stamped := func(base int64, epoch int32, b []byte) []byte {
		b = slices.Clone(b)
		batch.Stamp(b, base, epoch)
		return b
	}
	flipped := slices.Clone(good)
	flipped[len(flipped)-1] ^= 1
	for name, raw := range map[string][]byte{
		"half a batch":                  good[:len(good)-1],
		"a bit flipped":                 flipped,
		"another epoch":                 stamped(9, 2, good),
		"another offset":                stamped(10, 1, good),
		"beyond the end":                stamped(g.EndOffset()-1, 2, good),
		"differs from a readable batch": stamped(6, 1, makeBatch(t, "x", "y", "z")),
		"a gap":                         append(slices.Clone(good), fetch(t, peer, 15, 1)...),
		"good, then another epoch":      append(slices.Clone(good), stamped(12, 2, fetch(t, peer, 12, 1))...),
		"longer than the lost batch":    stamped(9, 1, makeBatch(t, "1", "2", "3", "4")),
	} {
		if _, err := g.Patch(raw); !errors.Is(err, ErrBatchMismatch) {
			t.Errorf("%s: %v, want ErrForeignBatch", name, err)
		}
		if st := pair.store.Stats(); st.Patches != 0 || len(pair.patchFiles()) != 0 {
			t.Fatalf("%s: got patch files %v, want none", name, pair.patchFiles())
		}
	}
	pair.wantCorrupt(0, 9)
	for range 2 {
		mustPatch(t, g, fetch(t, peer, 9, 1<<10))
		if st := pair.store.Stats(); st.Patches != 1 || st.PatchedRecords != 3 {
			t.Errorf("stats are %+v, want one patch with 3 records", st)
		}
	}
	pair.wantSame()
}

// Ten batches are lost and then patched in parts: first the middle, then the start, then the end. At each
// step, errors and holes must cover exactly the offsets that are still lost.
func TestPatchesInParts(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(200, 0, 2, 300)
	g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
	for offset := int64(4); offset < 24; offset += 2 {
		pair.damageBatch(0, offset)
	}
	seg := pair.store.segments.from(1, 0)
	pair.restart(func() { pair.flip(pair.store.pool.path(seg.slot), MinSegmentBytes-5) }) // without the footer, the lost batches form a single hole
	g = pair.store.Log(pid(0))
	wantLost := func(at, first, last int64) {
		t.Helper()
		if c := pair.wantCorrupt(0, at); c.FirstOffset > at || c.LastOffset != last {
			t.Errorf("read at %d: the error has %d to %d, want %d to %d", at, c.FirstOffset, c.LastOffset, first, last)
		}
		f, l, ok, err := g.Hole(0)
		await.NoError(t, err)
		gotFields := map[string]any{"found": ok, "first": f, "last": l}
		wantFields := map[string]any{"found": true, "first": first, "last": last}
		if diff := cmp.Diff(wantFields, gotFields); diff != "" {
			t.Errorf("hole (-want +got):\n%s", diff)
		}
	}
	patch := func(from, to int64) {
		t.Helper()
		for at := from; at < to; at += 2 {
			mustPatch(t, g, fetch(t, peer, at, 1))
		}
	}
	wantLost(9, 4, 23)
	patch(12, 16)
	wantLost(5, 4, 11)
	wantLost(8, 4, 11)
	patch(4, 8)
	wantLost(8, 8, 11)
	patch(8, 12)
	wantLost(17, 16, 23)
	patch(20, 24)
	wantLost(16, 16, 19)
	patch(16, 20)
	if f, l, ok, err := g.Hole(0); ok || err != nil {
		t.Errorf("got a hole from %d to %d (%v), want none", f, l, err)
	}
	pair.wantSame()
	pair.restart(func() {})
	pair.wantSame()
	var held []int64 // first and last offset of each patch; each holds one batch of two records
	for at := int64(0); ; {
		first, last, ok := pair.store.Log(pid(0)).Patched(at)
		if !ok {
			break
		}
		held, at = append(held, first, last), last+1
	}
	if want := []int64{4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23}; !slices.Equal(held, want) {
		t.Errorf("patches hold %v, want %v", held, want)
	}
	if first, last, ok := pair.store.Log(pid(0)).Patched(9); !ok || first != 9 || last != 9 {
		t.Errorf("patched at or after 9: %d to %d, %v; want 9 to 9", first, last, ok)
	}
}

// If a patch is damaged on disk, its records are lost again and can be patched again. After a transient read
// error, the patch remains in use.
func TestDamagedPatch(t *testing.T) {
	pair := newReplicaPair(t)
	pair.fill(150)
	f := pair.withFaults()
	first, next := pair.damageBatch(0, 3)
	patch := fetch(t, pair.peer.Log(pid(0)), first, 1)
	g := pair.store.Log(pid(0))
	mustPatch(t, g, patch)
	f.Inject(vfstest.Rule{Op: vfstest.OpRead, Path: "*" + packSuffix, Err: syscall.EIO})
	if _, err := g.Read(first, nil, 1); !errors.As(err, new(*UnreadableError)) {
		t.Errorf("read while the disk fails: %v, want an UnreadableError", err)
	}
	f.Clear()
	pair.wantSame()
	for _, at := range []int64{packed.HeaderLen + 45, packed.HeaderLen + 60} {
		before := pair.patchFiles()
		pair.flip(before[0], at)
		pair.store.forgetPacks()
		if c := pair.wantCorrupt(0, first); c.FirstOffset != first || c.LastOffset != next-1 {
			t.Errorf("the lost range is %d to %d, want %d to %d", c.FirstOffset, c.LastOffset, first, next-1)
		}
		mustPatch(t, g, patch)
		pair.wantSame()
		pair.store.removeFreedPacks()
		if after := pair.patchFiles(); len(after) != 1 || after[0] == before[0] {
			t.Errorf("patches are %v, want one in place of %v", after, before)
		}
	}
	// The next Open removes a patch that has lost both headers.
	pair.restart(func() {
		pair.change(pair.patchFiles()[0], func(f vfs.File) error {
			size, _ := f.Size()
			_, err := f.WriteAt(make([]byte, size), 0)
			return err
		})
	})
	if files := pair.patchFiles(); len(files) != 0 || pair.store.Stats().Patches != 0 {
		t.Errorf("patches %v are left, want none", files)
	}
	pair.wantCorrupt(0, first)
}

// Patches are removed once their records have expired or been truncated, and no earlier.
func TestPatchesAreRemoved(t *testing.T) {
	build := func(t *testing.T) (*replicaPair, *Log) {
		pair := newReplicaPair(t)
		pair.appendMany(300, 0, 1, 900)
		for at := int64(10); at < 300; at += 10 {
			pair.damageBatch(0, at)
		}
		pair.repair(1000)
		pair.wantSame()
		return pair, pair.store.Log(pid(0))
	}
	// wantPatches checks the number of patches, both now and after a restart.
	wantPatches := func(t *testing.T, pair *replicaPair, want int) {
		t.Helper()
		pair.store.removeFreedPacks()
		for range 2 {
			if st, files := pair.store.Stats(), pair.patchFiles(); st.Patches != want || len(files) != want {
				t.Fatalf("%d patches in %d files, want %d", st.Patches, len(files), want)
			}
			pair.restart(func() {})
		}
	}
	t.Run("expired", func(t *testing.T) {
		pair, g := build(t)
		g.Release(300)
		if !pair.store.freeOldestIn(pair.store.lanes[1], allowReleased) || g.StartOffset() == 0 {
			t.Fatal("no segment was freed")
		}
		want := 29 - int(g.StartOffset()-1)/10
		wantPatches(t, pair, want)
		pair.wantSame()
	})
	for name, test := range map[string]struct {
		cut  Entry
		left int
	}{
		"truncated":            {Entry{Truncate: true, Offset: 105}, 10},
		"truncated to a patch": {Entry{Truncate: true, Offset: 100}, 9},
		"restarted":            {Entry{Reset: true, Offset: 7}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			pair, g := build(t)
			test.cut.Log = g
			mustCommit(t, test.cut)
			wantPatches(t, pair, test.left)
		})
	}
	t.Run("crash before the removal", func(t *testing.T) {
		pair, g := build(t)
		mustCommit(t, Entry{Log: g, Truncate: true, Offset: 105})
		pair.store.pool.freedPacks = nil    // prevent their removal
		for i := int64(105); i < 200; i++ { // different records at these offsets, in another epoch
			mustCommit(t, verbatim(g, i, pair.epoch+1, makeBatch(t, fmt.Sprint("other", i))))
		}
		if len(pair.patchFiles()) != 29 {
			t.Fatal("patch files were removed before the crash")
		}
		pair.store.Close()
		pair.disk = pair.disk.Crash(1, vfstest.Tear{Unsynced: vfstest.Kept})
		pair.store = openStore(t, pair.config(pair.disk))
		wantPatches(t, pair, 10)
		if got := readValues(t, pair.store.Log(pid(0)), 110); got[0] != "other110" {
			t.Errorf("record 110 is %q, want other110", got[0])
		}
	})
}

// A lost segment's records are patched, and the log is then truncated between two batches of the patch.
func TestTruncationInPatch(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(300, 0, 3, 900)
	seg := pair.store.segments.from(1, pair.store.segments.from(1, 0).id+1)
	pair.restart(func() { pair.wipe(seg) })
	g := pair.store.Log(pid(0))
	first, last, ok, err := g.Hole(0)
	if !ok || err != nil || last-first < 9 {
		t.Fatalf("the hole is %d to %d (%v, %v), want at least 10 records", first, last, ok, err)
	}
	pair.repair(1 << 20)
	pair.wantSame()
	mustCommit(t, Entry{Log: g, Truncate: true, Offset: first + 4})
	if end := g.EndOffset(); end != first+3 {
		t.Errorf("the log ends at %d, want %d: between two batches", end, first+3)
	}
}

// leaveSpaceForPatches makes the store appear so full that only the given number of bytes remain for patches.
func (pair *replicaPair) leaveSpaceForPatches(bytes int64) (undo func()) {
	taken := pair.store.pool.maxBytes + maxPatchOverdraft - pair.store.Stats().TotalBytes - bytes
	pair.store.pool.countPacks(0, taken)
	return func() { pair.store.pool.countPacks(0, -taken) }
}

// Once patches exceed MaxBytes by the maximum amount, Patch returns an error that tells the operator to
// replace the disk.
func TestPatchesAreLimited(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(60, 0, 1, 20000)
	for at := range int64(50) {
		pair.damageBatch(0, at)
	}
	g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
	undo := pair.leaveSpaceForPatches(segment.PageSize)
	if _, err := g.Patch(fetchTo(t, peer, 0, 50)); !errors.Is(err, ErrPatchesFull) || !strings.Contains(err.Error(), "replace") {
		t.Errorf("patched beyond the limit: %v, want ErrPatchesFull", err)
	}
	if len(pair.patchFiles()) != 0 {
		t.Error("patch files are left, want none")
	}
	undo()
	mustPatch(t, g, fetchTo(t, peer, 0, 50))
	pair.wantSame()
	if st := pair.store.Stats(); st.PatchedRecords != 50 || st.PackedBytes != segment.PageAlign(st.PatchedBytes) {
		t.Errorf("stats are %+v, want 50 patched records, and only the bytes of their file", st)
	}
}

// If a file operation fails while a patch is being stored, no file is left behind, the records are readable
// from memory, and the next attempt succeeds.
func TestFailedPatch(t *testing.T) {
	for _, op := range []vfstest.Op{vfstest.OpCreate, vfstest.OpWrite, vfstest.OpSync, vfstest.OpRename, vfstest.OpSyncDir} {
		pair := newReplicaPair(t)
		pair.fill(60)
		f := pair.withFaults()
		first, _ := pair.damageBatch(0, 3)
		g, patch := pair.store.Log(pid(0)), fetch(t, pair.peer.Log(pid(0)), first, 1)
		f.Inject(vfstest.Rule{Op: op, Err: syscall.ENOSPC})
		if _, err := g.Patch(patch); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("%s fails: %v, want ENOSPC", op, err)
		}
		f.Clear()
		pair.store.removeFreedPacks()
		if st, files := pair.store.Stats(), pair.patchFiles(); st.Patches != 0 || len(files) != 0 {
			t.Errorf("%s failed: %v are left, want no patch", op, files)
		}
		if !g.IsInMemory(first) {
			t.Errorf("%s failed: the records can't be read from memory", op)
		}
		mustPatch(t, g, patch)
		pair.wantSame()
	}
}

// The power is cut at each operation in turn while a log is patched and truncated. Acknowledged patches must
// survive. The other lost records must either be present or be patchable again.
func TestPowerCutWhilePatching(t *testing.T) {
	tears := []vfstest.Tear{{Sector: 512, Unsynced: vfstest.Noisy}, {Sector: 4096, Unsynced: vfstest.Lost}, {Sector: 4096, Unsynced: vfstest.Kept}, {Sector: 512, Unsynced: vfstest.Mixed}}
	for n := int64(0); ; n++ {
		pair := newReplicaPair(t)
		pair.appendMany(40, 0, 2, 3000)
		pair.epoch = 2
		pair.appendMany(40, 0, 2, 3000)
		for at := int64(70); at < 90; at += 2 {
			pair.damageBatch(0, at)
		}
		seg := pair.store.segments.from(1, 0)
		pair.damageBatch(0, 0)
		g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
		pair.disk.CutAfter(pair.disk.Ops() + n)
		var confirmed int64 = 70
		_, err := g.Patch(fetchTo(t, peer, 70, 80))
		if err == nil {
			confirmed = 80
			if _, err = g.Patch(fetchTo(t, peer, 76, 90)); err == nil {
				confirmed = 90
				g.Release(g.EndOffset())
				pair.store.freeSegment(seg, allowReleased)
				pair.store.removeFreedPacks()
				_, err = pair.store.Commit(Entry{Log: g, Truncate: true, Offset: 90})
				pair.store.removeFreedPacks()
			}
		}
		if err == nil {
			return // the power cut would have come later
		}
		if !errors.Is(err, vfstest.ErrPowerCut) && !errors.Is(err, ErrFailed) {
			t.Fatalf("power cut after %d operations: %v", n, err)
		}
		for i, tear := range tears {
			after := pair.disk.Crash(uint64(n)<<8|uint64(i), tear)
			s, err := Open(pair.config(after))
			if err != nil {
				t.Fatalf("cut at %s: %v", pair.disk.CutAt(), err)
			}
			g := s.Log(pid(0))
			for at := max(70, g.StartOffset()); at < 90; at += 2 {
				out, err := g.Read(at, nil, 1)
				if c := (*CorruptError)(nil); errors.As(err, &c) && at >= confirmed {
					_, err = g.Patch(fetch(t, peer, at, 1))
					if err == nil {
						out, err = g.Read(at, nil, 1)
					}
				}
				if err != nil || string(out) != string(fetch(t, peer, at, 1)) {
					t.Fatalf("cut at %s, offset %d is wrong or lost, offsets below %d were acknowledged: %v", pair.disk.CutAt(), at, confirmed, err)
				}
			}
			if names, _ := s.fs.List(s.cfg.segmentDir()); slices.ContainsFunc(names, func(n string) bool { return strings.HasSuffix(n, tmpSuffix) }) {
				t.Errorf("cut at %s: temporary files are left: %v", pair.disk.CutAt(), names)
			}
			s.Close()
		}
	}
}

// Reads, patches, truncations and retention run concurrently. Reads must only return records that were in the
// log.
func TestPatchDuringOtherWork(t *testing.T) {
	pair := newReplicaPair(t)
	pair.appendMany(400, 0, 1, 900)
	for at := int64(0); at < 400; at += 3 {
		pair.damageBatch(0, at)
	}
	g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
	var wg sync.WaitGroup
	stop := make(chan struct{})
	work := func(fn func(rng *rand.Rand)) {
		wg.Go(func() {
			for rng := rand.New(rand.NewPCG(5, 5)); ; {
				select {
				case <-stop:
					return
				default:
					fn(rng)
				}
			}
		})
	}
	for range 2 {
		work(func(rng *rand.Rand) {
			at := rng.Int64N(400)
			out, err := g.Read(at, nil, 1000)
			if err == nil && len(out) > 0 && !strings.HasPrefix(string(fetch(t, peer, at, 1<<20)), string(out)) {
				t.Errorf("read at %d: the other replica has different bytes", at)
			}
		})
	}
	work(func(rng *rand.Rand) {
		at := rng.Int64N(400)
		_, err := g.Patch(fetch(t, peer, at, 3000))
		if err != nil && !errors.Is(err, ErrBatchMismatch) && !errors.Is(err, ErrOffsetOutOfRange) {
			t.Errorf("patch at %d: %v", at, err)
		}
	})
	work(func(*rand.Rand) { pair.store.removeFreedPacks(); _, _, _, _ = g.Hole(0) })
	for end := int64(390); end > 200; end -= 10 {
		mustCommit(t, Entry{Log: g, Truncate: true, Offset: end})
		if end%50 == 0 {
			g.Release(end)
			pair.store.freeOldestIn(pair.store.lanes[1], allowReleased)
		}
	}
	close(stop)
	wg.Wait()
	pair.store.removeFreedPacks()
	if st := pair.store.Stats(); st.Patches != len(pair.patchFiles()) {
		t.Errorf("got %d patches in Stats, want %d, the number of files", st.Patches, len(pair.patchFiles()))
	}
}

// Batches are damaged, with or without the segment's footer, and Verify reports problems. Once the batches
// are patched, it lists them as repaired. Damaging a patch makes it a problem again.
func TestVerifyRepairedRecords(t *testing.T) {
	for _, footer := range []bool{true, false} {
		pair := newReplicaPair(t)
		pair.fill(150)
		for at := int64(3); at < 20; at += 6 {
			pair.damageBatch(0, at)
			pair.damageBatch(1, at)
		}
		patchDamaged := false
		check := func() VerifyReport {
			t.Helper()
			var r VerifyReport
			pair.restart(func() {
				n, err := inspect(pair.disk, "store")
				await.NoError(t, err)
				if r, err = n.Verify(func(int) {}); err != nil {
					t.Fatal(err)
				}
				for _, p := range n.Packs() {
					if p.Partition == "" || (p.Problem != "" && !patchDamaged) || p.First > p.Last {
						t.Errorf("unexpected patch: %+v", p)
					}
				}
			})
			return r
		}
		if !footer {
			segs := pair.store.segments.from(1, 0)
			pair.restart(func() { pair.flip(pair.store.pool.path(segs.slot), MinSegmentBytes-5) })
		}
		if r := check(); len(r.Problems) == 0 || len(r.Repaired) > 0 {
			t.Errorf("footer intact: %v; problems %q, repaired %q; want only problems", footer, r.Problems, r.Repaired)
		}
		pair.repair(1000)
		problems := 0
		if !footer {
			problems = 2 // without the footer, it is unknown which batches were lost
		}
		if r := check(); len(r.Problems) != problems || len(r.Repaired) == 0 {
			t.Errorf("footer intact: %v; problems %q, repaired %q; want %d problems", footer, r.Problems, r.Repaired, problems)
		}
		pair.flip(pair.patchFiles()[0], packed.HeaderLen+60)
		patchDamaged = true
		if r := check(); len(r.Problems) <= problems || len(r.Repaired) == 0 {
			t.Errorf("footer intact: %v, patch damaged; problems %q, repaired %q; want another problem", footer, r.Problems, r.Repaired)
		}
	}
}

// In a segment without a footer, the last batch of one log and a batch of another log are lost. Only the
// latter is patched, so Verify must still report a problem.
func TestVerifyLostEndOfLog(t *testing.T) {
	pair := newReplicaPair(t)
	pair.append(2, 1, 30)
	pair.appendMany(4, 0, 1, 300)
	pair.append(1, 1, 300) // the only batch of partition 1
	pair.appendMany(4, 0, 1, 300)
	pair.damageBatch(0, 3)
	pair.damageBatch(1, 0)
	pair.restart(func() {})
	mustPatch(t, pair.store.Log(pid(0)), fetch(t, pair.peer.Log(pid(0)), 3, 1))
	pair.restart(func() {
		r := verifyStore(t, pair.disk, "store")
		if len(r.Problems) == 0 {
			t.Errorf("got no problem, want one about record 0 of partition 1; repaired %q", r.Repaired)
		}
	})
}

// The disk loses the snapshots, and with them a log's epochs. New patches are accepted only if the batches on
// both sides prove their epoch. Existing patches are kept.
func TestPatchWithoutEpochs(t *testing.T) {
	pair := newReplicaPair(t)
	for epoch := range int32(6) {
		pair.epoch = 1 + epoch
		pair.appendMany(30, 0, 1, 900)
	}
	peer := pair.peer.Log(pid(0))
	pair.damageBatch(0, 5)
	pair.damageBatch(0, 7)
	mustPatch(t, pair.store.Log(pid(0)), fetch(t, peer, 5, 1))
	pair.store.Log(pid(0)).epochs = nil
	newer := fetch(t, peer, 7, 1)
	batch.Stamp(newer, 7, 9)
	if _, err := pair.store.Log(pid(0)).Patch(newer); !errors.Is(err, ErrBatchMismatch) {
		t.Errorf("a patch with a newer epoch than the log has: %v, want ErrForeignBatch", err)
	}
	pair.damageBatch(0, 29)
	if _, err := pair.store.Log(pid(0)).Patch(fetch(t, peer, 29, 1)); !errors.Is(err, ErrBatchMismatch) {
		t.Errorf("a patch between two epochs: %v, want ErrForeignBatch", err)
	}
	pair.damageBatch(0, 29) // flips the same bit back
	if lost := pair.repair(1); lost != 1 {
		t.Errorf("%d records were lost, want 1: the one without a patch", lost)
	}
	pair.wantSame()
}

// Open rebuilds the epochs of the active segment from its batches, so it misses those that began in lost ones.
// Every range of lost batches must be repaired anyway, and the epochs must then be right, even after a restart.
func TestPatchRestoresEpochs(t *testing.T) {
	epochs := []int32{0, 0, 2, 3, 3, 5, 5, 5}
	for first := range int64(len(epochs) - 1) {
		for next := first + 1; next < int64(len(epochs)); next++ {
			t.Run(fmt.Sprintf("%d to %d", first, next-1), func(t *testing.T) {
				pair := newPairWithGap(t, epochs, first, next)
				g, peer := pair.store.Log(pid(0)), pair.peer.Log(pid(0))
				if epochs[first] == epochs[next] { // the batch after the gap is not needed, so the gap may be large
					for at := first; at < next; at++ {
						mustPatch(t, g, fetch(t, peer, at, 1))
					}
				} else {
					mustPatch(t, g, fetchTo(t, peer, first, next+1))
				}
				for _, when := range []string{"the patch", "a restart"} {
					pair.wantSame()
					if diff := cmp.Diff(peer.epochs, pair.store.Log(pid(0)).epochs); diff != "" {
						t.Errorf("epochs after %s (-want +got):\n%s", when, diff)
					}
					pair.restart(func() {})
				}
			})
		}
	}
}

// newPairWithGap appends one record for each of the epochs, and restarts the store without those from first to next-1.
func newPairWithGap(t *testing.T, epochs []int32, first, next int64) *replicaPair {
	pair := newReplicaPair(t)
	for _, pair.epoch = range epochs {
		pair.append(0, 1, 50)
	}
	for at := first; at < next; at++ {
		pair.damageBatch(0, at)
	}
	pair.restart(func() {})
	pair.wantCorrupt(0, first)
	return pair
}

// The log lost offset 2, which was all of epoch 3. A replica that has diverged there must not fill the gap.
func TestPatchAtEpochStartFromDivergedReplica(t *testing.T) {
	pair := newPairWithGap(t, []int32{1, 1, 3, 5, 5}, 2, 3)
	g := pair.store.Log(pid(0))
	before := slices.Clone(g.epochs)
	for _, epochs := range [][]int32{{0}, {2}, {4}, {6}, {1, 1}, {1, 2}, {2, 2}, {2, 4}, {4, 6}} {
		var raw []byte
		for i, epoch := range epochs {
			b := makeBatch(t, "diverged")
			batch.Stamp(b, int64(2+i), epoch)
			raw = append(raw, b...)
		}
		if _, err := g.Patch(raw); !errors.Is(err, ErrBatchMismatch) {
			t.Errorf("batches in epochs %v: got %v, want ErrBatchMismatch", epochs, err)
		}
	}
	pair.wantCorrupt(0, 2)
	if diff := cmp.Diff(before, g.epochs); diff != "" {
		t.Errorf("rejected patches changed the epochs (-before +after):\n%s", diff)
	}
}
