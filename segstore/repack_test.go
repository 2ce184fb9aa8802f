package segstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// backlog is a store with one stream, "a", whose readings arrive one at a time. It keeps a copy of partition
// 0.
type backlog struct {
	*Store
	t       *testing.T
	clock   *testClock
	disk    *vfstest.PowerCut
	faults  *vfstest.Faulty
	wrap    func(vfs.FS) vfs.FS
	slots   int64
	batches [][]byte // by offset
}

func newBacklog(t *testing.T, slots int64, change func(*metadata.StreamConfig)) *backlog {
	b := &backlog{t: t, clock: &testClock{}, disk: vfstest.NewPowerCut(), slots: slots}
	b.open()
	t.Cleanup(func() { b.Close() })
	c := testStream("a", 2)
	if change != nil {
		change(&c)
	}
	await.NoError(t, b.PutStream(c))
	return b
}

func (b *backlog) open() {
	b.faults = vfstest.NewFaulty(b.disk)
	var fsys vfs.FS = b.faults
	if b.wrap != nil {
		fsys = b.wrap(fsys)
	}
	b.Store = openStore(b.t, b.clock.config(fsys, b.slots))
}

// restart closes the store, calls damage, and reopens the store.
func (b *backlog) restart(damage func()) {
	await.NoError(b.t, b.Close())
	damage()
	b.open()
}

// cutPower simulates a power cut, calls damage, and reopens the store.
func (b *backlog) cutPower(damage func()) {
	after := b.disk.Crash(1, vfstest.Tear{})
	b.Close()
	b.disk = after
	damage()
	b.open()
}

func (b *backlog) first() *Log { return b.Log(pid(0)) }

// add appends a reading to partition 0, one second after the previous one.
func (b *backlog) add() error {
	b.clock.advance(time.Second)
	builder := batch.NewBuilder(metadata.CodecNone)
	_, err := builder.Append(&batch.Record{Timestamp: b.cfg.Clock.Wall().UnixMilli(), Key: []byte("plant/sensor"), Value: []byte(reading(len(b.batches)))})
	await.NoError(b.t, err)
	one, err := builder.AppendTo(nil, batch.NoProducer)
	await.NoError(b.t, err)
	if _, err = b.Commit(verbatim(b.first(), int64(len(b.batches)), 0, one)); err == nil {
		b.batches = append(b.batches, one)
	}
	return err
}

// trickle appends n readings while doing Run's background work.
func (b *backlog) trickle(n int) {
	b.t.Helper()
	for i := range n {
		await.NoError(b.t, b.add())
		if i%10 == 9 {
			b.maintain()
		}
	}
}

// settle runs all background work that is due.
func (b *backlog) settle() {
	for range 3 {
		b.clock.advance(repackDelay)
		b.maintain()
		await.NoError(b.t, b.State().PutSync("commit", nil))
	}
	b.maintain()
}

// lost reads partition 0 and returns the unreadable ranges. It fails the test if any other batch differs from
// what was appended.
func (b *backlog) lost() (lost []offsets) {
	b.t.Helper()
	g := b.first()
	if g.EndOffset() != int64(len(b.batches)) {
		b.t.Fatalf("the log ends at %d, want %d", g.EndOffset(), len(b.batches))
	}
	for at := g.StartOffset(); at < g.EndOffset(); {
		raw, err := g.Read(at, nil, 3000)
		if c, ok := errors.AsType[*CorruptError](err); ok {
			lost, at = append(lost, offsets{at, c.LastOffset + 1}), c.LastOffset+1
			continue
		}
		await.NoError(b.t, err)
		next := batch.EndOffset(raw)
		if next <= at || !bytes.Equal(raw, bytes.Join(b.batches[at:next], nil)) {
			b.t.Fatalf("the batches from %d to %d differ from those that were appended", at, next-1)
		}
		at = next
	}
	return lost
}

func (b *backlog) wantIntact() {
	b.t.Helper()
	if lost := b.lost(); len(lost) > 0 {
		b.t.Fatalf("the records %v are lost", lost)
	}
	wantAccounted(b.t, b.Store)
}

func (b *backlog) overwrite(path string, pos int64, data []byte) {
	b.t.Helper()
	f, err := b.disk.Open(path)
	await.NoError(b.t, err)
	_, err = f.WriteAt(data, pos)
	await.NoError(b.t, errors.Join(err, f.Sync(), f.Close()))
}

// repair patches lost records the way a replica's repairer does.
func (b *backlog) repair(lost ...offsets) {
	for _, r := range lost {
		for part := range slices.Chunk(b.batches[r.first:r.next], 20) {
			mustPatch(b.t, b.first(), bytes.Join(part, nil))
		}
	}
}

// runLong marks a test that makes thousands of commits on one goroutine, which would take minutes under the
// race detector.
func runLong(t *testing.T) {
	testsize.SkipIfShort(t)
	t.Parallel()
}

