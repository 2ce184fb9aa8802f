package segstore

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
)

// diskImage is a copy of a store's directory, taken either after Close or while the store was open.
type diskImage struct {
	t          *testing.T
	dir        string
	live       []string   // segment files in use, oldest first
	spare      string     // an unused segment file
	otherStore *diskImage // belongs to another store
	backup     string     // a copy of the directory with half of the records
	records    int        // number of acknowledged records
	late       int        // how many of them are newer than the manifest
}

const imagePartitions = 3

// newDiskImage fills about ten segments of a store and returns a copy of its directory.
func newDiskImage(t *testing.T, closed bool, size int) *diskImage {
	c := &diskImage{t: t, dir: t.TempDir()}
	s := openImageStore(t, Config{Dir: c.dir, SegmentBytes: MinSegmentBytes})
	defer s.Close()
	c.backup = filepath.Join(t.TempDir(), "backup")
	const commits, late = 120, 4
	for i := range commits {
		if i == commits-late {
			s.updateManifest()
			c.late = c.records
		}
		if i == 70 {
			await.NoError(t, os.CopyFS(c.backup, os.DirFS(c.dir)))
		}
		entries := make([]Entry, 0, imagePartitions)
		for p := range imagePartitions {
			if i%3 > 0 && p > 0 { // some commits contain only partition 0
				continue
			}
			values := []string{fmt.Sprintf("%d-%d-", p, i) + padded(i, size), fmt.Sprintf("%d-%d+", p, i) + padded(i, size)}
			c.records += len(values)
			entries = append(entries, Entry{Log: s.Log(pid(p)), Batch: makeBatch(t, values...)})
		}
		mustCommit(t, entries...)
	}
	for _, id := range s.segments.byLane[1] {
		c.live = append(c.live, s.pool.path(s.segments.get(id).slot))
	}
	c.late = c.records - c.late
	s.pool.refill(t.Context(), s.spareSlots())
	if slot, ok := s.pool.pop(0); ok {
		c.spare = s.pool.path(slot)
		s.pool.put(slot)
	}
	if closed {
		c.late = 0
		await.NoError(t, s.Close())
	}
	return c.copy(t)
}

// copy returns a copy of d for one test.
func (d *diskImage) copy(t *testing.T) *diskImage {
	o := *d
	o.t, o.dir = t, filepath.Join(t.TempDir(), "store")
	await.NoError(t, os.CopyFS(o.dir, os.DirFS(d.dir)))
	o.live = slices.Clone(d.live)
	for i, name := range o.live {
		o.live[i] = o.path(name)
	}
	o.spare = o.path(d.spare)
	return &o
}

func (d *diskImage) path(name string) string {
	return filepath.Join(d.dir, "segments", filepath.Base(name))
}

func (d *diskImage) remove(files ...string) {
	for _, name := range files {
		await.NoError(d.t, os.Remove(name))
	}
}

func (d *diskImage) change(name string, fn func(b []byte) []byte) {
	b, err := os.ReadFile(name)
	if err == nil {
		err = os.WriteFile(name, fn(b), 0o600)
	}
	await.NoError(d.t, err)
}

func (d *diskImage) fill(name string, with byte, from, to int) {
	d.change(name, func(b []byte) []byte {
		for i := from; i < min(to, len(b)); i++ {
			b[i] = with
		}
		return b
	})
}

func (d *diskImage) cut(name string, size int) {
	d.change(name, func(b []byte) []byte { return b[:size] })
}

func (d *diskImage) swap(a, b string) {
	await.NoError(d.t, errors.Join(os.Rename(a, a+"x"), os.Rename(b, a), os.Rename(a+"x", b)))
}

// flip flips one bit in each of several bytes, starting at position from, or at random positions if from is
// 0.
func (d *diskImage) flip(name string, from, bits int) {
	rng := rand.New(rand.NewPCG(1, 1))
	d.change(name, func(b []byte) []byte {
		for i := range bits {
			at := from + i
			if from == 0 {
				at = rng.IntN(len(b))
			}
			b[at] ^= 4
		}
		return b
	})
}

func (d *diskImage) last() string { return d.live[len(d.live)-1] }

func (d *diskImage) copyFile(from, to string) {
	b, err := os.ReadFile(from)
	await.NoError(d.t, err)
	d.change(to, func([]byte) []byte { return b })
}

const (
	whole   = 1 << 30 // up to the end of a file
	perFile = 50      // more records than any one file holds
)

