package segstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"cistern/gossip/base/await"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// ranges returns the losses as "stream/partition first-last", without their ages.
func ranges(s *Store) (out []string) {
	for _, l := range s.Losses() {
		out = append(out, fmt.Sprintf("%s/%d %d-%d", l.Stream, l.Partition, l.First, l.Last))
	}
	slices.Sort(out)
	return out
}

// A standalone gateway finds a damaged segment at startup. Losses must list the segment's undrained records
// exactly once, even after restarts.
func TestLostSegmentStandalone(t *testing.T) {
	pair := newReplicaPair(t)
	pair.fill(150)
	seg := pair.store.segments.from(1, pair.store.segments.from(1, 0).id+1)
	x, err := pair.store.indexOf(seg)
	await.NoError(t, err)
	var want []string
	drained := pair.store.Log(pid(0))
	for ref, e := range x {
		switch id := pair.store.logByRef(ref).Partition(); {
		case ref == drained.ref:
			want = append(want, fmt.Sprintf("%s %d-%d", id, e.Next-1, e.Next-1))
		case e.Next > e.Base:
			want = append(want, fmt.Sprintf("%s %d-%d", id, e.Base, e.Next-1))
		}
	}
	slices.Sort(want)
	upTo := x[drained.ref].Next - 1 // all but one record
	pair.restart(func() { pair.wipe(seg) })
	pair.store.findLosses()
	if got := ranges(pair.store); len(got) > 0 {
		t.Fatalf("losses before SetWithoutReplicas: %v, want none", got)
	}
	pair.store.Log(pid(0)).Release(upTo)
	await.NoError(t, pair.store.SetWithoutReplicas())
	pair.store.findLosses()
	if got := ranges(pair.store); !slices.Equal(got, want) {
		t.Fatalf("got losses %v, want %v", got, want)
	}
	pair.restart(func() {})
	before := pair.store.Losses()
	await.NoError(t, pair.store.SetWithoutReplicas())
	pair.store.findLosses()
	pair.readEach(0)
	if got := ranges(pair.store); !slices.Equal(got, want) || len(before) != len(want) {
		t.Errorf("after a restart %v are lost, want %v", got, want)
	}
}

// readEach reads every offset of a partition, ignoring errors.
func (pair *replicaPair) readEach(p int) {
	for at, g := int64(0), pair.store.Log(pid(p)); at < g.EndOffset(); at++ {
		g.Read(at, nil, 1)
	}
}

// The end of a log is lost because the disk did not honor fsync. Later, a batch in another log is damaged,
// which is detected when it is read. The undrained records must appear in Losses.
func TestLostEndAndRot(t *testing.T) {
	p := vfstest.NewPowerCut()
	s := openWithStream(t, crashConfig(p), 2)
	mustAppend(t, s.Log(pid(0)), "kept")
	s.Close()
	s = openStore(t, crashConfig(noSync{p}))
	for range 3 {
		mustAppend(t, s.Log(pid(0)), "lost")
	}
	s.Close()
	s = openStore(t, crashConfig(p.Crash(1, vfstest.Tear{Sector: 4096, Unsynced: vfstest.Lost})))
	defer s.Close()
	s.Log(pid(0)).Release(2) // the upstream has one of the three
	await.NoError(t, s.SetWithoutReplicas())
	s.findLosses()
	if got, want := ranges(s), []string{"a/0 2-3"}; !slices.Equal(got, want) {
		t.Errorf("got the losses %q, want %q", got, want)
	}
	if end := s.Log(pid(0)).EndOffset(); end != 2 {
		t.Errorf("the log continues at %d, want 2: after the drained records", end)
	}

	mustAppend(t, s.Log(pid(1)), "rots")
	seg := s.lanes[1].active
	ref := s.lanes[1].activeIndex[s.Log(pid(1)).ref].Refs[0]
	f, err := s.fs.Open(s.pool.path(seg.slot))
	await.NoError(t, err)
	if _, err := f.WriteAt([]byte{0xff, 0xff}, int64(ref.Pos+ref.Len)-2); err != nil {
		t.Fatal(err)
	}
	f.Close()
	for range 2 {
		if _, err := s.Log(pid(1)).Read(0, nil, 1); err == nil {
			t.Fatal("a damaged batch was read without an error")
		}
	}
	if got, want := ranges(s), []string{"a/0 2-3", "a/1 0-0"}; !slices.Equal(got, want) {
		t.Errorf("got the losses %q, want %q", got, want)
	}
}

