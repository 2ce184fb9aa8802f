package segstore

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
	"cistern/segstore/vfs/vfstest"
)

// fullStore is a small store with one stream for each lane under test. All batches are the same size, and so
// are all commits.
type fullStore struct {
	*Store
	t                      *testing.T
	disk                   *vfstest.Faulty
	slots                  int // number of segments that fit on the disk
	batchBytes, valueBytes int
	nextEntry              int // number of the next state entry
}

// newFullStore opens a store limited to limit segments, on a disk with space for slots segments. Each commit
// is size bytes.
func newFullStore(t *testing.T, lanes []string, slots, limit, size int, change func(*metadata.StreamConfig)) *fullStore {
	f := &fullStore{t: t, slots: slots, disk: vfstest.NewFaulty(vfstest.NewPowerCut())}
	f.Store = openStore(t, Config{Dir: "store", FS: f.disk, SegmentBytes: MinSegmentBytes, MaxBytes: int64(limit) * MinSegmentBytes})
	t.Cleanup(func() { f.Close() })
	for _, lane := range lanes {
		c := testStream(lane, 1)
		c.Lane = lane
		change(&c)
		await.NoError(t, f.PutStream(c))
	}
	size -= segment.CommitHeaderLen + segment.FrameHeaderLen
	overhead := len(makeBatch(t, string(make([]byte, size)))) - size
	f.batchBytes, f.valueBytes = size, size-overhead
	if got := len(makeBatch(t, noise(f.valueBytes))); got != size {
		t.Fatalf("the batch has %d bytes, want %d", got, size)
	}
	return f
}

// append appends a batch in each lane.
func (f *fullStore) append() error {
	for _, g := range f.Logs() {
		if _, err := f.Commit(Entry{Log: g, Batch: makeBatch(f.t, noise(f.valueBytes))}); err != nil {
			if !errors.Is(err, ErrFull) {
				f.t.Fatal(err)
			}
			return fmt.Errorf("%s: %w", g.Partition(), err)
		}
	}
	return nil
}

// fill appends until the store is full and returns the number of batches.
func (f *fullStore) fill() (n int) {
	for f.append() == nil {
		n++
	}
	return n
}

// fillWithState writes state entries until they have filled a segment.
func (f *fullStore) fillWithState() {
	f.t.Helper()
	for before := f.segments.lastID(); f.segments.lastID() < before+2; f.nextEntry++ {
		if err := f.State().PutSync("cursor", append(fmt.Append(nil, f.nextEntry), make([]byte, 3000)...)); err != nil {
			if !errors.Is(err, ErrFull) {
				f.t.Fatal(err)
			}
			return
		}
	}
}

// State entries have used up the last free slots of a full store. As soon as segments are freed, the store
// must accept records again. Commits of every size are tested, because state entries go into their padding.
func TestFreedSpaceIsUsed(t *testing.T) {
	testsize.SkipIfShort(t)
	policies := map[string]func(*metadata.StreamConfig){
		"reject":      func(*metadata.StreamConfig) {},
		"drop oldest": func(c *metadata.StreamConfig) { c.WhenFull = metadata.DropOldest },
		"retention":   func(c *metadata.StreamConfig) { c.RetentionBytes = 1 },
	}
	step := 11
	if testsize.IsThorough() {
		step = 1
	}
	for policy, change := range policies {
		for _, slots := range []int{4, 9, 16} {
			lanes := metadata.Lanes[1:2]
			if slots == 9 && policy != "drop oldest" { // a lane never gives up space to a lower-priority one
				lanes = metadata.Lanes
			}
			for _, limit := range []int{slots, 4 * slots} { // the file system may fill up before the store's limit is reached
				t.Run(fmt.Sprint(policy, ", slots ", slots, " of ", limit), func(t *testing.T) {
					t.Parallel()
					for pages := 1; pages <= 12; pages += step {
						for _, padding := range []int{0, 200} {
							f := newFullStore(t, lanes, slots, limit, pages*segment.PageSize-padding, change)
							f.useFreedSpace(fmt.Sprint(pages, " pages minus ", padding), policy == "drop oldest")
							f.Close()
						}
					}
				})
			}
		}
	}
}