// damages lists ways of damaging a store's files.
var damages = []struct {
	name     string
	maxLost  int  // records that may be lost
	harmless bool // Verify finds no problem
	damage   func(c *diskImage)
}{
	{name: "no change", harmless: true, damage: func(c *diskImage) {}},
	{name: "first removed", maxLost: perFile, damage: func(c *diskImage) { c.remove(c.live[0]) }},
	{name: "middle removed", maxLost: perFile, damage: func(c *diskImage) { c.remove(c.live[4]) }},
	{name: "last removed", maxLost: perFile, damage: func(c *diskImage) { c.remove(c.last()) }},
	{name: "last two removed", maxLost: 2 * perFile, damage: func(c *diskImage) { c.remove(c.live[len(c.live)-2:]...) }},
	{name: "first and last removed", maxLost: 2 * perFile, damage: func(c *diskImage) { c.remove(c.live[0], c.last()) }},
	{name: "all but one removed", maxLost: 8 * perFile, damage: func(c *diskImage) { c.remove(append(c.live[:3:3], c.live[4:]...)...) }},
	{name: "all removed", maxLost: 9 * perFile, damage: func(c *diskImage) { c.remove(c.live...) }},
	{name: "directory removed", maxLost: 9 * perFile, damage: func(c *diskImage) { os.RemoveAll(filepath.Join(c.dir, "segments")) }},
	{name: "spare removed", harmless: true, damage: func(c *diskImage) { c.remove(c.spare) }},
	{name: "first zeroed", maxLost: perFile, damage: func(c *diskImage) { c.fill(c.live[0], 0, 0, whole) }},
	{name: "middle zeroed", maxLost: perFile, damage: func(c *diskImage) { c.fill(c.live[4], 0, 0, whole) }},
	{name: "last zeroed", maxLost: perFile, damage: func(c *diskImage) { c.fill(c.last(), 0, 0, whole) }},
	{name: "middle noise", maxLost: perFile, damage: func(c *diskImage) { c.fill(c.live[4], 0xa5, 0, whole) }},
	{name: "last noise", maxLost: perFile, damage: func(c *diskImage) { c.fill(c.last(), 0xa5, 0, whole) }},
	{name: "front of the middle zeroed", maxLost: 3 * 6, damage: func(c *diskImage) { c.fill(c.live[4], 0, 0, 16<<10) }},
	{name: "front of the last zeroed", maxLost: 6, damage: func(c *diskImage) { c.fill(c.last(), 0, 0, 8<<10) }},
	{name: "first emptied", maxLost: perFile, damage: func(c *diskImage) { c.cut(c.live[0], 0) }},
	{name: "middle emptied", maxLost: perFile, damage: func(c *diskImage) { c.cut(c.live[4], 0) }},
	{name: "last emptied", maxLost: perFile, damage: func(c *diskImage) { c.cut(c.last(), 0) }},
	{name: "spare emptied", damage: func(c *diskImage) { c.cut(c.spare, 0) }},
	{name: "first truncated", maxLost: perFile / 2, damage: func(c *diskImage) { c.cut(c.live[0], 40<<10) }},
	{name: "middle truncated", maxLost: perFile / 2, damage: func(c *diskImage) { c.cut(c.live[4], 40<<10+77) }},
	{name: "last truncated", maxLost: perFile - 2, damage: func(c *diskImage) { c.cut(c.last(), 8<<10) }},
	{name: "two swapped", harmless: true, damage: func(c *diskImage) { c.swap(c.live[2], c.live[5]) }},
	{name: "last swapped", harmless: true, damage: func(c *diskImage) { c.swap(c.live[2], c.last()) }},
	{name: "a segment overwritten by another", maxLost: perFile, damage: func(c *diskImage) { c.copyFile(c.live[5], c.live[2]) }},
	{name: "a segment copied into a spare file", damage: func(c *diskImage) { c.copyFile(c.live[5], c.spare) }},
	{name: "a segment from another store", maxLost: perFile, damage: func(c *diskImage) { c.copyFile(c.otherStore.live[4], c.live[4]) }},
	{name: "the last segment from another store", maxLost: perFile, damage: func(c *diskImage) { c.copyFile(c.otherStore.last(), c.last()) }},
	{name: "half of the segments from a backup", maxLost: SpareSegments * perFile, damage: func(c *diskImage) { // the backup includes files that were spare at the time
		for _, name := range c.live {
			if old := filepath.Join(c.backup, "segments", filepath.Base(name)); exists(old) {
				c.copyFile(old, name)
			}
		}
	}},
	{name: "header damaged", damage: func(c *diskImage) { c.fill(c.live[4], 1, 30, 31) }},
	{name: "last header damaged", damage: func(c *diskImage) { c.fill(c.last(), 1, 30, 31) }},
	{name: "footer damaged", damage: func(c *diskImage) { c.fill(c.live[4], 1, MinSegmentBytes-5, MinSegmentBytes-4) }},
	{name: "header, snapshot and footer damaged", damage: func(c *diskImage) {
		c.fill(c.live[4], 1, 30, 31)
		c.fill(c.live[4], 1, 4096+70, 4096+71)
		c.fill(c.live[4], 1, MinSegmentBytes-5, MinSegmentBytes-4)
	}},
	{name: "last header and snapshot damaged", damage: func(c *diskImage) {
		c.fill(c.last(), 1, 30, 31)
		c.fill(c.last(), 1, 4096+70, 4096+71)
	}},
	{name: "bits of a batch flipped", maxLost: 2, damage: func(c *diskImage) { c.flip(c.live[4], 6*4096+200, 2) }},
	{name: "bits of the middle flipped", maxLost: 30 * 2, damage: func(c *diskImage) { c.flip(c.live[4], 0, 30) }},
	{name: "bits of the last flipped", maxLost: 30 * 2, damage: func(c *diskImage) { c.flip(c.last(), 0, 30) }},
	{name: "bits of each flipped", maxLost: 9 * 20 * 2, damage: func(c *diskImage) {
		for _, name := range c.live {
			c.flip(name, 0, 20)
		}
	}},
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// open opens the store the way a standalone gateway does. lost returns the number of records in Losses and
// whether there may be more.
func (d *diskImage) open() (s *Store, lost func() (records int, more bool)) {
	s = openImageStore(d.t, Config{Dir: d.dir, SegmentBytes: MinSegmentBytes})
	d.t.Cleanup(func() { s.Close() })
	return s, func() (records int, more bool) {
		for _, l := range s.Losses() {
			records += int(l.Records)
			more = more || l.Unknown > 0
		}
		return records, more
	}
}

// files returns the content of all files.
func (d *diskImage) files() map[string]string {
	all := map[string]string{}
	if err := filepath.WalkDir(d.dir, func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(name)
		all[name] = string(b)
		return err
	}); err != nil {
		d.t.Fatal(err)
	}
	return all
}

