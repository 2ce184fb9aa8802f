package segstore

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs/vfstest"
)

// faultyStore opens a store with stream "a" on a file system that supports fault injection.
func faultyStore(t *testing.T) (*Store, *vfstest.Faulty, *Log) {
	t.Helper()
	f := vfstest.NewFaulty(vfstest.NewPowerCut())
	cfg := crashConfig(f)
	s := openWithStream(t, cfg, 1)
	t.Cleanup(func() { s.Close() })
	return s, f, s.Log(metadata.PartitionID{Stream: "a"})
}

// A write or sync fails once and would succeed if retried. No record may be acknowledged until the journal's
// tail has been read back, and no acknowledged record may be lost.
func TestSyncErrorFailsLane(t *testing.T) {
	for _, op := range []vfstest.Op{vfstest.OpSync, vfstest.OpWrite} {
		t.Run(string(op), func(t *testing.T) {
			s, f, g := faultyStore(t)
			var confirmed []string
			for i := range 5 {
				v := fmt.Sprint("before", i)
				mustAppend(t, g, v)
				confirmed = append(confirmed, v)
			}
			f.Inject(vfstest.Rule{Op: op, Path: "*.seg", Fail: 1, Err: syscall.EIO})
			if err := appendValue(s, g, t, "lost"); !errors.Is(err, ErrFailed) || !errors.Is(err, syscall.EIO) {
				t.Fatalf("append while a %s fails: %v, want ErrFailed and EIO", op, err)
			}
			for range 3 {
				if err := appendValue(s, g, t, "too early"); !errors.Is(err, ErrFailed) {
					t.Fatalf("append before the log was read back: %v, want ErrFailed", err)
				}
			}
			if st := s.Stats(); !st.Failed || !strings.Contains(st.FailureReason, ".seg: ") || g.Condition() != Failed {
				t.Errorf("condition %v, stats %+v; want failed, with the file in the reason", g.Condition(), st)
			}
			s.lanes[1].repair()
			for i := range 5 {
				v := fmt.Sprint("after", i)
				if err := appendValue(s, g, t, v); err != nil {
					t.Fatalf("append after the repair: %v", err)
				}
				confirmed = append(confirmed, v)
			}
			check := func() {
				t.Helper()
				if got := readValues(t, g, 0); !slices.Equal(got, confirmed) {
					t.Fatalf("read %v, want %v", got, confirmed)
				}
			}
			check()
			if d := s.Damage(); len(d) > 0 {
				t.Errorf("damage %v, want none", d)
			}
			s.Close()
			s = openStore(t, crashConfig(f))
			defer s.Close()
			g = s.Log(g.Partition())
			check()
		})
	}
}

// If a disk fails every operation, the lane stays in the failed state until the disk works again.
func TestDeadDiskStaysFailed(t *testing.T) {
	s, f, g := faultyStore(t)
	mustAppend(t, g, "kept")
	for _, op := range []vfstest.Op{vfstest.OpSync, vfstest.OpWrite, vfstest.OpRead, vfstest.OpCreate} {
		f.Inject(vfstest.Rule{Op: op, Path: "*.seg*", Err: syscall.EIO})
	}
	for range 3 {
		if err := appendValue(s, g, t, "no"); !errors.Is(err, ErrFailed) {
			t.Fatalf("append to a dead disk: %v, want ErrFailed", err)
		}
		s.lanes[1].repair()
	}
	if _, err := g.Read(0, nil, 100); err == nil {
		t.Error("read from a dead disk: no error")
	}
	f.Clear()
	s.lanes[1].repair()
	if err := appendValue(s, g, t, "again"); err != nil {
		t.Fatalf("append after the disk came back: %v", err)
	}
	if got := readValues(t, g, 0); !slices.Equal(got, []string{"kept", "again"}) {
		t.Errorf("read %v, want kept and again", got)
	}
}