// A trickle of readings ends up taking a few dozen bytes each, at the cost of a few percent more writes, and
// the journal keeps its slots.
func TestTrickleIsRepacked(t *testing.T) {
	runLong(t)
	const n = 20_000
	b := newBacklog(t, 128, nil)
	b.trickle(n)
	b.restart(func() {})
	b.wantIntact()
	if st := b.Stats(); st.PackedBytes > 40*n || st.UsedBytes > st.PackedBytes+12*MinSegmentBytes || st.Patches > 0 {
		t.Errorf("%d readings take %d bytes in packs, and %d in total", n, st.PackedBytes, st.UsedBytes)
	}
	if slots, _ := b.pool.slotFiles(); slots < b.pool.journalSlots() {
		t.Errorf("the journal has %d slots, want %d for wear leveling", slots, b.pool.journalSlots())
	}
	if got, want := b.first().Bytes(), int64(len(bytes.Join(b.batches, nil))); got < want || got > want*102/100 {
		t.Errorf("Bytes is %d, want about %d", got, want)
	}
	if most := int(b.Stats().PackedBytes/b.repacker.largePackBytes()) + 6; len(packFiles(t, b.Store)) > most {
		t.Errorf("%d packed files, want at most %d", len(packFiles(t, b.Store)), most)
	}
}

// With the real segment size, repacking adds less than 5% to the bytes written.
func TestRepackingWritesLittle(t *testing.T) {
	runLong(t)
	clock := &testClock{}
	cfg := clock.config(noSync{vfs.OS}, 0)
	cfg.Dir, cfg.SegmentBytes, cfg.MaxBytes = t.TempDir(), 0, 64<<20
	b := &backlog{Store: openWithStream(t, cfg, 1), t: t, clock: clock}
	defer b.Close()
	for range 40 {
		for range 1000 {
			await.NoError(t, b.add())
		}
		b.maintain()
	}
	if st := b.Stats(); st.RepackedSegments < 30 || st.RepackWritten > st.BytesWritten/20 {
		t.Errorf("repacking %d segments wrote %d of %d bytes, want 30 segments or more, and at most 5 %%", st.RepackedSegments, st.RepackWritten, st.BytesWritten)
	}
	b.wantIntact()
}

// The number of files depends on the size of the backlog and the number of partitions, not on the backlog's
// age.
func TestManySlowPartitions(t *testing.T) {
	runLong(t)
	const partitions = 40
	b := newBacklog(t, 512, func(c *metadata.StreamConfig) { c.Partitions = partitions })
	for i := range 8000 {
		b.clock.advance(time.Minute)
		mustAppend(t, b.Log(metadata.PartitionID{Stream: "a", Partition: int32(i % partitions)}), reading(i))
		if i%15 == 0 {
			b.maintain()
		}
	}
	b.settle()
	if st := b.Stats(); st.PackedFiles > 3*partitions || st.Segments > partitions {
		t.Errorf("%d packed files and %d segments, want at most 3 and 1 for each partition", st.PackedFiles, st.Segments)
	}
	for _, g := range b.Logs() {
		if got := readValues(t, g, 0); len(got) != 200 {
			t.Fatalf("%s has %d records, want 200", g.Partition(), len(got))
		}
	}
}

// The store has too few slots for a pass that would fill its files. Background repacking must run anyway,
// before a lane is forced to repack.
func TestManyPartitionsInSmallStore(t *testing.T) {
	runLong(t)
	const partitions = 100
	b := newBacklog(t, 36, func(c *metadata.StreamConfig) { c.Partitions = partitions })
	for i := range 800 {
		before := b.Stats().RepackWritten
		mustAppend(t, b.Log(metadata.PartitionID{Stream: "a", Partition: int32(i % partitions)}), reading(i))
		if before == 0 && b.Stats().RepackWritten > 0 {
			t.Fatal("the first pass delayed a commit")
		}
		b.clock.advance(10 * time.Second)
		b.maintain()
	}
}

// Dense segments are not repacked, and neither are drained segments that would be expensive to repack.
func TestOnlyWorthwhileSegmentsAreRepacked(t *testing.T) {
	runLong(t)
	for name, test := range map[string]struct {
		bytes                int
		drained, wantsRepack bool
	}{
		"dense backlog":            {bytes: 3900},
		"sparse backlog":           {bytes: 1000, wantsRepack: true},
		"sparse and drained":       {bytes: 1000, drained: true},
		"nearly empty and drained": {bytes: 20, drained: true, wantsRepack: true},
	} {
		b := newBacklog(t, 64, nil)
		for range 200 {
			mustAppend(t, b.first(), noise(test.bytes))
			if test.drained {
				b.first().Release(b.first().EndOffset())
			}
			b.maintain()
		}
		b.settle()
		if st := b.Stats(); (st.RepackWritten > 0) != test.wantsRepack || b.first().StartOffset() != 0 {
			t.Errorf("%s: repacking wrote %d bytes, and the log starts at %d", name, st.RepackWritten, b.first().StartOffset())
		}
	}
}