// The end of a log is lost, and the manifest is too old to show it. A drain cursor or log start offset beyond
// the end proves the loss instead. The log must then continue at that offset, even after restarts.
func TestLostEndProvenByState(t *testing.T) {
	nothing := func(*Log) {}
	for _, c := range []struct {
		proof         string
		before, after func(*Log) // called before and after the loss
		proven        bool
	}{
		{"none", nothing, nothing, false},
		{"drain cursor", nothing, func(g *Log) { g.Release(8) }, true},
		{"log start", func(g *Log) { g.advanceStart(8, 0) }, nothing, true},
	} {
		t.Run(c.proof, func(t *testing.T) {
			dir := t.TempDir()
			s := openStore(t, Config{Dir: dir, SegmentBytes: MinSegmentBytes})
			defer s.Close()
			alarm := testStream("b", 1)
			alarm.Lane = "alarm"
			await.NoError(t, errors.Join(s.PutStream(testStream("a", 1)), s.PutStream(alarm)))
			g := s.Log(pid(0))
			for i := range 10 {
				if i == 3 {
					s.updateManifest()
				}
				mustAppend(t, g, "x")
			}
			c.before(g)
			mustAppend(t, s.Log(pid(crashPartitions-1)), "in the other lane")
			copied := &diskImage{t: t, dir: filepath.Join(t.TempDir(), "store")}
			await.NoError(t, os.CopyFS(copied.dir, os.DirFS(dir)))
			const lost = 5
			ln := s.lanes[1]
			copied.fill(copied.path(s.pool.path(ln.slot)), 0, int(ln.pos)-lost*vfs.PageSize, int(ln.pos))

			for start := range 2 {
				s = openStore(t, Config{Dir: copied.dir, SegmentBytes: MinSegmentBytes})
				g = s.Log(pid(0))
				c.after(g)
				end, losses := int64(10-lost), 0
				if c.proven {
					end, losses = 8, 1
				}
				await.NoError(t, errors.Join(s.SetWithoutReplicas(), s.findLosses()))
				got := s.Losses()
				if g.EndOffset() != end+int64(start) || len(got) != losses || (losses > 0 && (got[0].Unknown == 0 || got[0].Records > 0)) {
					t.Errorf("start %d: the log continues at %d, want %d; losses: %+v", start, g.EndOffset(), end, got)
				}
				await.NoError(t, errors.Join(appendValue(s, g, t, "new"), s.Close()))
			}
		})
	}
}

// The oldest segment file is missing. It held the start of every log, so no log has a gap, but Verify must
// still report a problem.
func TestVerifyReportsMissingFile(t *testing.T) {
	pair := newReplicaPair(t)
	pair.fill(150)
	first := pair.store.pool.path(pair.store.segments.from(1, 0).slot)
	await.NoError(t, pair.store.Close())
	for _, lost := range []bool{false, true} {
		if lost {
			await.NoError(t, pair.disk.Remove(first))
		}
		n, err := inspect(pair.disk, pair.store.cfg.Dir)
		await.NoError(t, err)
		r, err := n.Verify(func(int) {})
		if err != nil || len(r.Problems) > 0 != lost {
			t.Errorf("file removed: %v; got problems %v, error %v; want problems only if it was removed", lost, r.Problems, err)
		}
	}
}

// Undrained records are dropped to make space, and the power is cut before each operation in turn. The count
// of dropped records must be correct afterward.
func TestPowerCutCountsDropped(t *testing.T) {
	var noModel struct{} // the script has no state to compare
	script := func(fsys vfs.FS) error {
		s, err := Open(crashConfig(fsys))
		if err != nil {
			return err
		}
		defer s.Close()
		c := testStream("a", 1)
		c.RetentionBytes, c.DropUndrained = MinSegmentBytes, true
		if err := s.PutStream(c); err != nil {
			return err
		}
		for i := range 90 { // their pages have little or no padding for state entries
			if err := appendValue(s, s.Log(pid(0)), t, padded(i, 3700+i*37%230)); err != nil {
				return err
			}
			s.applyRetention()
		}
		return nil
	}
	dropped := false
	for _, crash := range crashStates(t, crashTears[:3], &noModel, script) {
		t.Run(crash.name, func(t *testing.T) {
			s := openStore(t, crashConfig(crash.disk))
			defer s.Close()
			if g := s.Log(pid(0)); g != nil && g.Dropped() != g.StartOffset() {
				t.Errorf("%d records count as dropped, want %d", g.Dropped(), g.StartOffset())
			} else if g != nil {
				dropped = dropped || g.Dropped() > 0
			}
		})
	}
	if !dropped {
		t.Error("nothing was dropped")
	}
}

