package vfstest

import (
	"bytes"
	"errors"
	"io"
	"math"
	"strings"
	"testing"

	"cistern/segstore/vfs"
)

const seedsPerCase = 200

var tears = []Tear{
	{512, Lost}, {512, Kept}, {512, Mixed}, {512, Noisy},
	{4096, Lost}, {4096, Kept}, {4096, Mixed}, {4096, Noisy},
}

// durableFile returns a PowerCut with one synced file, f.
func durableFile(t *testing.T, content string) *PowerCut {
	t.Helper()
	p := NewPowerCut()
	writeFile(t, p, "f", content)
	syncFile(t, p, "f")
	wantErr(t, "sync directory", p.SyncDir("."), nil)
	return p
}

// outcomes crashes p with many seeds and counts how often a file ends up with each content.
func outcomes(t *testing.T, p *PowerCut, name string, tear Tear) map[string]int {
	t.Helper()
	seen := map[string]int{}
	for seed := range uint64(seedsPerCase) {
		seen[readFile(t, p.Crash(seed, tear), name)]++
	}
	return seen
}

// wantOutcomes fails unless seen has exactly the wanted contents.
func wantOutcomes(t *testing.T, seen map[string]int, want ...string) {
	t.Helper()
	for _, w := range want {
		if seen[w] == 0 {
			t.Errorf("no crash left %.20q, want at least one", w)
		}
		delete(seen, w)
	}
	for s, n := range seen {
		t.Errorf("%d crashes give the unwanted content %.40q (%d bytes)", n, s, len(s))
	}
}

func TestSyncedDataSurvivesEveryCrash(t *testing.T) {
	content := strings.Repeat("synced ", 2000)
	p := durableFile(t, content)
	for _, tear := range tears {
		wantOutcomes(t, outcomes(t, p, "f", tear), content)
	}
}

func TestUnsyncedWrites(t *testing.T) {
	before, after := strings.Repeat("b", 3*vfs.PageSize), strings.Repeat("A", 3*vfs.PageSize)
	p := durableFile(t, before)
	writeFile(t, p, "f", after)

	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Lost}), before)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Kept}), after)
	for _, tear := range tears {
		if tear.Unsynced != Mixed && tear.Unsynced != Noisy {
			continue
		}
		seen := outcomes(t, p, "f", tear)
		if seen[before] == 0 || seen[after] == 0 || len(seen) < 4 {
			t.Errorf("%+v: lost %d times, kept %d times, %d different contents; want both and at least 4", tear, seen[before], seen[after], len(seen))
		}
		noise := 0
		for got := range seen {
			if len(got) != len(before) {
				t.Fatalf("%+v: %d bytes, want %d", tear, len(got), len(before))
			}
			noise += noisySectors(t, got, tear)
		}
		if (noise > 0) != (tear.Unsynced == Noisy) {
			t.Errorf("%+v: got %d sectors with random bytes, want some only with Noisy", tear, noise)
		}
	}
}

// noisySectors returns the number of sectors that contain random bytes. It fails the test if a sector is
// partially written.
func noisySectors(t *testing.T, content string, tear Tear) (noise int) {
	t.Helper()
	for at := 0; at < len(content); at += tear.Sector {
		switch sector := content[at : at+tear.Sector]; {
		case strings.Count(sector, "A") == len(sector), strings.Count(sector, "b") == len(sector):
		case tear.Unsynced == Noisy:
			noise++
		default:
			t.Fatalf("%+v: sector %d is partly written", tear, at/tear.Sector)
		}
	}
	return noise
}

// After several unsynced writes, the device may hold the result of any of them.
func TestOlderVersionsMaySurvive(t *testing.T) {
	p := durableFile(t, "version 0")
	writeFile(t, p, "f", "version 1")
	writeFile(t, p, "f", "version 2")
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "version 0", "version 1", "version 2")
}

// A torn page can damage only its own bytes.
func TestNeighbouringPagesStayWhole(t *testing.T) {
	p := durableFile(t, strings.Repeat("b", 3*vfs.PageSize))
	f, err := p.Open("f")
	wantErr(t, "open", err, nil)
	if _, err := f.WriteAt(bytes.Repeat([]byte("A"), 100), vfs.PageSize+1000); err != nil {
		t.Fatal(err)
	}
	for _, tear := range tears {
		for got := range outcomes(t, p, "f", tear) {
			if strings.Trim(got[:vfs.PageSize]+got[2*vfs.PageSize:], "b") != "" {
				t.Fatalf("%+v: a page other than the written one changed", tear)
			}
		}
	}
}