// A few undrained readings must not pin segments full of pictures that are site-only or droppable, with or
// without Run.
func TestFewRecordsDoNotPinSegments(t *testing.T) {
	runLong(t)
	for _, test := range []struct{ hasRun, dropped bool }{{true, false}, {false, false}, {true, true}, {false, true}} {
		b := newBacklog(t, 16, nil)
		c := testStream("camera", 1)
		c.SiteOnly = metadata.Inverted(!test.dropped)
		if test.dropped {
			c.WhenFull = metadata.DropOldest
		}
		await.NoError(t, b.PutStream(c))
		camera := b.Log(metadata.PartitionID{Stream: "camera"})
		for range 600 {
			mustAppend(t, camera, noise(12_000))
			await.NoError(t, b.add())
			if test.hasRun {
				b.maintain()
			}
		}
		if st := b.Stats(); st.RepackWritten > st.BytesWritten/8 || camera.EndOffset()-camera.StartOffset() < 30 || b.first().StartOffset() != 0 {
			t.Errorf("%+v: repacking wrote %d of %d bytes, and %d pictures are left; want only readings repacked, and the space used", test, st.RepackWritten, st.BytesWritten, camera.EndOffset()-camera.StartOffset())
		}
		b.cutPower(func() {})
		b.wantIntact()
	}
}

// smallDisk is a file system that limits the total size of the files in the segment directory.
type smallDisk struct {
	vfs.FS
	bytes *int64
}

func (d smallDisk) Free(string) (int64, error) {
	free := *d.bytes
	names, err := d.List("store/segments")
	for _, name := range names {
		err = errors.Join(err, withFile(d.FS, "store/segments/"+name, func(_ vfs.File, size int64) error {
			free -= segment.PageAlign(size)
			return nil
		}))
	}
	return max(0, free), err
}

func (d smallDisk) Create(name string) (vfs.File, error) {
	f, err := d.FS.Create(name)
	if err != nil || !strings.Contains(name, "segments") {
		return f, err
	}
	return smallDiskFile{f, d}, nil
}

type smallDiskFile struct {
	vfs.File
	disk smallDisk
}

func (f smallDiskFile) WriteAt(b []byte, pos int64) (int, error) {
	size, _ := f.Size()
	if free, _ := f.disk.Free(""); segment.PageAlign(pos+int64(len(b)))-segment.PageAlign(size) > free {
		return 0, syscall.ENOSPC
	}
	return f.File.WriteAt(b, pos)
}

// Whatever limits the store's size, it is only full once most of it is packed, and it accepts records again
// after they are drained.
func TestRepackingOnFullDisk(t *testing.T) {
	for _, test := range []struct {
		name                 string
		slots                int64
		hasRun, isFileSystem bool
	}{
		{"max_bytes", 12, true, false}, {"max_bytes without Run", 12, false, false}, {"file system", 12, true, true},
		{"with a local reserve, without Run", minSlotsForReserve, false, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			runLong(t)
			slots := test.slots
			b, limit := newBacklog(t, slots, nil), slots*MinSegmentBytes
			if test.isFileSystem {
				b.slots, b.wrap = 10*slots, func(fsys vfs.FS) vfs.FS { return smallDisk{fsys, &limit} }
				b.restart(func() {})
			}
			for round := range 2 {
				before := len(b.batches)
				for err := error(nil); !errors.Is(err, ErrFull); {
					err = b.add()
					if test.hasRun && len(b.batches)%10 == 0 {
						b.maintain()
					}
					if total := b.Stats().TotalBytes; total > limit || (err != nil && !errors.Is(err, ErrFull)) {
						t.Fatalf("the files have %d of %d bytes, error %v", total, limit, err)
					}
				}
				if n := int64(len(b.batches) - before); n < limit/2/40 {
					t.Errorf("round %d: %d bytes took %d readings, want half of them packed with 40 bytes each", round, limit, n)
				}
				b.wantIntact()
				if start := b.first().StartOffset(); start > int64(before) {
					t.Fatalf("the log starts at %d, but only %d records were drained", start, before)
				}
				b.first().Release(b.first().EndOffset())
				b.clock.advance(time.Minute)
				b.maintain()
			}
		})
	}
}

// The whole store has been filled with sparse segments while repacking was
// failing.
func TestFullJournalIsRepacked(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 200, nil)
	b.faults.Inject(vfstest.Rule{Op: vfstest.OpCreate, Path: "*.pack.tmp"})
	for b.add() == nil {
	}
	if st := b.Stats(); !st.Full || !strings.Contains(st.RepackError, "input/output error") {
		t.Fatalf("stats are %+v, want a full store and the error of repacking", st)
	}
	b.slots-- // no slot is reserved for repacking
	b.restart(func() {
		for _, slot := range b.pool.spare[1:] {
			await.NoError(t, b.disk.Remove(b.pool.path(slot)))
		}
	})
	b.settle()
	b.trickle(100)
	if st := b.Stats(); st.Full || st.RepackError != "" || st.TotalBytes > st.MaxBytes/8 {
		t.Errorf("stats are %+v, want most of the disk freed", st)
	}
	b.cutPower(func() {})
	b.wantIntact()
	if unclean := b.Unclean(); len(unclean) > 0 {
		t.Errorf("%v are unclean: the deleted slots count as lost", unclean)
	}
}