// useFreedSpace fills the store with records and state entries, frees segments and appends again, three times
// over.
func (f *fullStore) useFreedSpace(name string, drops bool) {
	for f.Stats().TotalBytes < int64(f.slots)*MinSegmentBytes && f.append() == nil {
	}
	if f.pool.maxBytes > int64(f.slots)*MinSegmentBytes {
		f.disk.Inject(vfstest.Rule{Op: vfstest.OpWrite, Path: "0*.tmp", Err: syscall.ENOSPC})
		f.pool.refill(f.t.Context(), f.spareSlots()) // as Run does
	}
	for round := range 3 {
		if !drops {
			f.fill()
		}
		for range round + 1 {
			f.fillWithState()
		}
		if !drops {
			for _, g := range f.Logs() {
				g.Release(g.EndOffset())
			}
			f.applyRetention()
			f.reopenLanes()
		}
		for n := range f.slots * MinSegmentBytes / f.batchBytes {
			if err := f.append(); err != nil && (drops || n == 0) {
				f.t.Fatalf("%s: round %d: batch %d after segments were freed: %v", name, round, n, err)
			}
		}
	}
	if total := f.Stats().TotalBytes; total > int64(f.slots+2)*MinSegmentBytes {
		f.t.Errorf("%s: the store has grown to %d bytes, want at most %d", name, total, int64(f.slots+2)*MinSegmentBytes)
	}
}

// A store at its limit holds only drained records, and a pack has left it with one spare slot. One lane takes
// that slot just before the other needs it. The other lane's batch must be accepted no matter how full its
// segment is.
func TestLanesCompeteForLastSpareSlot(t *testing.T) {
	const slots, batchesPerSegment = 12, MinSegmentBytes / segment.PageSize
	for level := range batchesPerSegment {
		t.Run(fmt.Sprint(level, " more batches"), func(t *testing.T) {
			f := newFullStore(t, metadata.Lanes[:2], slots, slots, segment.PageSize, func(*metadata.StreamConfig) {})
			first, second := f.Logs()[0], f.Logs()[1]
			for range slots * batchesPerSegment {
				f.appendDrained(first)
			}
			for range 1 + level {
				f.appendDrained(second)
			}
			f.leaveOneSpareSlot()
			f.beginEmptySegment(first)
			f.appendDrained(second)
			if total := f.Stats().TotalBytes; total > f.pool.maxBytes {
				t.Errorf("the store has grown to %d bytes, want at most %d", total, f.pool.maxBytes)
			}
		})
	}
}

func (f *fullStore) appendDrained(g *Log) {
	f.t.Helper()
	mustAppend(f.t, g, noise(f.valueBytes))
	g.Release(g.EndOffset())
}

// leaveOneSpareSlot uses up all the space available to packs.
func (f *fullStore) leaveOneSpareSlot() {
	f.t.Helper()
	for f.deleteSlot(1) {
	}
	await.NoError(f.t, f.repacker.allocate(f.pool.maxBytes-f.Stats().TotalBytes, false))
}

// beginEmptySegment makes a log's lane take a slot for a batch that is then rejected, leaving the segment
// unwritten.
func (f *fullStore) beginEmptySegment(g *Log) {
	f.t.Helper()
	rejected := errors.New("rejected")
	reject := func(*batch.Header, int64) (int32, error) { return 0, rejected }
	for {
		before := f.segments.lastID()
		if _, err := f.Commit(Entry{Log: g, Batch: makeBatch(f.t, noise(f.valueBytes)), Admit: reject}); !errors.Is(err, rejected) {
			f.t.Fatalf("error %v, want %v", err, rejected)
		}
		if f.segments.lastID() > before {
			return
		}
		f.appendDrained(g)
	}
}

// A state entry takes the last spare slot, and records in the same group commit fill that segment. They must
// leave space for the list of live segments, which makes the slots they freed usable.
func TestFirstCommitLeavesSpaceForList(t *testing.T) {
	const slots, batchesPerSegment = 16, MinSegmentBytes / segment.PageSize
	for batches := batchesPerSegment / 2; batches <= batchesPerSegment; batches++ {
		t.Run(fmt.Sprint(batches, " batches"), func(t *testing.T) {
			f := newFullStore(t, []string{metadata.DefaultLane}, slots, slots, segment.PageSize, func(*metadata.StreamConfig) {})
			g := f.Logs()[0]
			for f.segments.lastID() <= slots || g.lane.pos < MinSegmentBytes-segment.PageSize {
				f.appendDrained(g)
			}
			f.leaveOneSpareSlot()
			f.state.mu.Lock()
			cursor, _ := f.state.set("cursor", []byte("1"))
			f.state.mu.Unlock()
			records := &Group{}
			for range batches {
				records.Entries = append(records.Entries, Entry{Log: g, Batch: makeBatch(t, noise(f.valueBytes))})
			}
			g.lane.commit([]*Group{{change: &change{put: []stateEntry{cursor}}}, records})
			for _, e := range records.Entries {
				await.NoError(t, e.Err)
			}
			f.appendDrained(g)
		})
	}
}
