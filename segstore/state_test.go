package segstore

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// The state entries of all partitions together are larger than a segment. Records must still be accepted, and
// no entry may be lost, even across restarts.
func TestManyStateEntries(t *testing.T) {
	testsize.SkipIfShort(t)
	for _, partitions := range []int{1, 20, 200, 2048} {
		t.Run(fmt.Sprint(partitions), func(t *testing.T) {
			cfg := Config{Dir: t.TempDir(), MaxBytes: 256 << 20, SegmentBytes: 1 << 20}
			if partitions == metadata.MaxPartitions*2 {
				cfg.SegmentBytes = DefaultSegmentBytes
			}
			s := openStore(t, cfg)
			for first := 0; first < partitions; first += metadata.MaxPartitions {
				await.NoError(t, s.PutStream(testStream(fmt.Sprint("s", first), int32(min(partitions-first, metadata.MaxPartitions)))))
			}
			p := metadata.PartitionID{Stream: "s0"}
			want := map[string]string{}
			for round := range 3 {
				for i, g := range s.Logs() {
					key := "replica/" + g.Partition().String()
					want[key] = fmt.Sprint(round, i) + padded(0, 1900)
					s.State().Put(key, []byte(want[key]))
				}
				for range 12 * int(cfg.SegmentBytes>>20) { // a few segments
					mustAppend(t, s.Log(p), padded(round, 300_000))
				}
				if round > 0 {
					s = reopen(t, s)
				}
				for key, value := range want {
					if got := string(s.State().Get(key)); got != value {
						t.Fatalf("round %d: %s is %.10q, want %.10q", round, key, got, value)
					}
				}
				if err := appendValue(s, s.Log(p), t, "small"); err != nil {
					t.Errorf("a small record was rejected: %v", err)
				}
			}
			if r := s.Opened(); r.Scanned > 1 && partitions <= 20 {
				t.Errorf("Open scanned %d segments, want 1", r.Scanned)
			}
			s.Close()
		})
	}
}

// When the disk is full of records, state entries are still stored and the store barely grows. Once the
// records have been drained, it accepts new ones.
func TestStateWhenFull(t *testing.T) {
	s, _, g := faultyStore(t)
	n := 0
	for err := error(nil); err == nil; n++ {
		if err = appendValue(s, g, t, noise(28000)); err != nil && !errors.Is(err, ErrFull) {
			t.Fatal(err)
		}
	}
	n--
	for i := range 200 {
		if err := s.State().PutSync("cursor", fmt.Append(nil, i)); err != nil {
			t.Fatalf("entry %d: %v", i, err)
		}
		if err := appendValue(s, g, t, noise(28000)); !errors.Is(err, ErrFull) {
			t.Fatalf("a record after entry %d: %v, want ErrFull", i, err)
		}
	}
	if total := s.Stats().TotalBytes; total > s.Stats().MaxBytes+2*MinSegmentBytes {
		t.Errorf("the store has %d bytes, want at most %d", total, s.Stats().MaxBytes+2*MinSegmentBytes)
	}
	if got := readValues(t, g, 0); len(got) != n {
		t.Errorf("%d records read, want %d", len(got), n)
	}
	g.Release(int64(n))
	s.reopenLanes()
	for i := range 100 {
		if err := appendValue(s, g, t, padded(i, 20000)); err != nil {
			t.Fatalf("record %d after the drain: %v", i, err)
		}
		g.Release(g.EndOffset())
	}
}

// Open succeeds even if the file system is full, with a new incarnation each time.
func TestOpenWhenFull(t *testing.T) {
	f := vfstest.NewFaulty(vfs.OS)
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes, FS: f}
	s := openWithStream(t, cfg, 2)
	for g := s.Log(metadata.PartitionID{Stream: "a", Partition: 1}); g.EndOffset() < 13; { // the segment is full
		mustAppend(t, g, "x")
	}
	s.Close()
	f.Inject(vfstest.Rule{Op: vfstest.OpCreate, Err: syscall.ENOSPC})
	seen := map[uint64]bool{}
	for range 3 {
		s := openStore(t, cfg)
		if seen[s.Incarnation()] || len(s.Unclean()) > 0 || len(s.Logs()) < 2 {
			t.Errorf("incarnation %d after %v, unclean %v, %d logs; want a new one, none, and at least 2", s.Incarnation(), seen, s.Unclean(), len(s.Logs()))
		}
		seen[s.Incarnation()] = true
		s.Close()
	}
}