// The limit is lowered far below the size of a full journal. After repacking, its records fit.
func TestLoweredLimitIsReachedByRepacking(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 400, nil)
	b.faults.Inject(vfstest.Rule{Op: vfstest.OpCreate, Path: "*.pack.tmp"})
	for b.add() == nil {
	}
	before := b.Stats().TotalBytes
	b.slots = 20
	b.restart(func() {})
	for range 60 { // with no other commits
		b.clock.advance(retentionInterval)
		if b.maintain(); b.Stats().TotalBytes > before+MinSegmentBytes {
			t.Fatalf("the store has grown from %d to %d bytes", before, b.Stats().TotalBytes)
		}
	}
	if st := b.Stats(); st.TotalBytes > st.MaxBytes {
		t.Errorf("stats are %+v, want the files within the limit", st)
	}
	b.trickle(100)
	b.cutPower(func() {})
	b.wantIntact()
}

// Each file operation in repacking fails in turn. Nothing is lost, the failure shows in Stats, and it clears
// when the disk recovers.
func TestFailedRepacking(t *testing.T) {
	runLong(t)
	for _, op := range []vfstest.Op{vfstest.OpCreate, vfstest.OpWrite, vfstest.OpSync, vfstest.OpRead, vfstest.OpRename, vfstest.OpSyncDir} {
		b := newBacklog(t, 64, nil)
		b.trickle(20)
		rule := vfstest.Rule{Op: op, Path: "*.pack*"}
		for range 200 {
			await.NoError(t, b.add())
		}
		if op == vfstest.OpSyncDir {
			rule.Path = "segments"
		}
		b.faults.Inject(rule)
		b.settle()
		if st := b.Stats(); st.RepackError == "" || st.RepackedSegments > 0 {
			t.Errorf("%s fails: stats are %+v, want an error and no freed segment", op, st)
		}
		b.faults.Clear()
		b.settle()
		if st := b.Stats(); st.RepackError != "" || st.RepackedSegments == 0 {
			t.Errorf("%s works again: stats are %+v, want freed segments", op, st)
		}
		b.wantIntact()
	}
}

// The report of a failure ends within seconds of its cause, unless the retries would wear the disk.
func TestRepackingIsRetriedSoon(t *testing.T) {
	for wasted, want := range map[int64]time.Duration{0: retentionInterval, 10 << 20: maxRepackRetry} {
		b := newBacklog(t, 64, nil)
		b.faults.Inject(vfstest.Rule{Op: vfstest.OpWrite, Path: "*.pack.tmp"})
		b.trickle(200)
		b.settle()
		b.clock.advance(repackDelay)
		b.maintain()
		if wasted > 0 { // the packs of this test are small
			b.repacker.lastFileBytes = wasted
			b.repacker.recordResult(t.Context(), syscall.EIO)
		}
		b.faults.Clear()
		var took time.Duration
		for ; b.Stats().RepackError != "" && took < time.Hour; took += time.Second {
			b.clock.advance(time.Second)
			b.maintain()
		}
		if took != want {
			t.Errorf("an attempt wastes %d bytes: the failure is reported for another %s, want %s", wasted, took, want)
		}
	}
}

// A failure is no longer reported once the records that could not be repacked have expired.
func TestRepackingFailureEndsWithBacklog(t *testing.T) {
	b := newBacklog(t, 64, func(c *metadata.StreamConfig) { c.RetentionTime = time.Minute })
	b.faults.Inject(vfstest.Rule{Op: vfstest.OpCreate, Path: "*.pack.tmp"})
	b.trickle(200)
	b.settle()
	if b.Stats().RepackError == "" {
		t.Fatal("no failure is reported")
	}
	b.first().Release(b.first().EndOffset())
	b.settle()
	if failure := b.Stats().RepackError; failure != "" {
		t.Errorf("without a backlog, the store still reports %q", failure)
	}
}

// A disk that filled up while repacking was failing accepts records again within seconds of recovering.
func TestFullDiskRetriesRepackingSoon(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 32, nil)
	b.faults.Inject(vfstest.Rule{Op: vfstest.OpCreate, Path: "*.pack.tmp"})
	for b.add() == nil {
	}
	b.faults.Clear()
	b.clock.advance(retentionInterval)
	b.maintain()
	await.NoError(t, b.add())
}

// The power is cut right after packed records are truncated, so the truncation is recorded only in its frame.
// The truncated records must stay hidden after later restarts too, which no longer replay that frame.
func TestPackTruncationSurvivesTwoRestarts(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 64, nil)
	b.trickle(200)
	b.settle()
	const end = 50
	if !b.first().isPacked(offsets{0, end + 1}) {
		t.Fatal("the records are not packed")
	}
	_, err := b.Commit(Entry{Log: b.first(), Truncate: true, Offset: end})
	await.NoError(t, err)
	b.batches = b.batches[:end]
	b.cutPower(func() {})
	for range 40 { // more than a segment
		await.NoError(t, b.add())
	}
	b.restart(func() {})
	b.wantIntact()
}

