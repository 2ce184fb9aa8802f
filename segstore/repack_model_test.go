package segstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// modelLog is the expected content of a log. Its slices are only ever appended to or replaced, so copies
// remain valid.
type modelLog struct {
	first    int64    // offset of batches[0]
	batches  [][]byte // two records each
	released int64
}

func (l modelLog) end() int64 { return l.first + 2*int64(len(l.batches)) }

// repackModel holds the logs before and after the step in progress. After a crash, each log must match one of
// the two.
type repackModel struct{ before, after [crashPartitions]modelLog }

// repackScript applies random operations to a store that repacks.
type repackScript struct {
	*repackModel
	t     *testing.T
	rng   *rand.Rand
	clock *testClock
	slots int64
	store *Store
	epoch int32
}

func newRepackScript(t *testing.T, seed uint64, m *repackModel) *repackScript {
	rng := rand.New(rand.NewPCG(seed, 0))
	return &repackScript{repackModel: m, t: t, rng: rng, clock: &testClock{}, slots: []int64{10, 16, 40}[rng.IntN(3)]}
}

func (r *repackScript) config(fsys vfs.FS) Config { return r.clock.config(fsys, r.slots) }

func (r *repackScript) open(fsys vfs.FS) (err error) {
	if r.store, err = Open(r.config(fsys)); err != nil {
		return err
	}
	a, b := testStream("a", crashPartitions-1), testStream("b", 1)
	a.RetentionTime, b.Lane = time.Hour, "alarm"
	if err := errors.Join(r.store.PutStream(a), r.store.PutStream(b)); err != nil {
		return err
	}
	for p, l := range r.after {
		r.store.Log(pid(p)).Release(min(l.released, r.before[p].released)) // a crash may have prevented a reset of the log
	}
	return nil
}

// step applies one operation. A full store is not an error.
func (r *repackScript) step() (err error) {
	p := []int{0, 0, 0, 1, 2}[r.rng.IntN(5)]
	g, l := r.store.Log(pid(p)), &r.after[p]
	somewhere := func(from, to int64) int64 { return from + 2*r.rng.Int64N((to-from)/2+1) }
	switch n := r.rng.IntN(100); {
	case n < 45: // a trickle
		for i := r.rng.IntN(20); i > 0 && err == nil; i-- {
			err = r.append(p, reading(r.rng.Int()))
		}
	case n < 52: // a dense segment
		for i := r.rng.IntN(5); i > 0 && err == nil; i-- {
			value := make([]byte, 14_000)
			for k := range value {
				value[k] = byte(r.rng.Uint32())
			}
			err = r.append(p, string(value))
		}
	case n < 58:
		offset := somewhere(max(g.StartOffset(), l.end()-200), l.end())
		l.batches = slices.Clone(l.batches[:(offset-l.first)/2])
		err = r.commit(p, Entry{Log: g, Truncate: true, Offset: offset})
	case n < 59:
		*l = modelLog{first: somewhere(0, l.end()+100)}
		l.released = l.first
		err = r.commit(p, Entry{Log: g, Reset: true, Offset: l.first})
	case n < 65:
		l.released = somewhere(l.released, l.end())
		r.before[p] = *l
		g.Release(l.released)
	case n < 67:
		r.epoch++
	default: // as in Run
		r.clock.advance(time.Duration(r.rng.IntN(4)*r.rng.IntN(4)) * 40 * time.Second)
		r.store.maintain()
	}
	if errors.Is(err, ErrFull) {
		return nil
	}
	return err
}

func (r *repackScript) append(p int, value string) error {
	l := &r.after[p]
	b := makeBatch(r.t, value, "second")
	l.batches = append(slices.Clip(l.batches), b)
	return r.commit(p, verbatim(r.store.Log(pid(p)), r.before[p].end(), r.epoch, b))
}

// commit commits an entry that is already reflected in r.after.
func (r *repackScript) commit(p int, e Entry) error {
	_, err := r.store.Commit(e)
	if errors.Is(err, ErrFull) || errors.Is(err, ErrOffsetOutOfRange) { // retention may have freed records above the offset
		r.after[p] = r.before[p]
		return ErrFull
	}
	if err == nil {
		r.after[p].released = min(r.after[p].released, r.after[p].end())
		r.before[p] = r.after[p]
	}
	return err
}