// check returns the results of Inspector.Verify: the problems, the number of missing records, and the number
// that earlier runs found lost. It fails the test if Verify modifies any file.
func (d *diskImage) check() (problems []string, missing, before int) {
	files := d.files()
	defer func() {
		if !maps.Equal(files, d.files()) {
			d.t.Errorf("Verify modified files (-want +got):\n%s", cmp.Diff(files, d.files()))
		}
	}()
	r := verifyStore(d.t, vfs.OS, d.dir)
	for _, p := range r.Partitions {
		missing += int(p.Missing)
	}
	for _, l := range r.Lost {
		before += int(l.Records)
	}
	return r.Problems, missing, before
}

// drain reads the undrained records and returns how many there were.
func (d *diskImage) drain(s *Store) (arrived int) {
	for p := range imagePartitions {
		g := s.Log(pid(p))
		for at := max(g.StartOffset(), g.Released()); at < g.HighWatermark(); {
			buf, err := g.Read(at, nil, 3000)
			if lost, ok := errors.AsType[*CorruptError](err); ok {
				at = lost.LastOffset + 1
				continue
			}
			if err != nil {
				d.t.Fatalf("%s at %d: %v", g.Partition(), at, err)
			}
			arrived += len(slices.DeleteFunc(offsetsOf(d.t, buf), func(o int64) bool { return o < at }))
			at = nextOf(d.t, buf)
		}
	}
	return arrived
}

// The files of a standalone gateway are damaged. All readable records must be drained, and the missing ones
// counted exactly once.
func TestDamagedFiles(t *testing.T) {
	testsize.SkipIfShort(t)
	for _, closed := range []bool{true, false} {
		original := newDiskImage(t, closed, 400)
		original.otherStore = newDiskImage(t, closed, 900)
		for _, h := range damages {
			t.Run(fmt.Sprintf("%s, closed %v", h.name, closed), func(t *testing.T) {
				t.Parallel()
				c := original.copy(t)
				h.damage(c)
				c.verify(h.maxLost, closed, h.harmless)
			})
		}
	}
}