// The disk fails every commit for a while, so each repair takes another slot. Afterward the store must get
// all its space back, and a power cut must lose nothing.
func TestFailedCommitsCostNoSpace(t *testing.T) {
	capacity := func(t *testing.T, failures int, rules ...vfstest.Rule) int {
		disk := vfstest.NewPowerCut()
		f := vfstest.NewFaulty(disk)
		s := openWithStream(t, crashConfig(f), 1)
		defer s.Close()
		g := s.Log(metadata.PartitionID{Stream: "a"})
		s.pool.refill(t.Context(), math.MaxInt)
		acked := []string{"before"}
		mustAppend(t, g, acked[0])
		for _, r := range rules {
			f.Inject(r)
		}
		for range failures {
			if err := appendValue(s, g, t, "lost"); !errors.Is(err, ErrFailed) {
				t.Fatalf("append to a failing disk: %v, want ErrFailed", err)
			}
			g.lane.repair()
		}
		f.Clear()
		g.lane.repair()
		for v := noise(4000); appendValue(s, g, t, v) == nil; v = noise(4000) {
			acked = append(acked, v)
		}
		after := openStore(t, crashConfig(disk.Crash(1, vfstest.Tear{})))
		defer after.Close()
		if got := readValues(t, after.Log(g.Partition()), 0); !slices.Equal(got, acked) || len(after.Damage()) > 0 {
			t.Errorf("after a power cut: damage %v; records (-want +got):\n%s", after.Damage(), cmp.Diff(acked, got))
		}
		return len(acked)
	}
	whole := capacity(t, 0)
	for name, rules := range map[string][]vfstest.Rule{
		"writes":           {{Op: vfstest.OpWrite, Path: "0*"}},
		"syncs":            {{Op: vfstest.OpSync, Path: "0*"}},
		"full file system": {{Op: vfstest.OpWrite, Path: "*.tmp", Err: syscall.ENOSPC}, {Op: vfstest.OpSync, Path: "*.seg"}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := capacity(t, 50, rules...); got < whole*2/3 { // the segment with the first failure stays almost empty
				t.Errorf("the store holds %d records after the failures, and %d without", got, whole)
			}
		})
	}
}

// One lane lists the live segments while another lane's first commits fail, so the IDs of those segments are
// not in any file. If they were reused after a restart, the list would imply that the new segments have
// expired.
func TestListedSegmentIDsAreNotReused(t *testing.T) {
	disk := vfstest.NewPowerCut()
	f := vfstest.NewFaulty(disk)
	s := openWithStream(t, crashConfig(f), 1)
	defer s.Close()
	alarms := testStream("b", 1)
	alarms.Lane = "alarm"
	await.NoError(t, s.PutStream(alarms))
	a, b := s.Log(metadata.PartitionID{Stream: "a"}), s.Log(metadata.PartitionID{Stream: "b"})
	acked := []string{"first"}
	mustAppend(t, a, acked[0])
	mustAppend(t, b, "alarm")
	s.pool.refill(t.Context(), 4)
	for range 3 {
		f.Inject(vfstest.Rule{Op: vfstest.OpWrite, Path: "*.seg"})
		if err := appendValue(s, a, t, "lost"); !errors.Is(err, ErrFailed) {
			t.Fatalf("append to a failing disk: %v, want ErrFailed", err)
		}
		f.Clear()
		a.lane.repair()
	}
	s.pool.freePack(fileName{1, ".pack"}, 0, func() {}) // waits for a list of live segments
	b.lane.writeMu.Lock()
	await.NoError(t, b.lane.listLive())
	b.lane.writeMu.Unlock()

	s = openStore(t, crashConfig(disk.Crash(1, vfstest.Tear{})))
	for range 12 {
		acked = append(acked, noise(10000))
		mustAppend(t, s.Log(a.Partition()), acked[len(acked)-1])
	}
	s = reopen(t, s)
	defer s.Close()
	if got := readValues(t, s.Log(a.Partition()), 0); !slices.Equal(got, acked) {
		t.Errorf("records (-want +got):\n%s", cmp.Diff(acked, got))
	}
}