// differs returns an error unless g holds exactly the model's batches, apart from released ones at its start.
func (l modelLog) differs(g *Log) error {
	start := g.StartOffset()
	if g.EndOffset() != l.end() || start < l.first || start > max(l.released, l.first) {
		return fmt.Errorf("%s has offsets %d to %d, want a start from %d to %d, and the end %d", g.Partition(), start, g.EndOffset(), l.first, l.released, l.end())
	}
	var got []byte
	for at := start; at < l.end(); at = batch.EndOffset(got) {
		var err error
		if got, err = g.Read(at, got, 20_000); err != nil {
			return err
		}
	}
	if !bytes.Equal(got, bytes.Join(l.batches[(start-l.first)/2:], nil)) {
		return fmt.Errorf("%s has different batches from those appended", g.Partition())
	}
	return nil
}

// settle compares a store with the model and records, for each log, whether the last step took effect.
func (m *repackModel) settle(t *testing.T, s *Store) {
	t.Helper()
	if damage, unclean := s.Damage(), s.Unclean(); len(damage)+len(unclean) > 0 {
		t.Fatalf("damage %q and unclean partitions %v, want none", damage, unclean)
	}
	for p := range crashPartitions {
		g := s.Log(pid(p))
		if g == nil && m.before[p].end() == 0 {
			continue
		}
		if err := m.before[p].differs(g); err != nil {
			if other := m.after[p].differs(g); other != nil {
				t.Fatalf("before the last step: %v\nafter it: %v", err, other)
			}
			m.before[p] = m.after[p]
		}
		m.before[p].released = min(m.before[p].released, m.before[p].end())
		m.after[p] = m.before[p]
	}
	wantAccounted(t, s)
}

// wantAccounted fails the test unless the store's accounting matches the size of its files.
func wantAccounted(t *testing.T, s *Store) {
	t.Helper()
	names, err := s.fs.List(s.cfg.segmentDir())
	await.NoError(t, err)
	total := int64(0)
	for _, name := range names {
		await.NoError(t, withFile(s.fs, filepath.Join(s.cfg.segmentDir(), name), func(_ vfs.File, size int64) error {
			total += segment.PageAlign(size)
			return nil
		}))
	}
	if st := s.Stats(); st.TotalBytes != total || st.PackedFiles != len(packFiles(t, s)) {
		t.Fatalf("the store counts %d bytes and %d packed files; the disk has %d bytes in %v", st.TotalBytes, st.PackedFiles, total, names)
	}
	for _, g := range s.Logs() {
		if g.get(&g.bytes) < 0 {
			t.Fatalf("%s counts %d bytes in the journal", g.Partition(), g.get(&g.bytes))
		}
	}
}

// wantOnlyOneCopy checks that once the packs are gone, any records that are still readable are the right
// ones: the journal must never serve truncated records in their place. It also checks that Open reports the
// missing records.
func (m *repackModel) wantOnlyOneCopy(t *testing.T, cfg Config) {
	t.Helper()
	names, _ := cfg.FS.List(cfg.segmentDir())
	for _, name := range names {
		if strings.HasSuffix(name, packSuffix) {
			await.NoError(t, cfg.FS.Remove(filepath.Join(cfg.segmentDir(), name)))
		}
	}
	s := openStore(t, cfg)
	defer s.Close()
	for p, l := range m.after {
		g := s.Log(pid(p))
		if g.StartOffset() > max(l.released, l.first) {
			t.Fatalf("without packs %s begins at %d, although only %d records are released", g.Partition(), g.StartOffset(), l.released)
		}
		for at := g.StartOffset(); at < l.end(); at += 2 {
			got, err := g.Read(at, nil, 1)
			lost, isLost := errors.AsType[*CorruptError](err)
			if !isLost && !bytes.Equal(got, l.batches[(at-l.first)/2]) {
				t.Fatalf("without packs %s has a different batch at %d, or error %v", g.Partition(), at, err)
			}
			if isLost {
				if first, _, ok, _ := g.Hole(at); !ok || first != at || !slices.Contains(s.Unclean(), g.Partition()) {
					t.Fatalf("without packs %v; but Hole returns %d, %t, and the unclean partitions are %v", lost, first, ok, s.Unclean())
				}
				at = lost.LastOffset - 1
			}
		}
	}
}

