package segstore

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// model holds the expected content of a store and the step in progress.
type model struct {
	confirmed [3][]string // by partition, starting at offset 0
	drained   [3]int64
	// The step in progress, all or part of which may be on disk.
	trying   [3][]string
	cuttingP int // partition being truncated, or -1
	cuttingN int // its new end offset
	state    int // last value of "n" in State
}

const crashPartitions = 3

// script exercises every feature of a journal: small and large batches for several partitions, rolls,
// truncations, retention, recycling, state entries, a clean shutdown and a second start. It stops at the
// first error.
func script(fsys vfs.FS, m *model) (err error) {
	cfg := crashConfig(fsys)
	for start := range 2 {
		s, err := Open(cfg)
		if err != nil {
			return err
		}
		err = m.run(s, start)
		if cerr := s.Close(); err == nil {
			err = cerr
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func crashConfig(fsys vfs.FS) Config {
	var mono atomic.Int64
	return Config{Dir: "store", FS: fsys, SegmentBytes: MinSegmentBytes, MaxBytes: 10 * MinSegmentBytes,
		Clock: Clock{Wall: func() time.Time { return time.UnixMilli(0) },
			Mono: func() time.Duration { return time.Duration(mono.Add(int64(time.Millisecond))) }}}
}

func (m *model) run(s *Store, start int) error {
	c := testStream("a", crashPartitions-1)
	c.RetentionBytes = 2 * MinSegmentBytes
	b := testStream("b", 1)
	b.Lane, b.RetentionBytes = "alarm", MinSegmentBytes
	if err := errors.Join(s.PutStream(c), s.PutStream(b)); err != nil {
		return err
	}
	for p := range crashPartitions {
		s.Log(pid(p)).Release(m.drained[p])
	}
	for step := range 34 {
		m.state = start*1000 + step
		s.State().Put("n", fmt.Append(nil, m.state))
		var err error
		switch {
		case step == 9 || step == 22:
			p := step % 2
			err = m.truncate(s, p, max(len(m.confirmed[p])-2, int(s.Log(pid(p)).StartOffset())))
		case step%5 == 4: // drain everything, so that retention frees segments
			for p := range crashPartitions {
				m.drained[p] = int64(len(m.confirmed[p]))
				s.Log(pid(p)).Release(m.drained[p])
			}
			s.applyRetention()
		default:
			err = m.append(s, step, []int{300, 9000, 20000}[step%3])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// pid returns test partition p. Partitions 0 and 1 belong to stream a, and 2 belongs to stream b, which is in
// a different lane.
func pid(p int) metadata.PartitionID {
	if p == crashPartitions-1 {
		return metadata.PartitionID{Stream: "b"}
	}
	return metadata.PartitionID{Stream: "a", Partition: int32(p)}
}

func (m *model) append(s *Store, step, size int) error {
	for _, lane := range [][]int{{0, 1}, {2}} {
		m.trying, m.cuttingP = [3][]string{}, -1
		var entries []Entry
		for _, p := range lane[:1+step%len(lane)] {
			v := fmt.Sprintf("%d-%d-", p, len(m.confirmed[p])) + padded(step, size)
			m.trying[p] = []string{v}
			entries = append(entries, Entry{Log: s.Log(pid(p)), Batch: makeBatch(&testing.T{}, v)})
		}
		if _, err := s.Commit(entries...); err != nil {
			return err
		}
		for p, v := range m.trying {
			m.confirmed[p] = append(m.confirmed[p], v...)
		}
		m.trying = [3][]string{}
	}
	return nil
}

// padded returns n padded to size digits.
func padded(n, size int) string {
	digits := strconv.Itoa(n)
	return strings.Repeat("0", max(0, size-len(digits))) + digits
}

func (m *model) truncate(s *Store, p, to int) error {
	m.trying, m.cuttingP, m.cuttingN = [3][]string{}, p, to
	if _, err := s.Commit(Entry{Log: s.Log(pid(p)), Truncate: true, Offset: int64(to)}); err != nil {
		return err
	}
	m.confirmed[p] = m.confirmed[p][:to:to] // later appends must not overwrite values shared with earlier crash states
	m.drained[p] = min(m.drained[p], int64(to))
	m.cuttingP = -1
	return nil
}

// check opens the store after a power cut and compares it with the model.
func (m *model) check(t *testing.T, fsys vfs.FS) {
	t.Helper()
	s, err := Open(crashConfig(fsys))
	if err != nil {
		t.Fatalf("reopen: %v", err)
	}
	defer s.Close()
	if d := s.Damage(); len(d) > 0 {
		t.Fatalf("damage %v, want none", d)
	}
	if len(s.Unclean()) > 0 || slices.ContainsFunc(s.Logs(), (*Log).hasLostEnd) {
		t.Fatal("a log is reported to have lost its end")
	}
	for p := range crashPartitions {
		g := s.Log(pid(p))
		if g == nil {
			if len(m.confirmed[p]) > 0 {
				t.Fatalf("partition %d is missing", p)
			}
			continue
		}
		want := m.confirmed[p]
		if m.cuttingP == p && int(g.EndOffset()) == m.cuttingN {
			want = want[:m.cuttingN]
		}
		want = append(want[:len(want):len(want)], m.trying[p]...)
		if end := int(g.EndOffset()); end < len(want)-len(m.trying[p]) || end > len(want) {
			t.Fatalf("partition %d ends at %d, want %d, or up to %d more", p, end, len(want)-len(m.trying[p]), len(m.trying[p]))
		}
		if g.StartOffset() > m.drained[p] {
			t.Fatalf("partition %d starts at %d, want at most %d: the released offset", p, g.StartOffset(), m.drained[p])
		}
		for i, v := range readValues(t, g, g.StartOffset()) {
			if at := int(g.StartOffset()) + i; v != want[at] {
				t.Fatalf("partition %d, offset %d holds %.20q, want %.20q", p, at, v, want[at])
			}
		}
	}
	// New records can be appended.
	await.NoError(t, s.PutStream(testStream("a", crashPartitions-1)))
	if _, err := s.Commit(Entry{Log: s.Log(pid(0)), Batch: makeBatch(t, "new")}); err != nil && !errors.Is(err, ErrFull) {
		t.Fatalf("append after recovery: %v", err)
	}
}

var crashTears = []vfstest.Tear{
	{Sector: 4096, Unsynced: vfstest.Lost},
	{Sector: 4096, Unsynced: vfstest.Kept},
	{Sector: 512, Unsynced: vfstest.Mixed},
	{Sector: 4096, Unsynced: vfstest.Mixed},
	{Sector: 512, Unsynced: vfstest.Noisy},
}

// crashState is the content of a disk after a power cut, along with the model at that moment.
type crashState[M any] struct {
	name  string // the next operation, its number, and the index of the tear
	n     int    // number of the next operation
	disk  *vfstest.PowerCut
	model M
}

func (c *crashState[M]) same(o *crashState[M]) bool {
	return c.disk.Same(o.disk) && reflect.DeepEqual(c.model, o.model)
}

// crashStates runs a script that updates the model, and returns the states that a power cut before each of
// its operations could leave. With -short, it returns one in seven.
func crashStates[M any](t *testing.T, tears []vfstest.Tear, model *M, script func(vfs.FS) error) (all []crashState[M]) {
	t.Helper()
	p, n := vfstest.NewPowerCut(), 0
	p.BeforeEach(func(op string, crash vfstest.Crash) {
		for i, tear := range tears {
			if testing.Short() && (n+i)%7 != 0 {
				continue
			}
			w := crashState[M]{fmt.Sprintf("%s/%d/%d", op, n, i), n, crash(uint64(n)<<8|uint64(i), tear), *model}
			known := all[max(0, len(all)-2*len(tears)):]
			if !slices.ContainsFunc(known, func(o crashState[M]) bool { return w.same(&o) }) {
				all = append(all, w)
			}
		}
		n++
	})
	if err := script(p); err != nil {
		t.Fatalf("the script failed without a power cut: %v", err)
	}
	if n < 100 {
		t.Fatalf("the script has %d operations, want 100 or more", n)
	}
	return all
}

// The power is cut before each of the script's file operations in turn. Unsynced writes are lost, kept or
// torn, in 512-byte sectors or 4 KiB pages. All acknowledged records must survive.
func TestPowerCutAtEveryOperation(t *testing.T) {
	m := &model{}
	for _, w := range crashStates(t, crashTears, m, func(fsys vfs.FS) error { return script(fsys, m) }) {
		if !t.Run(w.name, func(t *testing.T) { w.model.check(t, w.disk) }) {
			return
		}
	}
}

// The disk loses power while the process keeps running for a while. The store must not acknowledge anything
// that is not on the disk.
func TestNothingAckedAfterPowerCut(t *testing.T) {
	step := int64(7)
	if testing.Short() {
		step = 21
	}
	for n := int64(0); ; n += step {
		p, m := vfstest.NewPowerCut(), &model{}
		p.CutAfter(n)
		err := script(p, m)
		if err == nil {
			return // the script has fewer operations
		}
		if !errors.Is(err, vfstest.ErrPowerCut) && !errors.Is(err, ErrFailed) {
			t.Fatalf("power cut after %d operations: the script returned %v, want ErrPowerCut or ErrFailed", n, err)
		}
		after := p.Crash(uint64(n), crashTears[n%int64(len(crashTears))])
		if !t.Run(fmt.Sprintf("%s/%d", p.CutAt(), n), func(t *testing.T) { m.check(t, after) }) {
			return
		}
	}
}

// This is a control for the tests above: a journal that does not sync must lose acknowledged records.
func TestPowerCutWithoutSyncLosesRecords(t *testing.T) {
	caught := 0
	for n := int64(20); n < 200; n += 10 {
		p, m := vfstest.NewPowerCut(), &model{}
		p.CutAfter(n)
		_ = script(noSync{p}, m)
		after := p.Crash(uint64(n), vfstest.Tear{Sector: 4096, Unsynced: vfstest.Lost})
		s, err := Open(crashConfig(after))
		if err != nil {
			caught++
			continue
		}
		for part := range crashPartitions {
			if g := s.Log(pid(part)); (g == nil && len(m.confirmed[part]) > 0) || (g != nil && int(g.EndOffset()) < len(m.confirmed[part])) {
				caught++
				break
			}
		}
		s.Close()
	}
	if caught == 0 {
		t.Error("a journal without syncs lost nothing: the simulated power cuts are ineffective")
	}
}

// noSync is a file system that reports success without syncing segments.
type noSync struct{ vfs.FS }

func (n noSync) Open(name string) (vfs.File, error) {
	f, err := n.FS.Open(name)
	if strings.HasSuffix(name, slotSuffix) {
		f = noSyncFile{f}
	}
	return f, err
}

type noSyncFile struct{ vfs.File }

func (noSyncFile) Sync() error { return nil }

// The power cut script must cover recycling, expiry and state entries.
func TestCrashScriptRecycles(t *testing.T) {
	p, m := vfstest.NewPowerCut(), &model{}
	await.NoError(t, script(p, m))
	s := openStore(t, crashConfig(p))
	defer s.Close()
	if s.segments.newestID <= uint64(s.pool.nextSlot) {
		t.Errorf("%d segments in %d slots, want recycled slots", s.segments.newestID, s.pool.nextSlot)
	}
	if s.Log(pid(0)).StartOffset() == 0 {
		t.Error("nothing has expired")
	}
	if n := s.State().Get("n"); len(n) == 0 {
		t.Error("State has no value for n")
	}
}