// When space runs out, at the configured limit or on the disk, appends are rejected and no record is lost.
// Once records are drained, their space is reused.
func TestFullDisk(t *testing.T) {
	for _, c := range []struct {
		name string
		full func(*vfstest.Faulty)
	}{
		{"configured limit", func(*vfstest.Faulty) {}},
		{"ENOSPC", func(f *vfstest.Faulty) {
			f.Inject(vfstest.Rule{Op: vfstest.OpWrite, Path: "*.seg.tmp", Err: syscall.ENOSPC})
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, f, g := faultyStore(t)
			var confirmed []string
			fill := func() error {
				for i := range 1000 {
					v := noise(20000)
					if err := appendValue(s, g, t, v); err != nil {
						return err
					}
					confirmed = append(confirmed, v)
					if i == 4 {
						c.full(f)
					}
				}
				return nil
			}
			if err := fill(); !errors.Is(err, ErrFull) {
				t.Fatalf("filled: %v, want ErrFull", err)
			}
			if g.Condition() != Full || !s.Stats().Full {
				t.Errorf("condition %v, Stats().Full %v; want Full and true", g.Condition(), s.Stats().Full)
			}
			if got := readValues(t, g, 0); len(got) != len(confirmed) {
				t.Fatalf("read %d records, want %d", len(got), len(confirmed))
			}
			before := len(confirmed)
			g.Release(int64(before) - 3) // the uplink is back
			s.applyRetention()
			s.reopenLanes()
			if g.Condition() != Ready {
				t.Fatal("the lane is still full after its records were drained")
			}
			if err := fill(); !errors.Is(err, ErrFull) {
				t.Fatalf("filled again: %v, want ErrFull", err)
			}
			if len(confirmed) == before {
				t.Error("no record was accepted after the drain")
			}
			if start := g.StartOffset(); start == 0 || start > int64(before)-3 {
				t.Errorf("the log starts at %d, want 1 to %d", start, before-3)
			}
			if g.Dropped() != 0 {
				t.Errorf("%d records count as dropped, want none: they were drained", g.Dropped())
			}
		})
	}
}

// The disk is full and a stream may drop its oldest records. Dropped records are counted, even across
// restarts, and higher-priority lanes get their space.
func TestDropOldestCountsEveryRecord(t *testing.T) {
	p := vfstest.NewPowerCut()
	s := openStore(t, crashConfig(p))
	bulk, alarm := testStream("bulk", 1), testStream("alarm", 1)
	bulk.Lane, bulk.WhenFull = "bulk", metadata.DropOldest
	alarm.Lane = "alarm"
	await.NoError(t, errors.Join(s.PutStream(bulk), s.PutStream(alarm)))
	b, a := s.Log(metadata.PartitionID{Stream: "bulk"}), s.Log(metadata.PartitionID{Stream: "alarm"})
	for range 40 {
		mustAppend(t, b, noise(28000))
	}
	if b.Dropped() == 0 || b.Dropped() != b.StartOffset() {
		t.Errorf("%d records dropped, want %d: the log's start", b.Dropped(), b.StartOffset())
	}
	n := 0
	for ; n < 100; n++ {
		if err := appendValue(s, a, t, noise(28000)); err != nil {
			if !errors.Is(err, ErrFull) {
				t.Fatal(err)
			}
			break
		}
	}
	if n < 10 {
		t.Errorf("%d alarms were accepted, want 10 or more: the bulk lane was not freed for them", n)
	}
	if a.StartOffset() != 0 || int(a.EndOffset()) != n {
		t.Errorf("the alarm log has %d to %d, want 0 to %d", a.StartOffset(), a.EndOffset(), n)
	}
	dropped, at, start := b.Dropped(), b.droppedAt, b.StartOffset()
	s.Close()
	s = openStore(t, crashConfig(p))
	defer s.Close()
	if b = s.Log(b.Partition()); b.Dropped() != dropped || b.droppedAt != at || b.StartOffset() != start {
		t.Errorf("after a restart: got %d dropped at %d, start %d; want %d, %d, %d", b.Dropped(), b.droppedAt, b.StartOffset(), dropped, at, start)
	}
}