// While a lane is in the failed state, changes to state entries and streams fail and have no effect.
func TestFailedLaneStoresNoState(t *testing.T) {
	s, f, g := faultyStore(t)
	f.Inject(vfstest.Rule{Op: vfstest.OpSync, Path: "*.seg", Err: syscall.EIO})
	if err := appendValue(s, g, t, "no"); !errors.Is(err, ErrFailed) {
		t.Fatal(err)
	}
	for name, change := range map[string]func() error{
		"put a state entry": func() error { return s.State().PutSync("k", []byte("v")) },
		"add a stream":      func() error { return s.PutStream(testStream("new", 1)) },
		"add partitions":    func() error { return s.PutStream(testStream("a", 4)) },
		"orphan a stream":   func() error { _, err := s.OrphanStream("a"); return err },
		"remove":            func() error { return s.Remove("a") },
	} {
		if err := change(); !errors.Is(err, ErrFailed) {
			t.Errorf("%s: %v, want ErrFailed", name, err)
		}
	}
	check := func() {
		t.Helper()
		if names := s.Streams(); len(names) != 1 || names[0].Partitions != 1 || s.Log(g.Partition()) == nil {
			t.Errorf("streams %v, want only a with one partition", names)
		}
	}
	check()
	f.Clear()
	s.lanes[1].repair()
	await.NoError(t, errors.Join(appendValue(s, g, t, "yes"), s.PutStream(testStream("other", 1)), s.Remove("other")))
	s.Close()
	s = openStore(t, s.cfg)
	defer s.Close()
	check()
	if got := readValues(t, s.Log(g.Partition()), 0); len(got) != 1 {
		t.Errorf("read %v, want one record", got)
	}
}

// Open writes one page to the journal. After that, an idle store writes nothing, and neither does a PutStream
// that changes nothing.
func TestIdleStoreWritesNothing(t *testing.T) {
	p := vfstest.NewPowerCut()
	s := openStore(t, crashConfig(p))
	await.NoError(t, errors.Join(s.PutStream(testStream("a", 2)), appendValue(s, s.Log(pid(0)), t, "x")))
	s.Close()
	s = openStore(t, crashConfig(p))
	defer s.Close()
	if n := s.Stats().BytesWritten; n != vfs.PageSize {
		t.Errorf("Open wrote %d bytes to the journal, want %d", n, vfs.PageSize)
	}
	s.pool.refill(t.Context(), s.spareSlots())
	s.updateManifest()
	before := p.Ops()
	await.NoError(t, s.PutStream(testStream("a", 2)))
	for range 3 { // as in Run
		s.pool.refill(t.Context(), s.spareSlots())
		await.NoError(t, s.findLosses())
		s.applyRetention()
		s.reopenLanes()
		s.removeFreedPacks()
		s.updateManifest()
	}
	if n := p.Ops() - before; n > 0 {
		t.Errorf("an idle store did %d file operations, want none", n)
	}
}

// partsModel tracks the state entries that the script has stored and dropped. tried holds the entry being
// changed.
type partsModel struct {
	stored, tried map[string]int
	dropped       map[string]bool
}

// script changes more state entries than fit in a snapshot, so that every snapshot is partial. It fills many
// segments.
func (m *partsModel) script(fsys vfs.FS) error {
	s, err := Open(crashConfig(fsys))
	if err != nil {
		return err
	}
	defer s.Close()
	if err := s.PutStream(testStream("a", 2)); err != nil {
		return err
	}
	for i := range 160 {
		key, kept, dropped := fmt.Sprintf("f%d", i*7%40), map[string]int{}, map[string]bool{}
		for k, v := range m.stored { // earlier crash states still refer to the old maps
			kept[k] = v
		}
		for k := range m.dropped {
			dropped[k] = true
		}
		m.tried = map[string]int{key: i}
		if i%5 == 4 {
			if _, err := s.State().Drop(key, func(k string) bool { return k == key }); err != nil {
				return err
			}
			delete(kept, key)
			dropped[key] = true
		} else {
			if err := s.State().PutSync(key, append(fmt.Appendf(nil, "%06d", i), make([]byte, 1500)...)); err != nil {
				return err
			}
			kept[key] = i
			delete(dropped, key)
		}
		m.stored, m.dropped, m.tried = kept, dropped, nil
	}
	return nil
}