// A segment file that could not be created must not count as lost after a crash.
func TestFailedCreationIsNoLoss(t *testing.T) {
	for _, op := range []vfstest.Op{vfstest.OpCreate, vfstest.OpWrite, vfstest.OpSync, vfstest.OpRename, vfstest.OpSyncDir} {
		disk := vfstest.NewFaulty(vfstest.NewPowerCut())
		s, err := Open(Config{Dir: "store", FS: disk, SegmentBytes: MinSegmentBytes, MaxBytes: 100 * MinSegmentBytes})
		await.NoError(t, err)
		s.pool.createMu.Lock()
		_, next := s.pool.slotFiles()
		disk.Inject(vfstest.Rule{Op: op, Fail: 1})
		_, failure := s.pool.create(t.Context(), 0, true)
		leftover, err := disk.Create(s.pool.path(next) + tmpSuffix) // as if its removal had failed too
		await.NoError(t, err)
		await.NoError(t, leftover.Close())
		slot, err := s.pool.create(t.Context(), 0, true)
		await.NoError(t, err)
		s.pool.createMu.Unlock()
		gone, _ := lostFiles([]slotInfo{{slot: slot, size: MinSegmentBytes}}, &manifest{NextSlot: next})
		if failure == nil || gone > 0 {
			t.Errorf("%s: got error %v and %d lost files, want an error and none", op, failure, gone)
		}
		await.NoError(t, s.Close())
	}
}

// Two records read wrong for a while. They stay lost only if they never reach the upstream, even if the store
// restarts in between.
func TestLossIsWithdrawn(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*Log)
		healed    []int
		want      []string
	}{
		"still damaged":   {want: []string{"a/0 1-2"}},
		"readable again":  {healed: []int{1, 2}, want: nil},
		"partly readable": {healed: []int{1}, want: []string{"a/0 2-2"}},
		"found upstream":  {meanwhile: func(g *Log) { g.Release(4); g.store.recheckLosses() }, want: nil},
		"found upstream by a site's drain": {meanwhile: func(g *Log) {
			g.store.unreplicated.Store(false)
			g.SetCursor(4)
			g.store.recheckLosses()
		}, want: nil},
		"released by another gateway": {meanwhile: func(g *Log) {
			g.store.unreplicated.Store(false)
			g.Release(4)
			g.store.recheckLosses()
		}, want: nil},
		"partly released by another gateway": {meanwhile: func(g *Log) {
			g.store.unreplicated.Store(false)
			g.Release(2)
			g.store.recheckLosses()
		}, want: []string{"a/0 2-2"}},
		"passed by the drain": {meanwhile: func(g *Log) { g.ConfirmLoss(1, 2) }, healed: []int{1, 2}, want: []string{"a/0 1-2"}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := crashConfig(vfstest.NewPowerCut())
			s := openWithStream(t, cfg, 1)
			await.NoError(t, s.SetWithoutReplicas())
			g := s.Log(pid(0))
			for range 4 {
				mustAppend(t, g, "value")
			}
			flip := func(offset int) {
				ref, b := g.lane.activeIndex[g.ref].Refs[offset], []byte{0}
				f, err := s.fs.Open(s.pool.path(g.lane.active.slot))
				await.NoError(t, err)
				_, readErr := f.ReadAt(b, int64(ref.Pos+ref.Len)-2)
				_, err = f.WriteAt([]byte{b[0] ^ 1}, int64(ref.Pos+ref.Len)-2)
				await.NoError(t, errors.Join(readErr, err, f.Close()))
			}
			for _, offset := range []int{1, 2} {
				flip(offset)
				g.Read(int64(offset), nil, 1)
			}
			if got := s.Losses(); len(got) != 1 || !got[0].Suspected {
				t.Fatalf("got the losses %+v, want a suspected one", got)
			}
			if c.meanwhile != nil {
				c.meanwhile(g)
			}
			for _, offset := range c.healed {
				flip(offset)
			}
			await.NoError(t, s.Close())
			s = openStore(t, cfg)
			defer s.Close()
			s.recheckLosses()
			if got := ranges(s); !slices.Equal(got, c.want) {
				t.Errorf("got the losses %q, want %q", got, c.want)
			}
		})
	}
}