func TestUnsyncedGrowth(t *testing.T) {
	p := durableFile(t, "one")
	writeFile(t, p, "f", "one, two")
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Lost}), "one")
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Kept}), "one, two")
	// The device may have the new size without the new bytes.
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "one", "one, two", "one\x00\x00\x00\x00\x00")

	// Lost bytes past the end do not come back when the file grows again.
	for seed := range uint64(seedsPerCase) {
		after := p.Crash(seed, Tear{512, Mixed})
		if readFile(t, after, "f") != "one" {
			continue
		}
		f, _ := after.Open("f")
		f.WriteAt([]byte("!"), 9)
		if got := readFile(t, after, "f"); got != "one\x00\x00\x00\x00\x00\x00!" {
			t.Fatalf("seed %d: got %q after the file grew again, want zeros between \"one\" and \"!\"", seed, got)
		}
	}
}

// A file grows by several pages without a sync. Any number of them may reach the device.
func TestUnsyncedGrowthByPages(t *testing.T) {
	p := durableFile(t, "")
	writeFile(t, p, "f", strings.Repeat("A", 3*vfs.PageSize))
	sizes := map[int]bool{}
	for got := range outcomes(t, p, "f", Tear{4096, Mixed}) {
		sizes[len(got)] = true
	}
	if len(sizes) != 4 {
		t.Errorf("sizes: %v, want 4 different ones", sizes)
	}
}

// Sync makes a file's content durable, but its name needs SyncDir.
func TestNamesNeedSyncDir(t *testing.T) {
	p := NewPowerCut()
	writeFile(t, p, "f", "content")
	syncFile(t, p, "f")
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Lost}), "missing")
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Kept}), "content")
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "missing", "content")
	wantErr(t, "sync directory", p.SyncDir("."), nil)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Noisy}), "content")

	wantErr(t, "remove", p.Remove("f"), nil)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Lost}), "content")
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Kept}), "missing")
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "missing", "content")
	wantErr(t, "sync directory", p.SyncDir("."), nil)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "missing")
}

func TestRenameIsAtomicButNotDurable(t *testing.T) {
	p := durableFile(t, "old")
	writeFile(t, p, "tmp", "new")
	syncFile(t, p, "tmp")
	wantErr(t, "sync directory", p.SyncDir("."), nil)
	wantErr(t, "rename", p.Rename("tmp", "f"), nil)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "old", "new")
	for seed := range uint64(seedsPerCase) {
		after := p.Crash(seed, Tear{512, Mixed})
		if f, tmp := readFile(t, after, "f"), readFile(t, after, "tmp"); f+tmp != "oldnew" && f+tmp != "newmissing" {
			t.Fatalf("seed %d: f has %q, tmp has %q; want old and new, or new and missing", seed, f, tmp)
		}
	}
	wantErr(t, "sync directory", p.SyncDir("."), nil)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "new")
}

// A file is renamed several times, like a recycled segment. After a crash it never has two names, and a
// synced name survives.
func TestChainsOfRenames(t *testing.T) {
	p := NewPowerCut()
	wantErr(t, "mkdir", p.MkdirAll("x"), nil)
	wantErr(t, "mkdir", p.MkdirAll("y"), nil)
	wantErr(t, "sync root", p.SyncDir("."), nil)
	writeFile(t, p, "x/a", "content")
	syncFile(t, p, "x/a")
	wantErr(t, "rename", p.Rename("x/a", "x/b"), nil)
	wantErr(t, "rename", p.Rename("x/b", "y/c"), nil)
	for seed := range uint64(seedsPerCase) {
		after := p.Crash(seed, Tear{512, Mixed})
		found := 0
		for _, name := range []string{"x/a", "x/b", "y/c"} {
			if readFile(t, after, name) == "content" {
				found++
			}
		}
		if found > 1 {
			t.Fatalf("seed %d: the file has %d names, want at most one", seed, found)
		}
	}
	wantErr(t, "sync y", p.SyncDir("y"), nil)
	wantOutcomes(t, outcomes(t, p, "y/c", Tear{512, Mixed}), "content")
}

