package segstore

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// tornRoll is a store that loses power during a roll. The test chooses which unsynced bytes are lost.
type tornRoll struct {
	t         *testing.T
	disk      *vfstest.PowerCut
	s         *Store
	confirmed []string
}

const (
	footerPos = MinSegmentBytes - segment.PageSize
	// largeValue is a record size that leaves space for small commits at the end of a segment.
	largeValue = 20000
)

func newTornRoll(t *testing.T) *tornRoll {
	r := &tornRoll{t: t, disk: vfstest.NewPowerCut()}
	r.open()
	t.Cleanup(func() { r.s.Close() })
	await.NoError(t, r.s.PutStream(testStream("a", 2)))
	return r
}

func (r *tornRoll) open() {
	r.s = openStore(r.t, Config{Dir: "store", FS: r.disk, SegmentBytes: MinSegmentBytes, MaxBytes: 64 * MinSegmentBytes, Clock: Clock{Sleep: func(time.Duration) {}}})
	r.s.pool.refill(r.t.Context(), r.s.spareSlots())
}

func (r *tornRoll) append(size int) {
	r.t.Helper()
	v := padded(len(r.confirmed), size)
	mustAppend(r.t, r.s.Log(pid(0)), v)
	r.confirmed = append(r.confirmed, v)
}

// roll appends records until one lands in a new segment, and returns the files of both segments.
func (r *tornRoll) roll(size int) (sealed, begun string) {
	ln := r.s.Log(pid(0)).lane
	slot := ln.slot
	for ln.slot == slot {
		r.append(size)
	}
	return r.s.pool.path(slot), r.s.pool.path(ln.slot)
}

// cutPower stops the store abruptly. The disk keeps all writes unless the test calls lose.
func (r *tornRoll) cutPower() {
	r.disk = r.disk.Crash(0, vfstest.Tear{Unsynced: vfstest.Kept})
	r.s.Close()
}

// cutRoll cuts the power before the first commit of a new segment is acknowledged.
func (r *tornRoll) cutRoll(size int) (sealed, begun string) {
	sealed, begun = r.roll(size)
	r.confirmed = r.confirmed[:len(r.confirmed)-1]
	r.cutPower()
	return sealed, begun
}

// lose undoes the writes to a range of a new slot.
func (r *tornRoll) lose(path string, from, to int64) {
	r.t.Helper()
	r.write(path, from, make([]byte, to-from))
}

// restore reverts a range of a slot to its contents in the earlier disk state before.
func (r *tornRoll) restore(before *vfstest.PowerCut, path string, from, to int64) {
	r.t.Helper()
	old := make([]byte, to-from)
	err := withFile(before, path, func(f vfs.File, _ int64) error {
		_, err := f.ReadAt(old, from)
		return err
	})
	await.NoError(r.t, err)
	r.write(path, from, old)
}

func (r *tornRoll) write(path string, at int64, data []byte) {
	r.t.Helper()
	f, err := r.disk.Open(path)
	await.NoError(r.t, err)
	defer f.Close()
	if _, err := f.WriteAt(data, at); err != nil {
		r.t.Fatal(err)
	}
	await.NoError(r.t, f.Sync())
}

func (r *tornRoll) check() {
	r.t.Helper()
	if unclean := r.s.Unclean(); len(unclean) > 0 {
		r.t.Errorf("unclean partitions %v, damage: %s", unclean, strings.Join(r.s.Damage(), "; "))
	}
	g := r.s.Log(pid(0))
	if got, want := readValues(r.t, g, g.StartOffset()), r.confirmed[g.StartOffset():]; !slices.Equal(got, want) {
		r.t.Errorf("acknowledged records in the log (-want +got):\n%s", cmp.Diff(want, got))
	}
}

// A power cut leaves only the first commit header of a new segment, so the next Open cannot determine its
// lane. A later Open can, and must not confuse the file with another segment that has the same ID.
func TestTornSegmentIDIsNotReused(t *testing.T) {
	r := newTornRoll(t)
	sealed, begun := r.cutRoll(100)
	r.lose(sealed, footerPos, MinSegmentBytes)
	r.lose(begun, 0, segment.PageSize)
	r.lose(begun, segment.PageSize+segment.CommitHeaderLen, footerPos)
	r.open()
	r.append(100)
	r.cutPower()
	r.open()
	r.check()
}

// A power cut leaves only the header of a new segment, and the lane continues in the previous segment, which
// then loses its footer in a second power cut. Its commits must not be cut off at the torn segment's first
// sequence number.
func TestTornSegmentHidesNoCommits(t *testing.T) {
	r := newTornRoll(t)
	sealed, begun := r.cutRoll(largeValue)
	r.lose(sealed, footerPos, MinSegmentBytes)
	r.lose(begun, segment.PageSize, footerPos)
	r.open()
	r.append(100)
	if again, next := r.roll(largeValue); again != sealed || next == begun {
		t.Fatalf("the lane went from %s to %s, want from %s to a file other than %s", again, next, sealed, begun)
	}
	r.cutPower()
	r.lose(sealed, footerPos, MinSegmentBytes)
	r.open()
	r.check()
}

// A power cut leaves a new segment in a slot that still has an expired segment's footer. The next Open
// therefore misses the new ID and gives it to another segment. A second power cut, during a roll into that
// slot, erases only the footer.
func TestTornSegmentBehindOldFooterStaysHidden(t *testing.T) {
	r := newTornRoll(t)
	first, _ := r.roll(100)
	r.s.Log(pid(0)).Release(int64(len(r.confirmed)))
	if !r.s.freeOldest(0, allowReleased) {
		t.Fatal("the first segment was not freed")
	}
	// cutRollIntoFirst returns the disk as it was before the first commit in that slot.
	cutRollIntoFirst := func() (before *vfstest.PowerCut) {
		r.disk.BeforeEach(func(op string, crash vfstest.Crash) {
			if ln := r.s.Log(pid(0)).lane; before == nil && op == "write "+first && ln.pos == 0 && r.s.pool.path(ln.slot) == first {
				before = crash(0, vfstest.Tear{Unsynced: vfstest.Kept})
			}
		})
		for before == nil {
			r.append(100)
		}
		r.confirmed = r.confirmed[:len(r.confirmed)-1]
		r.cutPower()
		return before
	}
	r.s.pool.refill(t.Context(), r.s.spareSlots())
	r.restore(cutRollIntoFirst(), first, footerPos, MinSegmentBytes)
	r.open()
	r.restore(cutRollIntoFirst(), first, 0, footerPos)
	r.open()
	r.check()
}

// A slow partition keeps a segment alive while the next segment is freed and overwritten. After a power cut,
// only the first segment's footer shows where its commits end.
func TestSegmentOutlivesTheNextOne(t *testing.T) {
	r := newTornRoll(t)
	mustAppend(t, r.s.Log(pid(1)), "slow")
	_, second := r.roll(largeValue)
	r.roll(largeValue)
	r.s.Log(pid(0)).Release(int64(len(r.confirmed)))
	if !r.s.freeOldest(0, allowReleased) {
		t.Fatal("the second segment was not freed")
	}
	for begun := ""; begun != second; {
		r.s.pool.refill(t.Context(), r.s.spareSlots())
		_, begun = r.roll(largeValue)
	}
	r.disk = r.disk.Crash(0, vfstest.Tear{Unsynced: vfstest.Lost})
	r.s.Close()
	r.open()
	r.check()
}