// Part of a file reads as zeros or noise. The readable records must be drained and the missing ones counted,
// unless they are newer than the manifest.
func TestLostRegions(t *testing.T) {
	testsize.SkipIfShort(t)
	const page = 4096
	regions := []struct {
		name     string
		from, to int
	}{
		{"all", 0, whole}, {"header", 0, page}, {"first commit", page, 2 * page}, {"front half", 0, MinSegmentBytes / 2}, {"middle", 5 * page, 8 * page},
		{"second half", MinSegmentBytes / 2, whole}, {"last commits", 3 * page, whole}, {"footer", MinSegmentBytes - page, whole},
	}
	for _, closed := range []bool{true, false} {
		original := newDiskImage(t, closed, 400)
		n := len(original.live)
		files := map[string]string{"first": original.live[0], "middle": original.live[n/2], "second to last": original.live[n-2], "last": original.last(),
			"spare": original.spare, "manifest": filepath.Join(original.dir, manifestFile)}
		for name, path := range files {
			for i, r := range regions {
				fills := []byte{0, 0xa5}
				if !testsize.IsThorough() {
					fills = []byte{fills[i%2]}
				}
				for _, with := range fills {
					t.Run(fmt.Sprintf("%s of %s reads %#x, closed %v", r.name, name, with, closed), func(t *testing.T) {
						t.Parallel()
						c, maxLost := original.copy(t), perFile
						if name == "spare" || name == "manifest" {
							maxLost = 0
						}
						c.fill(filepath.Join(c.dir, strings.TrimPrefix(path, original.dir)), with, r.from, r.to)
						c.verify(maxLost, closed, false)
					})
				}
			}
		}
	}
}

// verify opens the damaged store twice and compares the numbers of drained, missing and lost records. maxLost
// and harmless have the same meaning as in damages.
func (d *diskImage) verify(maxLost int, closed, harmless bool) {
	t := d.t
	problems, checked, _ := d.check()
	s, lost := d.open()
	await.NoError(t, errors.Join(s.SetWithoutReplicas(), s.findLosses()))
	arrived := d.drain(s)
	missing := d.records - arrived
	n, more := lost()
	if missing < 0 || missing > maxLost {
		t.Errorf("%d of %d records are missing, want at most %d", missing, d.records, maxLost)
	}
	if n > missing || (n < missing && !more && missing > d.late) || (more && closed) {
		t.Errorf("Losses has %d records, and maybe more: %v; want %d", n, more, missing)
	}
	if checked > missing || (checked < missing && closed) {
		t.Errorf("Verify found %d missing records, want %d", checked, missing)
	}
	if missing > d.late && len(problems) == 0 {
		t.Errorf("Verify found no problem, although %d records are missing", missing)
	}
	if harmless && len(problems) > 0 {
		t.Errorf("Verify found the problems %q, although the damage is harmless", problems)
	}

	for p := range imagePartitions {
		mustAppend(t, s.Log(pid(p)), "new")
	}
	await.NoError(t, s.Close())
	if _, _, before := d.check(); before != n {
		t.Errorf("Verify lists %d lost records, want %d", before, n)
	}
	s, lost = d.open()
	await.NoError(t, errors.Join(s.SetWithoutReplicas(), s.findLosses()))
	if got := d.drain(s); got != arrived+imagePartitions {
		t.Errorf("after another start %d records are drained, want %d", got, arrived+imagePartitions)
	}
	if again, _ := lost(); again != n {
		t.Errorf("after another start %d records are lost, want %d", again, n)
	}

	for s.freeOldestIn(s.lanes[1], func(*Log, metadata.StreamConfig, int64) bool { return true }) {
	}
	held, dropped := d.drain(s), 0
	for _, g := range s.Logs() {
		dropped += int(g.Dropped())
	}
	if again, _ := lost(); held+dropped != arrived+imagePartitions || again != n {
		t.Errorf("after segments were freed %d records are read, %d dropped and %d lost; want %d read or dropped, and %d lost", held, dropped, again, arrived+imagePartitions, n)
	}
}