// When a batch is damaged on disk, the reader gets an error with its offsets and can read all other records.
func TestDamagedBatchIsReported(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 1)
	defer s.Close()
	g := s.Log(metadata.PartitionID{Stream: "a"})
	for i := range 40 {
		mustAppend(t, g, fmt.Sprint(i), fmt.Sprint(i))
	}
	seg := s.segments.from(1, 0)
	flipBit(t, s.pool.path(seg.slot), 6*4096+90)
	var found *CorruptError
	var values int
	for offset := int64(0); offset < g.HighWatermark(); {
		buf, err := g.Read(offset, nil, 300)
		if errors.As(err, &found) {
			offset = found.LastOffset + 1
			continue
		}
		await.NoError(t, err)
		next := offset
		for _, r := range offsetsOf(t, buf) {
			if r >= offset {
				values++
				next = r + 1
			}
		}
		offset = next
	}
	wantError := &CorruptError{Stream: "a", FirstOffset: 8, LastOffset: 9, File: slotName(seg.slot)}
	if diff := cmp.Diff(wantError, found, cmpopts.IgnoreFields(CorruptError{}, "Partition", "Position", "Cause")); diff != "" {
		t.Errorf("error (-want +got):\n%s", diff)
	}
	if values != 78 {
		t.Errorf("%d records read, want 78", values)
	}
}

// The disk loses the header page of the newest segment, or both header and footer of an older one. The first
// commit carries the same information, so all records remain readable.
func TestLostHeader(t *testing.T) {
	for _, newest := range []bool{true, false} {
		cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
		s := openWithStream(t, cfg, 1)
		g := s.Log(metadata.PartitionID{Stream: "a"})
		for i := range 40 {
			mustAppend(t, g, fmt.Sprint(i))
		}
		seg := s.lanes[1].active
		if !newest {
			seg = s.segments.from(1, 2)
		}
		s.Close()
		flipBit(t, s.pool.path(seg.slot), 30)
		flipBit(t, s.pool.path(seg.slot), MinSegmentBytes-5)
		s = openStore(t, cfg)
		if got := readValues(t, s.Log(g.Partition()), 0); len(got) != 40 || got[39] != "39" {
			t.Errorf("newest %v: %d records read, want all 40", newest, len(got))
		}
		s.Close()
	}
}

// The disk loses the newest segment's first commit, which holds the snapshot. The previous segment's snapshot
// is used instead, so no record is lost.
func TestLostSnapshot(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 3)
	quiet := s.Log(metadata.PartitionID{Stream: "a", Partition: 2})
	mustAppend(t, quiet, "old")
	const records = 50
	for i := range records {
		mustAppend(t, s.Log(metadata.PartitionID{Stream: "a", Partition: int32(i % 2)}), fmt.Sprint(i))
	}
	newest := s.lanes[1].active
	if newest.id < 3 || newest.firstSeq+3 > s.lanes[1].seq {
		t.Fatalf("segment %d begins with commit %d of %d: the test needs a third segment with several commits", newest.id, newest.firstSeq, s.lanes[1].seq-1)
	}
	s.Close()
	flipBit(t, s.pool.path(newest.slot), 4096+60)
	s = openStore(t, cfg)
	defer s.Close()
	if d := s.Damage(); len(d) == 0 {
		t.Error("no damage is reported, want the lost commit")
	}
	if got := readValues(t, s.Log(quiet.Partition()), 0); !slices.Equal(got, []string{"old"}) {
		t.Errorf("partition 2 has %v, want [old]", got)
	}
	read, lost := 0, int64(0)
	for p := range int32(2) {
		g := s.Log(metadata.PartitionID{Stream: "a", Partition: p})
		if g.EndOffset() != records/2 {
			t.Errorf("partition %d ends at %d, want %d", p, g.EndOffset(), records/2)
		}
		for offset := int64(0); offset < g.EndOffset(); {
			buf, err := g.Read(offset, nil, 1<<10)
			if c := (*CorruptError)(nil); errors.As(err, &c) {
				lost += c.LastOffset - c.FirstOffset + 1
				offset = c.LastOffset + 1
				continue
			} else if err != nil {
				t.Fatal(err)
			}
			n := int64(len(offsetsOf(t, buf)))
			read, offset = read+int(n), offset+n
		}
	}
	if lost > 0 || read != records {
		t.Errorf("%d records read and %d lost, want %d and none", read, lost, records)
	}
}