// flippingDisk silently flips a bit in the first block of each packed file.
type flippingDisk struct{ vfs.FS }

func (d flippingDisk) Create(name string) (vfs.File, error) {
	f, err := d.FS.Create(name)
	if err == nil && strings.Contains(name, packSuffix) {
		f = flippingFile{f}
	}
	return f, err
}

type flippingFile struct{ vfs.File }

func (f flippingFile) WriteAt(b []byte, pos int64) (int, error) {
	b = slices.Clone(b)
	if pos == packed.HeaderLen {
		b[len(b)-1] ^= 1
	}
	return f.File.WriteAt(b, pos)
}

func TestPackIsReadBackBeforeSegmentsAreFreed(t *testing.T) {
	b := newBacklog(t, 64, nil)
	b.wrap = func(fsys vfs.FS) vfs.FS { return flippingDisk{fsys} }
	b.restart(func() {})
	b.trickle(200)
	b.settle()
	if st := b.Stats(); !strings.Contains(st.RepackError, "can't be read back") || st.PackedFiles > 0 {
		t.Errorf("stats are %+v, want an error and no packed file", st)
	}
	b.wantIntact()
}

// An unreadable segment is not repacked, since the disk may recover. The other segments are.
func TestUnreadableSegmentStays(t *testing.T) {
	b := newBacklog(t, 64, nil)
	for range 200 {
		await.NoError(t, b.add())
	}
	bad := b.segments.from(1, 3)
	b.faults.Inject(vfstest.Rule{Op: vfstest.OpRead, Path: slotName(bad.slot)})
	b.settle()
	if st := b.Stats(); b.segments.get(bad.id) == nil || st.RepackedSegments < 8 {
		t.Fatalf("stats are %+v, want all but the unreadable and the newest segments repacked", st)
	}
	written := b.Stats().RepackWritten
	if b.settle(); b.Stats().RepackWritten != written {
		t.Error("the retries write to the disk")
	}
	b.faults.Clear()
	if b.settle(); b.segments.get(bad.id) != nil {
		t.Error("the segment is not repacked when it can be read again")
	}
	b.wantIntact()
}

// Repacking retries unreadable segments only rarely, so it must not keep a report of them alive.
func TestReadErrorsInRepackingEndWithTheirCause(t *testing.T) {
	b := newBacklog(t, 64, nil)
	for range 200 {
		await.NoError(t, b.add())
	}
	b.faults.Inject(vfstest.Rule{Op: vfstest.OpRead, Path: "0*"})
	if b.settle(); len(b.Stats().Unreadable) == 0 {
		t.Fatal("the unreadable records are not reported")
	}
	b.faults.Clear()
	b.recheckUnreadable()
	if st := b.Stats(); st.RepackError != "" || len(st.Unreadable) > 0 {
		t.Errorf("the disk works again, but the store reports %q and %q", st.RepackError, st.Unreadable)
	}
}

// The disk acknowledges the syncs of new packs but loses their data in a power cut, while keeping later
// commits.
func TestIgnoredSyncOfPack(t *testing.T) {
	runLong(t)
	for name, lose := range map[string]func(b *backlog, path string, size int64){
		"its name":  func(b *backlog, path string, _ int64) { await.NoError(b.t, b.disk.Remove(path)) },
		"all of it": func(b *backlog, path string, size int64) { b.overwrite(path, 0, make([]byte, size)) },
		"its blocks": func(b *backlog, path string, size int64) {
			b.overwrite(path, packed.HeaderLen, make([]byte, size-packed.HeaderLen))
		},
	} {
		for _, settled := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", settled ", settled), func(t *testing.T) {
				b := newBacklog(t, 64, nil)
				b.trickle(300)
				b.settle()
				old := packFiles(t, b.Store)
				for range 100 {
					await.NoError(t, b.add())
				}
				b.maintain()
				if settled {
					b.clock.advance(settleTime)
				}
				b.trickle(20)
				b.maintain()
				b.cutPower(func() {
					for _, path := range packFiles(t, b.Store) {
						if !slices.Contains(old, path) {
							var size int64
							await.NoError(t, withFile(b.disk, path, func(_ vfs.File, n int64) error { size = n; return nil }))
							lose(b, path, size)
						}
					}
				})
				if !settled { // the old copies are still there
					b.settle()
					b.restart(func() {})
					b.wantIntact()
					if r := b.verify(); len(r.Problems) > 0 || len(b.Unclean()) > 0 {
						t.Errorf("problems %q, unclean %v; want none", r.Problems, b.Unclean())
					}
					return
				}
				lost := b.lost()
				first, _, ok, err := b.first().Hole(0)
				if len(lost) == 0 {
					t.Fatal("no records are lost")
				}
				if !ok || first != lost[0].first {
					t.Fatalf("Hole returns %d, %t, %v; want the start of %v", first, ok, err, lost)
				}
				if !slices.Contains(b.Unclean(), pid(0)) {
					t.Fatalf("the unclean partitions are %v, want %v among them", b.Unclean(), pid(0))
				}
				if !b.Log(pid(0)).HasOnlyPackDamage() {
					t.Error("HasOnlyPackDamage is false, although the journal is intact")
				}
				b.repair(lost...)
				b.wantIntact()
			})
		}
	}
}