// A directory is copied while the store is being written, so its files are from different points in time.
// Verify must find the same missing records as opening the copy does.
func TestVerifyCopyOfOpenStore(t *testing.T) {
	dir := t.TempDir()
	s := openImageStore(t, Config{Dir: dir, SegmentBytes: MinSegmentBytes})
	defer s.Close()
	commits := 0
	write := func(n int) {
		for range n {
			mustAppend(t, s.Log(pid(commits%imagePartitions)), padded(commits, 400))
			commits++
		}
	}
	write(45)
	active := s.lanes[1].active.id
	c := &diskImage{t: t, dir: filepath.Join(t.TempDir(), "store")}
	await.NoError(t, os.CopyFS(c.dir, os.DirFS(dir)))
	write(55)
	for _, id := range s.segments.byLane[1] {
		if from := s.pool.path(s.segments.get(id).slot); id > active {
			b, err := os.ReadFile(from)
			if err == nil {
				err = os.WriteFile(c.path(from), b, 0o600)
			}
			await.NoError(t, err)
		}
	}
	problems, missing, _ := c.check()
	s, lost := c.open()
	await.NoError(t, errors.Join(s.SetWithoutReplicas(), s.findLosses()))
	arrived := c.drain(s)
	n, _ := lost()
	if n != missing || n == 0 {
		t.Errorf("%d records are lost and Verify found %d missing, want the same number above 0", n, missing)
	}
	if len(problems) == 0 {
		t.Error("Verify found no problem")
	}
	if arrived+n != commits {
		t.Errorf("%d records are drained and %d lost, want %d in total", arrived, n, commits)
	}
}

// One stream is orphaned and another removed. Verify must report the missing records of the orphaned stream
// and of the new stream with its old name, but none for the removed stream.
func TestVerifyAfterOrphaning(t *testing.T) {
	c := &diskImage{t: t, dir: t.TempDir()}
	s := openStore(t, Config{Dir: c.dir, SegmentBytes: MinSegmentBytes})
	defer s.Close()
	var names []string
	for round := range 3 {
		await.NoError(t, s.PutStream(testStream("a", 1)))
		for i := range 40 {
			mustAppend(t, s.Log(pid(0)), padded(i, 400))
		}
		if round == 0 { // fully drained
			s.Log(pid(0)).Release(40)
			mustCommit(t, Entry{Log: s.Log(pid(0)), Reset: true, Offset: 40})
			await.NoError(t, s.Remove("a"))
		} else if round == 1 {
			name, err := s.OrphanStream("a")
			await.NoError(t, err)
			names = append(names, name+"/0")
		}
	}
	first := s.pool.path(s.segments.get(s.segments.byLane[1][0]).slot)
	last := s.pool.path(s.lanes[1].active.slot)
	await.NoError(t, s.Close())
	for _, lost := range []string{"", first, last} {
		if lost != "" {
			c.remove(lost)
		}
		r := verifyStore(t, vfs.OS, c.dir)
		aside, successor := r.Partitions[names[0]], r.Partitions["a/0"]
		if len(r.Partitions) != 2 {
			t.Errorf("file %q removed: got the partitions %+v, want 2", lost, r.Partitions)
		}
		if aside.Next != 40 || aside.Missing > 0 {
			t.Errorf("file %q removed: the orphaned log is %+v, want all 40 records", lost, aside)
		}
		if successor.Next != 40 || successor.Missing > 0 != (lost == last) {
			t.Errorf("file %q removed: the successor is %+v, want 40 records, with some missing only if the last file is", lost, successor)
		}
		if len(r.Problems) > 0 != (lost != "") {
			t.Errorf("file %q removed: got the problems %q, want some only about a removed file", lost, r.Problems)
		}
	}
}

// Records that the disk loses after they were drained do not count as lost.
func TestDrainedRecordsAreNotLost(t *testing.T) {
	original := newDiskImage(t, true, 400)
	original.otherStore = newDiskImage(t, true, 900)
	for _, h := range damages {
		t.Run(h.name, func(t *testing.T) {
			t.Parallel()
			c := original.copy(t)
			h.damage(c)
			s, lost := c.open()
			for p := range imagePartitions {
				s.Log(pid(p)).Release(int64(c.records)) // more than any log has
			}
			await.NoError(t, errors.Join(s.SetWithoutReplicas(), s.findLosses()))
			if n, more := lost(); n > 0 || more {
				t.Errorf("%d records are lost, and maybe more: %v; want none", n, more)
			}
		})
	}
}

// openImageStore opens a store with the partitions that a disk image has.
func openImageStore(t *testing.T, cfg Config) *Store {
	s := openWithStream(t, cfg, imagePartitions-1)
	await.NoError(t, s.PutStream(testStream("b", 1)))
	return s
}