func TestDirectoriesNeedTheirParentSynced(t *testing.T) {
	p := NewPowerCut()
	wantErr(t, "mkdir", p.MkdirAll("data/segments"), nil)
	writeFile(t, p, "data/segments/f", "content")
	syncFile(t, p, "data/segments/f")
	wantErr(t, "sync directory", p.SyncDir("data/segments"), nil)
	wantOutcomes(t, outcomes(t, p, "data/segments/f", Tear{512, Mixed}), "missing", "content")
	wantErr(t, "sync parent", p.SyncDir("data"), nil)
	wantErr(t, "sync root", p.SyncDir("."), nil)
	wantOutcomes(t, outcomes(t, p, "data/segments/f", Tear{512, Mixed}), "content")
}

func TestCutAfter(t *testing.T) {
	p := durableFile(t, "before")
	f, err := p.Open("f")
	wantErr(t, "open", err, nil)
	p.CutAfter(p.Ops() + 1)
	_, err = f.WriteAt([]byte("first "), 0)
	wantErr(t, "write before the cut", err, nil)
	_, err = f.WriteAt([]byte("second"), 0)
	wantErr(t, "write at the cut", err, ErrPowerCut)
	if p.CutAt() != "write f" {
		t.Errorf("cut at %q, want \"write f\"", p.CutAt())
	}
	_, err = f.ReadAt(make([]byte, 1), 0)
	wantErr(t, "read", err, ErrPowerCut)
	wantErr(t, "sync", f.Sync(), ErrPowerCut)
	_, err = p.Open("f")
	wantErr(t, "open", err, ErrPowerCut)
	wantErr(t, "rename", p.Rename("f", "g"), ErrPowerCut)
	wantErr(t, "mkdir", p.MkdirAll("d"), ErrPowerCut)
	_, err = p.List(".")
	wantErr(t, "list", err, ErrPowerCut)
	_, err = p.Lock("l")
	wantErr(t, "lock", err, ErrPowerCut)
	// Only the first operation that failed may have reached the device.
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "before", "first ", "second")
	wantOutcomes(t, outcomes(t, p, "g", Tear{512, Mixed}), "missing")
}

func TestCutSyncGuaranteesNothing(t *testing.T) {
	p := durableFile(t, "old")
	writeFile(t, p, "f", "new")
	p.CutAfter(p.Ops())
	f, _ := p.Open("f")
	wantErr(t, "sync", f.Sync(), ErrPowerCut)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "old", "new")

	p = NewPowerCut()
	writeFile(t, p, "f", "content")
	syncFile(t, p, "f")
	p.CutAfter(p.Ops())
	wantErr(t, "sync directory", p.SyncDir("."), ErrPowerCut)
	wantOutcomes(t, outcomes(t, p, "f", Tear{512, Mixed}), "missing", "content")
}

// A single run with BeforeEach produces the same states as separate runs that are cut at each operation.
func TestBeforeEachCoversAllOperations(t *testing.T) {
	safe, tear := journal{stride: vfs.PageSize, syncFile: true, syncName: true}, Tear{512, Lost}
	whole := NewPowerCut()
	var states []*PowerCut
	whole.BeforeEach(func(_ string, crash Crash) { states = append(states, crash(1, tear)) })
	safe.run(whole)
	if int64(len(states)) != whole.Ops() {
		t.Fatalf("got %d states, want one for each of %d operations", len(states), whole.Ops())
	}
	for n, state := range states {
		p := NewPowerCut()
		p.CutAfter(int64(n))
		safe.run(p)
		if got, want := readFile(t, state, "journal"), readFile(t, p.Crash(1, tear), "journal"); got != want {
			t.Errorf("before operation %d the journal has %d bytes, want %d", n, len(got), len(want))
		}
	}
}

func TestSame(t *testing.T) {
	p := durableFile(t, "old")
	writeFile(t, p, "f", "new")
	lost, kept := p.Crash(1, Tear{512, Lost}), p.Crash(1, Tear{512, Kept})
	if !lost.Same(p.Crash(2, Tear{4096, Lost})) {
		t.Error("two crashes with the old content differ")
	}
	if lost.Same(kept) {
		t.Error("crashes with the old and the new content are the same")
	}
	wantErr(t, "remove", p.Remove("f"), nil)
	if kept.Same(p.Crash(1, Tear{512, Kept})) {
		t.Error("crashes with and without the file are the same")
	}
}