// A segment with batches from an unknown partition is never freed.
func TestUnknownPartitionIsKept(t *testing.T) {
	s, _, g := faultyStore(t)
	for i := range 20 {
		mustAppend(t, g, fmt.Sprint(i))
	}
	g.Release(20)
	seg := s.segments.from(1, 0)
	s.mu.Lock()
	delete(s.refs, g.ref)
	s.mu.Unlock()
	if s.freeSegment(seg, allowReleased) {
		t.Error("a segment with batches of an unknown partition was freed")
	}
	s.mu.Lock()
	s.refs[g.ref] = g
	s.mu.Unlock()
	if !s.freeSegment(seg, allowReleased) {
		t.Error("a segment with drained batches of a known partition was not freed")
	}
}

func TestPartitionsAreLimited(t *testing.T) {
	s, _, _ := faultyStore(t)
	for i := range MaxPartitions / metadata.MaxPartitions {
		err := s.PutStream(testStream(fmt.Sprint("s", i), metadata.MaxPartitions))
		if last := i == MaxPartitions/metadata.MaxPartitions-1; (err != nil) != last { // stream a has one already
			t.Fatalf("stream %d: got %v, want an error: %v", i, err, last)
		}
	}
}

// A state entry that exceeds the limits is rejected, and the old value is kept.
func TestStateLimits(t *testing.T) {
	s, _, _ := faultyStore(t)
	s.State().Put("k", []byte("v"))
	s.State().Put("k", make([]byte, MaxStateValue+1))
	if got := string(s.State().Get("k")); got != "v" {
		t.Errorf("k is %.10q, want v", got)
	}
	if err := s.State().PutSync(strings.Repeat("k", MaxStateKey+1), nil); !errors.Is(err, errStateLimits) {
		t.Errorf("a long key: %v, want errStateLimits", err)
	}
}

// failSync fails the sync of one commit. With isFirst, that is the first commit of a segment.
func failSync(t *testing.T, f *vfstest.Faulty, g *Log, isFirst bool) {
	t.Helper()
	f.Inject(vfstest.Rule{Op: vfstest.OpSync, Path: "*.seg", Fail: 1})
	if err := appendValue(g.store, g, t, "rejected"); !errors.Is(err, ErrFailed) {
		t.Fatalf("append while a sync fails: %v, want ErrFailed", err)
	}
	if isFirst {
		g.lane.repair()
		failSync(t, f, g, false)
	}
}

// wantNoLoss checks that no power cut makes the store lose the acknowledged values of stream "a", or report a loss.
func wantNoLoss(t *testing.T, disk *vfstest.PowerCut, acked ...string) {
	t.Helper()
	for seed := range uint64(20) {
		s := openStore(t, crashConfig(disk.Crash(seed, vfstest.Tear{Unsynced: vfstest.Mixed})))
		defer s.Close()
		if unclean := s.Unclean(); len(unclean) > 0 {
			t.Fatalf("seed %d: %v are unclean, want none; damage: %v", seed, unclean, s.Damage())
		}
		got := slices.DeleteFunc(readValues(t, s.Log(pid(0)), 0), func(v string) bool { return v == "rejected" })
		if !slices.Equal(got, acked) {
			t.Fatalf("seed %d: read %v, want %v", seed, got, acked)
		}
	}
}

// The store is closed right after a failed sync. The commit may or may not be on the device, and neither is a
// loss. If the next process starts without a reboot, the commit may be only in the page cache, which no sync
// will write.
func TestStopAfterFailedSync(t *testing.T) {
	for _, c := range []struct{ isFirst, isRepaired bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			s, f, g := faultyStore(t)
			disk := f.FS.(*vfstest.PowerCut)
			mustAppend(t, g, "before")
			await.NoError(t, s.SaveState()) // so that Close has nothing to commit
			failSync(t, f, g, c.isFirst)
			if c.isRepaired {
				g.lane.repair()
			}
			await.NoError(t, s.Close())
			t.Run("power cut", func(t *testing.T) { wantNoLoss(t, disk, "before") })

			t.Run("restart, then power cut", func(t *testing.T) {
				s := openStore(t, crashConfig(disk))
				defer s.Close()
				mustAppend(t, s.Log(pid(0)), "after")
				wantNoLoss(t, disk, "before", "after")
			})
		})
	}
}