// The power is cut before each file operation of a script that appends, truncates, repacks and expires
// records. Every acknowledged batch must survive byte for byte, and nothing may be reported as damaged.
func TestPowerCutAtEveryOperationOfRepacking(t *testing.T) {
	testsize.SkipIfShort(t)
	t.Parallel()
	m := &repackModel{}
	script := newRepackScript(t, 4, m)
	var stats Stats
	states := crashStates(t, crashTears, m, func(fsys vfs.FS) error {
		err := script.open(fsys)
		for i := 0; i < 45 && err == nil; i++ {
			err = script.step()
		}
		stats = script.store.Stats()
		return errors.Join(err, script.store.Close())
	})
	if stats.RepackedSegments < 5 || script.store.repacker.nextNumber <= uint32(stats.PackedFiles) {
		t.Fatalf("the script must repack segments and remove packs: %+v", stats)
	}
	for _, w := range states {
		ok := t.Run(w.name, func(t *testing.T) {
			s := openStore(t, script.config(w.disk))
			defer s.Close()
			w.model.settle(t, s)
			s.maintain() // repacking resumes where it left off
			w.model.settle(t, s)
		})
		if !ok {
			return
		}
	}
}

// Long random scripts run across power cuts and clean shutdowns. CISTERN_SIM_SEEDS sets the number of
// scripts, and CISTERN_SIM_BASE the seed of the first.
func TestRepackingModel(t *testing.T) {
	t.Parallel()
	seeds, _ := strconv.ParseUint(os.Getenv("CISTERN_SIM_SEEDS"), 10, 64)
	if seeds == 0 {
		seeds = 12
		if testing.Short() {
			seeds = 2
		}
	}
	base, _ := strconv.ParseUint(os.Getenv("CISTERN_SIM_BASE"), 10, 64)
	for seed := base; seed < base+seeds; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r, disk := newRepackScript(t, seed, &repackModel{}), vfstest.NewPowerCut()
			for range 12 {
				await.NoError(t, r.open(disk))
				r.settle(t, r.store)
				disk.CutAfter(disk.Ops() + r.rng.Int64N(1500))
				var err error
				for i := 0; i < 60 && err == nil; i++ {
					err = r.step()
				}
				if err != nil && disk.CutAt() == "" {
					t.Fatal(err)
				}
				if disk.CutAt() == "" {
					r.settle(t, r.store)
				}
				r.store.Close()
				disk = disk.Crash(r.rng.Uint64(), crashTears[r.rng.IntN(len(crashTears))])
			}
			await.NoError(t, r.open(disk))
			r.settle(t, r.store)
			await.NoError(t, r.store.Close())
			r.wantOnlyOneCopy(t, r.config(disk))
		})
	}
}

// testClock is a store clock that only advances when the test says so.
type testClock struct{ mono atomic.Int64 }

func (c *testClock) advance(d time.Duration) { c.mono.Add(int64(d)) }

// config returns the configuration of a store with this clock and the given number of small segments.
func (c *testClock) config(fsys vfs.FS, slots int64) Config {
	now := func() time.Duration { return time.Second + time.Duration(c.mono.Load()) }
	return Config{Dir: "store", FS: fsys, SegmentBytes: MinSegmentBytes, MaxBytes: slots * MinSegmentBytes, Logger: slog.New(slog.DiscardHandler),
		Clock: Clock{Mono: now, Wall: func() time.Time { return time.Unix(1798459200, 0).Add(now()) }, Sleep: func(time.Duration) {}}}
}

// maintain does the work of one iteration of Run.
func (s *Store) maintain() {
	ctx := context.Background()
	s.updateManifest()
	s.pool.refill(ctx, s.spareSlots())
	s.expire()
	for s.repacker.repack(ctx) {
	}
	s.findSurplus()
	s.applyRetention()
	s.reopenLanes()
	s.pool.removeFreedPacks()
	s.trimJournal(ctx)
}

// reading returns a value that resembles a sensor reading.
func reading(n int) string {
	return fmt.Sprintf(`{"temperature":%.2f,"humidity":%.1f,"battery":97,"status":"normal","unit":"celsius"}`, 20+float64(n%137)/100, 45+float64(n%23)/10)
}

// packFiles returns the paths of a store's packed files, oldest first.
func packFiles(t testing.TB, s *Store) (paths []string) {
	t.Helper()
	names, err := s.fs.List(s.cfg.segmentDir())
	await.NoError(t, err)
	for _, name := range names {
		if _, ok := parsePackName(name); ok {
			paths = append(paths, filepath.Join(s.cfg.segmentDir(), name))
		}
	}
	return paths
}