func TestCrashIsDeterministicAndReadOnly(t *testing.T) {
	p := durableFile(t, strings.Repeat("b", 8*vfs.PageSize))
	writeFile(t, p, "f", strings.Repeat("A", 8*vfs.PageSize))
	writeFile(t, p, "g", "unsynced")
	tear := Tear{512, Noisy}
	different := 0
	for seed := range uint64(20) {
		one, two := p.Crash(seed, tear), p.Crash(seed, tear)
		if readFile(t, one, "f") != readFile(t, two, "f") || readFile(t, one, "g") != readFile(t, two, "g") {
			t.Fatalf("two crashes with seed %d differ", seed)
		}
		if readFile(t, one, "f") != readFile(t, p.Crash(seed+1, tear), "f") {
			different++
		}
		writeFile(t, one, "f", "changed")
	}
	if different == 0 {
		t.Error("all seeds give the same result")
	}
	if readFile(t, p, "f") != strings.Repeat("A", 8*vfs.PageSize) {
		t.Error("Crash modified the file system")
	}
}

func TestCrashReleasesLocks(t *testing.T) {
	p := NewPowerCut()
	if _, err := p.Lock("lock"); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Crash(1, Tear{512, Kept}).Lock("lock"); err != nil {
		t.Error(err)
	}
}

// PowerCut detects the bugs in journals that omit a sync or overwrite a page. Each journal is cut at every
// operation.
func TestPowerCutFindsFaultyJournals(t *testing.T) {
	for _, test := range []struct {
		name    string
		journal journal
		safe    bool
	}{
		{"no fault", journal{stride: vfs.PageSize, syncFile: true, syncName: true}, true},
		{"content not synced", journal{stride: vfs.PageSize, syncName: true}, false},
		{"name not synced", journal{stride: vfs.PageSize, syncFile: true}, false},
		{"page of an acknowledged record overwritten", journal{stride: 700, syncFile: true, syncName: true}, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			whole := NewPowerCut()
			test.journal.run(whole)
			lost := 0
			for n := range whole.Ops() + 1 {
				p := NewPowerCut()
				p.CutAfter(n)
				acked := test.journal.run(p)
				for seed := range uint64(10) {
					for _, tear := range tears {
						if test.journal.count(t, p.Crash(seed, tear)) < acked {
							lost++
						}
					}
				}
			}
			if (lost == 0) != test.safe {
				t.Errorf("%d crashes lost acknowledged records, want none: %v", lost, test.safe)
			}
		})
	}
}

// journal appends 700-byte records to a file.
type journal struct {
	stride             int // bytes from one record to the next
	syncFile, syncName bool
}

const journalRecords = 6

func (j journal) record(i int) []byte { return bytes.Repeat([]byte{byte('0' + i)}, 700) }

// run writes records until the power is cut and returns the number that were acknowledged.
func (j journal) run(p *PowerCut) (acked int) {
	f, err := p.Create("journal")
	if err != nil || (j.syncName && p.SyncDir(".") != nil) {
		return 0
	}
	for i := range journalRecords {
		if _, err := f.WriteAt(j.record(i), int64(i*j.stride)); err != nil {
			break
		}
		if j.syncFile && f.Sync() != nil {
			break
		}
		acked++
	}
	return acked
}

// count returns the number of complete records.
func (j journal) count(t *testing.T, p *PowerCut) (whole int) {
	content := readFile(t, p, "journal")
	for i := range journalRecords {
		if !strings.HasPrefix(content[min(len(content), i*j.stride):], string(j.record(i))) {
			break
		}
		whole++
	}
	return whole
}

func TestReadAtOfHolesAndFarOffsets(t *testing.T) {
	p := NewPowerCut()
	f, _ := p.Create("f")
	if _, err := f.WriteAt([]byte("x"), 5*vfs.PageSize); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, vfs.PageSize)
	if n, err := f.ReadAt(b, 2*vfs.PageSize+7); n != len(b) || err != nil || !bytes.Equal(b, make([]byte, vfs.PageSize)) {
		t.Errorf("read in a hole: %d bytes, %v; want zeros", n, err)
	}
	if _, err := f.ReadAt(b, math.MaxInt64-1); err != io.EOF {
		t.Errorf("read far past the end: %v, want io.EOF", err)
	}
	if _, err := f.ReadAt(b, -1); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("read at a negative offset: %v, want an error other than io.EOF", err)
	}
	if _, err := f.WriteAt(b, math.MaxInt64-1); err == nil {
		t.Error("a write at the largest offset succeeded")
	}
}