// verify returns what `cistern check` finds.
func (b *backlog) verify() (r VerifyReport) {
	b.restart(func() { r = verifyStore(b.t, b.disk, "store") })
	return r
}

// Bit rot in a pack loses the records of one block, which are reported with their offsets. A replica repairs
// them, and the pack is then rewritten.
func TestBitRotInPack(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 64, nil)
	b.trickle(3000)
	b.settle()
	p := b.first().packsIn(allOffsets)[0]
	index, err := b.packReader.blocksOf(p.pack)
	await.NoError(t, err)
	block, path := index[2], b.pool.pathOf(p.name)
	b.restart(func() {
		b.overwrite(path, 20, []byte{0xff})
		b.overwrite(path, int64(block.Pos)+100, []byte("rot"))
		b.overwrite(path, int64(p.IndexPos)+5, []byte("rot"))
	})
	want := offsets{block.First, block.Next}
	if lost := b.lost(); !slices.Equal(lost, []offsets{want}) {
		t.Fatalf("lost ranges are %v, want %v", lost, want)
	}
	r := b.verify()
	text := fmt.Sprintf("a/0: records %d to %d can't be read (%s", want.first, want.next-1, p.name)
	if len(r.Problems) != 1 || !strings.HasPrefix(r.Problems[0], text) || r.Partitions["a/0"].Missing != want.next-want.first {
		t.Errorf("problems %q, partitions %+v; want one that begins with %q", r.Problems, r.Partitions, text)
	}
	b.trickle(500) // the damaged pack is not merged and does not block repacking
	b.repair(want)
	if r := b.verify(); len(r.Problems) > 0 || len(r.Repaired) == 0 {
		t.Errorf("after the repair: problems %q, repaired %q", r.Problems, r.Repaired)
	}
	b.settle()
	b.wantIntact()
	if r := b.verify(); len(r.Problems)+len(r.Repaired) > 0 || b.Stats().Patches > 0 || slices.Contains(packFiles(t, b.Store), path) {
		t.Errorf("problems %q, repaired %q, %d patches; want the damaged file replaced", r.Problems, r.Repaired, b.Stats().Patches)
	}
}

// A pack that has lost only its index loses no records, and is rewritten without help from a replica.
func TestPackWithoutIndexIsRewritten(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 64, nil)
	b.trickle(1000)
	b.settle()
	p := b.first().packsIn(allOffsets)[0]
	b.restart(func() { b.overwrite(b.pool.pathOf(p.name), int64(p.IndexPos)+5, []byte("rot")) })
	if r := b.verify(); len(r.Problems) > 0 || len(r.Repaired) != 1 {
		t.Errorf("problems %q, repaired %q; want only a note about %s", r.Problems, r.Repaired, p.name)
	}
	b.wantIntact()
	b.settle()
	if r := b.verify(); len(r.Problems)+len(r.Repaired) > 0 {
		t.Errorf("problems %q, repaired %q; want the file rewritten", r.Problems, r.Repaired)
	}
	b.wantIntact()
}

// Whichever packed file is missing, every Open reports its records as lost rather than expired.
func TestMissingPackIsReported(t *testing.T) {
	runLong(t)
	for _, which := range []string{"first", "middle", "last"} {
		b := newBacklog(t, 64, nil)
		b.trickle(4000)
		b.settle()
		b.settle() // its own commits may have sealed a segment, which still duplicates the last pack
		packs := b.first().packsIn(allOffsets)
		p := packs[map[string]int{"first": 0, "middle": 1, "last": len(packs) - 1}[which]]
		b.restart(func() { await.NoError(t, b.disk.Remove(b.pool.pathOf(p.name))) })
		for range 2 {
			await.NoError(t, errors.Join(b.SetWithoutReplicas(), b.findLosses()))
			losses := b.Losses()
			if len(losses) != 1 || losses[0].First != p.First || losses[0].Last != p.Next-1 {
				t.Fatalf("%s file: got the losses %+v, want the records %d to %d", which, losses, p.First, p.Next-1)
			}
			if len(b.Damage()) != 1 {
				t.Fatalf("%s file: got the damage %q, want one entry", which, b.Damage())
			}
			if lost := b.lost(); !slices.Equal(lost, []offsets{p.offsets}) {
				t.Fatalf("%s file: lost ranges are %v, want %v", which, lost, p.offsets)
			}
			b.restart(func() {})
		}
	}
}

