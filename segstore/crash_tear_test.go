package segstore

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/segstore/segment"
	"cistern/segstore/vfs/vfstest"
)

// firstWrite is a disk after the first commit of a segment. Its manifest is older than that commit.
type firstWrite struct {
	before, after *vfstest.PowerCut
	sealed, begun string // the files of the previous segment and the new one
	end           int64  // of the commit
	confirmed     []string
}

// slotHistories has the record sizes of the segment that a slot held before.
var slotHistories = map[string]int{"fresh": 0, "reused after small commits": 100, "reused after large commits": largeValue}

// nextFirstWrite appends records of the given size until one is the first in a new segment.
func (r *tornRoll) nextFirstWrite(size int) *firstWrite {
	ln := r.s.Log(pid(0)).lane
	w := &firstWrite{sealed: r.s.pool.path(ln.slot)}
	r.s.pool.refill(r.t.Context(), r.s.spareSlots())
	r.disk.BeforeEach(func(op string, crash vfstest.Crash) {
		if ln.pos == 0 && op == "write "+r.s.pool.path(ln.slot) && w.before == nil {
			w.before = crash(0, vfstest.Tear{Unsynced: vfstest.Kept})
		}
	})
	_, w.begun = r.roll(size)
	r.disk.BeforeEach(func(string, vfstest.Crash) {})
	w.after = r.disk.Crash(0, vfstest.Tear{Unsynced: vfstest.Kept})
	w.end = ln.pos
	w.confirmed = slices.Clone(r.confirmed[:len(r.confirmed)-1])
	return w
}

// firstWriteAfter is like nextFirstWrite, but the slot has held a segment with records of oldSize, unless that is 0.
func (r *tornRoll) firstWriteAfter(oldSize, size int) *firstWrite {
	if oldSize == 0 {
		return r.nextFirstWrite(size)
	}
	r.roll(oldSize)
	reused, _ := r.roll(oldSize)
	r.expireAll()
	for {
		if w := r.nextFirstWrite(size); w.begun == reused {
			return w
		}
	}
}

func (r *tornRoll) expireAll() {
	r.s.Log(pid(0)).Release(int64(len(r.confirmed)))
	for r.s.freeOldest(0, allowReleased) {
	}
}

// sectorFate is what a power cut has left in sectors that were being written.
type sectorFate string

const (
	oldData sectorFate = "old"
	newData sectorFate = "new"
	zeros   sectorFate = "zeros"
	garbage sectorFate = "garbage"
)

// tear is the fate of each part of a roll's writes.
type tear struct{ header, commitHeader, frames, lastPage, previousFooter sectorFate }

func allTears() (all []tear) {
	fates := []sectorFate{oldData, newData, zeros, garbage}
	for _, header := range fates {
		for _, commitHeader := range fates {
			for _, frames := range []sectorFate{oldData, newData, garbage} {
				for _, lastPage := range []sectorFate{oldData, newData, garbage} {
					all = append(all, tear{header, commitHeader, frames, lastPage, oldData}, tear{header, commitHeader, frames, lastPage, newData})
				}
			}
		}
	}
	return all
}

// tear returns a store that is not open, on a copy of the disk on which the write is torn.
func (w *firstWrite) tear(t *testing.T, x tear) *tornRoll {
	r := &tornRoll{t: t, disk: w.after.Crash(0, vfstest.Tear{}), confirmed: slices.Clone(w.confirmed)}
	set := func(path string, from, to int64, fate sectorFate) {
		switch fate {
		case oldData:
			r.restore(w.before, path, from, to)
		case zeros:
			r.lose(path, from, to)
		case garbage:
			noise := make([]byte, to-from)
			_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
			r.write(path, from, noise)
		}
	}
	const frames = segment.PageSize + 512
	set(w.begun, 0, segment.PageSize, x.header)
	set(w.begun, segment.PageSize, frames, x.commitHeader)
	set(w.begun, frames, w.end, x.frames)
	set(w.begun, footerPos, MinSegmentBytes, x.lastPage)
	if x.previousFooter == oldData {
		r.lose(w.sealed, footerPos, MinSegmentBytes)
	}
	return r
}

// openStandalone opens the store as a standalone gateway does, and returns its losses.
func (r *tornRoll) openStandalone() []Loss {
	r.open()
	await.NoError(r.t, errors.Join(r.s.SetWithoutReplicas(), r.s.findLosses()))
	return r.s.Losses()
}