// The power is cut before each operation in turn while the snapshot is spread over several segments. Every
// entry must have its last durable value, and dropped entries must stay dropped.
func TestPowerCutBetweenParts(t *testing.T) {
	m := &partsModel{}
	scanned := 0
	for _, w := range crashStates(t, crashTears[:3], m, m.script) {
		t.Run(w.name, func(t *testing.T) {
			s := openStore(t, crashConfig(w.disk))
			defer s.Close()
			scanned = max(scanned, s.Opened().Scanned)
			for key, want := range w.model.stored {
				got := 0
				fmt.Sscanf(string(s.State().Get(key)), "%06d", &got)
				if _, maybe := w.model.tried[key]; got != want && !maybe {
					t.Errorf("%s is %d, want %d", key, got, want)
				}
			}
			for key := range w.model.dropped {
				if _, maybe := w.model.tried[key]; s.State().Get(key) != nil && !maybe {
					t.Errorf("%s was dropped but exists again", key)
				}
			}
		})
	}
	if scanned < 3 {
		t.Errorf("%d segments were scanned, want 3 or more: the snapshots were complete", scanned)
	}
}

// A log's start offset must not become durable before its replica's checkpoint, even if only the start offset
// fits in a commit's padding.
func TestLogStartWaitsForCheckpoint(t *testing.T) {
	disk := vfstest.NewPowerCut()
	s := openStore(t, crashConfig(disk))
	defer s.Close()
	c := testStream("a", 1)
	c.RetentionBytes = 1
	await.NoError(t, s.PutStream(c))
	g, key := s.Log(pid(0)), checkpointPrefix+pid(0).String()
	for range 20 {
		mustAppend(t, g, "x")
	}
	s.pool.sleep = func(time.Duration) {}
	s.pool.refill(t.Context(), s.spareSlots()) // without a spare slot, a commit gets extra pages for state entries
	g.BeforeFree(func() { s.State().Put(key, make([]byte, 2000)) })
	g.Release(g.EndOffset())
	s.applyRetention()
	for _, step := range []struct {
		size    int
		durable bool
	}{{3000, false}, {1, true}} {
		mustAppend(t, g, padded(0, step.size))
		after := openStore(t, crashConfig(disk.Crash(0, vfstest.Tear{})))
		start, hasCheckpoint := after.Log(pid(0)).StartOffset(), after.State().Get(key) != nil
		after.Close()
		if hasMoved := start > 0; hasMoved != step.durable || hasCheckpoint != step.durable {
			t.Errorf("after a record of %d bytes: log start %d, checkpoint %t; want both durable: %t", step.size, start, hasCheckpoint, step.durable)
		}
	}
}

// A partial snapshot lists the live segments, but lacks most state entries. The counts of the records that were
// dropped with the other segments must still become durable with that list, or a power cut hides the drop.
func TestDropIsDurableWithPartialSnapshot(t *testing.T) {
	const partitions = 200
	b := newBacklog(t, 64, func(c *metadata.StreamConfig) {
		c.Partitions = partitions
		c.RetentionTime = time.Minute
		c.DropUndrained = true
	})
	lane := b.first().lane
	roll := func() {
		lane.writeMu.Lock()
		defer lane.writeMu.Unlock()
		await.NoError(t, lane.roll(forState))
		await.NoError(t, lane.commitChanges(&change{}))
	}
	var entries []Entry
	for _, l := range b.Logs() {
		entries = append(entries, Entry{Log: l, Batch: makeBatch(t, "v")})
		b.State().Put("padding/"+l.Partition().String(), make([]byte, b.cfg.SegmentBytes/partitions))
	}
	mustCommit(t, entries...)
	for range 12 { // until later snapshots cover all keys
		roll()
	}
	if len(lane.parts) < 2 {
		t.Fatal("the snapshots are not partial")
	}
	b.clock.advance(time.Hour)
	b.applyRetention()
	roll()
	b.cutPower(func() {})
	var uncounted int
	for _, l := range b.Logs() {
		if l.StartOffset() != 1 {
			t.Fatalf("%s starts at %d, want 1", l.Partition(), l.StartOffset())
		}
		if l.Dropped() != 1 {
			uncounted++
		}
	}
	if uncounted > 0 {
		t.Errorf("%d of %d dropped records are not counted", uncounted, partitions)
	}
}