// The journal is only a few files. Losing them loses their own records, but not the rest of the backlog.
func TestPacksOutliveTheJournal(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 64, nil)
	b.trickle(2000)
	end := b.first().packs.end
	b.restart(func() {
		names, err := b.disk.List(b.cfg.segmentDir())
		await.NoError(t, err)
		for _, name := range names {
			if strings.HasSuffix(name, slotSuffix) {
				await.NoError(t, b.disk.Remove(filepath.Join(b.cfg.segmentDir(), name)))
			}
		}
	})
	await.NoError(t, errors.Join(b.SetWithoutReplicas(), b.findLosses()))
	losses := b.Losses()
	if len(losses) != 1 || losses[0].First != end || losses[0].Last != 1999 {
		t.Errorf("got the losses %+v, want the records %d to 1999", losses, end)
	}
	if b.first().LastEpoch() != 0 {
		t.Errorf("b.first().LastEpoch() = %v, want 0", b.first().LastEpoch())
	}
	b.batches = b.batches[:end]
	b.trickle(100)
	b.restart(func() {})
	if b.wantIntact(); b.first().StartOffset() != 0 {
		t.Errorf("the log starts at %d, want 0", b.first().StartOffset())
	}
}

// Records inside a pack expire on time, and only once they have been drained.
func TestRetentionInPacks(t *testing.T) {
	runLong(t)
	const retention = 2000 // in seconds, which equals the number of records
	b := newBacklog(t, 64, func(c *metadata.StreamConfig) { c.RetentionTime = retention * time.Second })
	b.trickle(3000)
	if start := b.first().StartOffset(); start != 0 {
		t.Fatalf("the log starts at %d before the drain, want 0", start)
	}
	b.first().Release(500)
	if b.maintain(); b.first().StartOffset() > 500 || b.first().StartOffset() < 400 {
		t.Fatalf("the log starts at %d, want a little below the 500 drained records", b.first().StartOffset())
	}
	for range 30 {
		b.trickle(100)
		b.first().Release(b.first().EndOffset())
		b.maintain()
		if kept := b.first().EndOffset() - b.first().StartOffset(); kept < retention || kept > retention*11/10 {
			t.Fatalf("the log has %d records, want a little more than %d", kept, retention)
		}
	}
	start := b.first().StartOffset()
	b.restart(func() {})
	if b.wantIntact(); b.first().StartOffset() != start || b.first().Dropped() != 0 {
		t.Errorf("after a restart the log starts at %d with %d dropped records, want %d and none", b.first().StartOffset(), b.first().Dropped(), start)
	}
	deleted, ok := b.first().DeletedBefore()
	if age := b.cfg.Clock.Wall().Sub(deleted).Seconds(); !ok || age < retention || age > retention*11/10 {
		t.Errorf("after a restart the newest deleted record counts as %v s old (known: %v), want a little more than %d", age, ok, retention)
	}
	b.first().Release(b.first().EndOffset())
	b.clock.advance(retention * time.Second)
	if b.settle(); len(packFiles(t, b.Store)) > 0 {
		t.Errorf("%v are left when all records have expired", packFiles(t, b.Store))
	}
}

// An expired pack is kept until the log's new start offset is durable. Otherwise its records would count as
// lost after a power cut.
func TestExpiredPackWaitsForStartOffset(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 64, nil)
	b.trickle(1000)
	b.settle()
	b.first().Release(b.first().packs.end)
	b.clock.advance(metadata.DefaultStreamConfig("a").RetentionTime)
	if b.applyRetention(); b.first().StartOffset() == 0 {
		t.Fatal("nothing has expired")
	}
	b.pool.removeFreedPacks()
	b.cutPower(func() {})
	if b.wantIntact(); len(b.Damage()) > 0 {
		t.Errorf("damage %q, want none", b.Damage())
	}
}

// A stream that may drop its backlog is first repacked, and only then drops and counts its oldest records.
func TestDropOldestInPacks(t *testing.T) {
	runLong(t)
	for name, change := range map[string]func(*metadata.StreamConfig){
		"when full":       func(c *metadata.StreamConfig) { c.WhenFull = metadata.DropOldest },
		"retention bytes": func(c *metadata.StreamConfig) { c.DropUndrained, c.RetentionBytes = true, 4*MinSegmentBytes },
	} {
		b := newBacklog(t, 10, change)
		b.trickle(25_000)
		b.restart(func() {})
		g := b.first()
		if kept := g.EndOffset() - g.StartOffset(); kept < 4000 || g.Dropped() == 0 || g.Dropped() != g.StartOffset() {
			t.Errorf("%s: the log has %d records starting at %d, and %d count as dropped", name, kept, g.StartOffset(), g.Dropped())
		}
		b.wantIntact()
	}
}

// A stream that exceeds its size limit drops the oldest records evenly from all its partitions.
func TestRetentionBytesAcrossPartitions(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 64, func(c *metadata.StreamConfig) { c.Partitions, c.DropUndrained, c.RetentionBytes = 4, true, 100<<10 })
	for i := range 16_000 {
		b.clock.advance(time.Second)
		mustAppend(t, b.Logs()[i%4], reading(i))
		if i%10 == 0 {
			b.maintain()
		}
	}
	var starts []int64
	for _, g := range b.Logs() {
		starts = append(starts, g.StartOffset())
	}
	if slices.Min(starts) == 0 || slices.Max(starts)-slices.Min(starts) > 100 {
		t.Errorf("the logs start at %v, want them within a block or two of each other", starts)
	}
}