// checkNothingReported starts the store, and expects no report of a loss, whether it is part of a site or not.
func (r *tornRoll) checkNothingReported() {
	r.t.Helper()
	if problems := verifyStore(r.t, r.disk, "store").Problems; len(problems) > 0 {
		r.t.Errorf("Verify found the problems %q, want none", problems)
	}
	r.open()
	if g := r.s.Log(pid(0)); g.EndOffset() == int64(len(r.confirmed))+1 { // the commit is complete
		r.confirmed = append(r.confirmed, readValues(r.t, g, g.EndOffset()-1)...)
	}
	r.check()
	await.NoError(r.t, errors.Join(r.s.SetWithoutReplicas(), r.s.findLosses()))
	if lost := r.s.Losses(); len(lost) > 0 {
		r.t.Errorf("got the losses %+v, want none", lost)
	}
	slots, _ := r.s.pool.slotFiles()
	if _, _, spare := r.s.pool.usage(); spare+r.s.segments.count() < slots {
		r.t.Errorf("of %d files, %d are live and %d spare, want no others", slots, r.s.segments.count(), spare)
	}
}

// However a power cut tears the first write to a segment, nothing is reported and the slot is used again.
func TestTornFirstWriteIsNoLoss(t *testing.T) {
	for history, oldSize := range slotHistories {
		for _, size := range []int{2000, largeValue} {
			w := newTornRoll(t).firstWriteAfter(oldSize, size)
			for i, x := range allTears() {
				if i%testsize.Pick(35, 5, 1) != 0 {
					continue
				}
				t.Run(fmt.Sprintf("%s, %d bytes, %+v", history, size, x), func(t *testing.T) {
					r := w.tear(t, x)
					r.checkNothingReported()
					r.cutPower()
					r.checkNothingReported()
					r.roll(largeValue)
					r.cutPower()
					r.checkNothingReported()
					r.cutPower()
				})
			}
		}
	}
}

// The first write to a segment is torn again and again, so slots hold the remains of several attempts.
func TestRepeatedlyTornFirstWritesAreNoLoss(t *testing.T) {
	tears := allTears()
	for seed := range testsize.Pick[uint64](2, 10, 300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			r := newTornRoll(t)
			for range 30 {
				size := []int{2000, 9000, largeValue}[rng.IntN(3)]
				r.expireAll()
				for range rng.IntN(2) {
					r.roll(size)
				}
				x := tears[rng.IntN(len(tears))]
				t.Logf("%+v", x)
				w := r.nextFirstWrite(size)
				r.cutPower()
				*r = *w.tear(t, x)
				if r.checkNothingReported(); t.Failed() {
					return
				}
			}
		})
	}
}

// A power cut leaves a complete first commit behind the header of the slot's previous segment, so its ID is used again. A
// second one, during a roll into that slot, destroys only that header.
func TestTornSegmentBehindOldHeaderStaysHidden(t *testing.T) {
	for _, lastPage := range []sectorFate{oldData, newData} {
		r := newTornRoll(t)
		w := r.firstWriteAfter(100, largeValue)
		r.cutPower()
		*r = *w.tear(t, tear{header: oldData, commitHeader: newData, frames: newData, lastPage: lastPage, previousFooter: oldData})
		r.open()
		r.append(100)
		slot := w.begun
		for w = r.nextFirstWrite(largeValue); w.begun != slot; {
			w = r.nextFirstWrite(largeValue)
		}
		r.cutPower()
		*r = *w.tear(t, tear{header: garbage, commitHeader: oldData, frames: oldData, lastPage: newData, previousFooter: oldData})
		r.checkNothingReported()
	}
}

// Damage that a torn first write can't explain is still reported, even if the manifest predates the segment.
func TestDamagedNewSegmentIsALoss(t *testing.T) {
	for name, test := range map[string]struct {
		laterCommits int
		isInManifest bool
		to           int64 // to is 0 for the end of the first commit
	}{
		"a later commit follows":        {laterCommits: 1},
		"the manifest has its commit":   {isInManifest: true},
		"the manifest has later ones":   {laterCommits: 3, isInManifest: true, to: footerPos},
		"the whole file is overwritten": {laterCommits: 3, to: MinSegmentBytes},
	} {
		for history, oldSize := range slotHistories {
			t.Run(name+", "+history, func(t *testing.T) {
				r := newTornRoll(t)
				w := r.firstWriteAfter(oldSize, 2000)
				for range test.laterCommits {
					r.append(100)
				}
				if test.isInManifest {
					r.s.updateManifest()
				}
				r.cutPower()
				r.write(w.begun, 0, bytes.Repeat([]byte{0xa5}, int(max(test.to, w.end))))
				if lost := r.openStandalone(); len(lost) == 0 {
					t.Error("no loss is reported")
				}
			})
		}
	}
}