// After restarts in quick succession, Open finds packs alongside the segments and packs they replace. These
// records must be neither counted twice nor rewritten, and an idle store must remove the old copies.
func TestRestartsDuringRepacking(t *testing.T) {
	b := newBacklog(t, 64, nil)
	for len(b.first().packs.retired) == 0 {
		await.NoError(t, b.add())
		b.maintain()
	}
	b.restart(func() {})
	b.maintain() // everything left is repacked after a restart
	size, usage := b.first().Bytes(), b.first().storedBytes()
	for range 5 {
		b.restart(func() {})
		if got, stored := b.first().Bytes(), b.first().storedBytes(); math.Abs(float64(got)/float64(size)-1) > 0.02 || stored > usage*2 {
			t.Fatalf("after a restart the log has %d bytes, %d on disk; before it had %d and %d", got, stored, size, usage)
		}
		if b.maintain(); b.Stats().RepackWritten > 0 {
			t.Fatal("the same records were repacked again after a restart")
		}
	}
	b.clock.advance(settleTime)
	if b.maintain(); len(packFiles(t, b.Store)) != len(b.first().packs.live) {
		t.Errorf("the files are %v, want only the %d that are in use", packFiles(t, b.Store), len(b.first().packs.live))
	}
	b.wantIntact()
}

// Even the smallest store repacks, and holds about as much as Usage predicts.
func TestSmallestStore(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 4, nil)
	for b.add() == nil {
		b.maintain()
	}
	b.maintain()
	if st, u := b.Stats(), b.Usage(); st.TotalBytes > st.MaxBytes || u.BacklogBytes < u.CapacityBytes*8/10 {
		t.Errorf("%d readings; stats %+v, usage %+v", len(b.batches), st, u)
	}
	b.first().Release(b.first().EndOffset())
	b.maintain()
	b.trickle(100)
	b.wantIntact()
}

func TestOffsetForTimeInPacks(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 64, nil)
	b.trickle(5000)
	b.restart(func() {})
	const blockRecords = 60
	for _, want := range []int64{0, 1, 777, 2500, 4900, 4999} {
		h, err := batch.ParseHeader(b.batches[want])
		await.NoError(t, err)
		for _, from := range []int64{0, want} {
			if got := b.first().OffsetForTime(from, h.MaxTimestamp); got > want || got < max(from, want-blockRecords) {
				t.Errorf("search for the time of record %d starting at %d: got offset %d", want, from, got)
			}
		}
	}
}

// Readers get every batch while Run repacks, merges and frees, and while slots are reused.
func TestReadersDuringRepacking(t *testing.T) {
	t.Parallel()
	b := newBacklog(t, 16, nil)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { await.NoError(t, b.Run(ctx)) })
	g := b.first()
	for seed := range uint64(3) {
		running.Go(func() {
			for rng := rand.New(rand.NewPCG(seed, 0)); ctx.Err() == nil; {
				end := g.HighWatermark()
				at := max(0, end-1-rng.Int64N([]int64{50, 300, 3000}[seed]))
				raw, err := g.ReadPaced(at, nil, 2000)
				for h, one := range batch.All(raw) {
					if h.BaseOffset != at || !bytes.Contains(one, []byte(reading(int(at)))) {
						err = fmt.Errorf("got the wrong batch or wrong bytes, at offset %d", h.BaseOffset)
					}
					at++
				}
				if err != nil || (len(raw) == 0 && end > 0) {
					t.Errorf("read at %d: %d bytes, error %v", at, len(raw), err)
					return
				}
			}
		})
	}
	for i := 0; i < 1000 && !t.Failed(); i++ {
		await.NoError(t, b.add())
	}
	stop()
	running.Wait()
	b.wantIntact()
}

// Usage predicts how many more readings will fit, before and after repacking and whether or not they are
// drained.
func TestUsagePredictsCapacity(t *testing.T) {
	runLong(t)
	b := newBacklog(t, 24, nil)
	perReading := func(n int) float64 {
		before := b.Usage().AddedBytes
		b.trickle(n)
		return float64(b.Usage().AddedBytes-before) / float64(n)
	}
	perReading(300)
	b.first().Release(300)
	if u := b.Usage(); u.BacklogBytes != 0 {
		t.Errorf("without a backlog: %+v", u)
	}
	size := perReading(3000)
	u, before := b.Usage(), len(b.batches)
	predicted := float64(u.CapacityBytes-u.BacklogBytes) / size
	for b.add() == nil {
		if len(b.batches)%10 == 0 {
			b.maintain()
		}
	}
	if got := float64(len(b.batches) - before); math.Abs(got/predicted-1) > 0.2 {
		t.Errorf("%.0f more readings fit, but the prediction was %.0f", got, predicted)
	}
	if u := b.Usage(); u.BacklogBytes < u.CapacityBytes*95/100 {
		t.Errorf("when the store is full: %+v", u)
	}
}
