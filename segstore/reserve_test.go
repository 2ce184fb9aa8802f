package segstore

import (
	"errors"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
)

// reserveTest is a store with a backlog, a site-only stream and a table.
type reserveTest struct {
	*backlog
	hasRun     bool
	isFollower bool // follows the local stream and the table
}

// append appends a local record. A follower receives the record with its offset, and learns that the previous
// one is committed.
func (r *reserveTest) append(g *Log, value string) error {
	if !r.isFollower {
		return appendValue(r.Store, g, r.t, value)
	}
	g.Replicate(nil)
	g.SetHighWatermark(g.EndOffset())
	_, err := r.Commit(verbatim(g, g.EndOffset(), 0, makeBatch(r.t, value)))
	return err
}

func (r *reserveTest) local() *Log { return r.Log(metadata.PartitionID{Stream: "local"}) }
func (r *reserveTest) table() *Log {
	return r.Log(metadata.PartitionID{Stream: metadata.TablePrefix + "sessions"})
}

func (r *reserveTest) tick() {
	r.clock.advance(time.Second)
	if r.hasRun {
		r.maintain()
	}
}

// fill appends to partition 1 of the backlog, interleaved with local records, until an append is rejected.
func (r *reserveTest) fill(value func(int) string) (accepted int) {
	for ; ; accepted++ {
		err := appendValue(r.Store, r.Log(pid(1)), r.t, value(accepted))
		if errors.Is(err, ErrFull) {
			return accepted
		}
		await.NoError(r.t, err)
		if accepted%20 == 0 {
			await.NoError(r.t, r.append(r.local(), "ON"))
			r.tick()
		}
	}
}

// control writes enough local records to fill the given number of slots twice, while devices keep trying to
// add to the backlog.
func (r *reserveTest) control(slots int64) {
	r.t.Helper()
	const valueBytes = 7000
	for n := range 2 * int(slots) * MinSegmentBytes / valueBytes {
		if err := r.append(r.local(), noise(valueBytes)); err != nil {
			r.t.Fatalf("local record %d: %v", n, err)
		}
		if n%5 != 0 {
			continue
		}
		if err := r.append(r.table(), reading(n)); err != nil {
			r.t.Fatalf("table record after %d local ones: %v", n, err)
		}
		r.table().Release(max(0, r.table().EndOffset()-20)) // its live values pin every segment of the reserve
		if err := appendValue(r.Store, r.Log(pid(1)), r.t, noise(valueBytes)); err != nil && !errors.Is(err, ErrFull) {
			r.t.Fatal(err)
		}
		r.tick()
	}
}

// Local streams and tables keep working for as long as the backlog fills the store, even across restarts, and
// the backlog loses nothing.
func TestLocalReserve(t *testing.T) {
	testsize.SkipIfShort(t)
	dense := func(int) string { return noise(9000) }
	for _, test := range []struct {
		name                 string
		slots                int64
		value                func(int) string
		lane                 string // the local stream's lane
		hasRun, isFileSystem bool
	}{
		{"pictures", 16, dense, "normal", true, false},
		{"pictures, without Run", 16, dense, "normal", false, false},
		{"pictures, small store", 12, dense, "normal", true, false},
		{"pictures, another lane", 24, dense, "bulk", true, false},
		{"pictures, file system", 24, dense, "normal", true, true},
		{"packs at their limit", 96, func(int) string { return noise(1500) }, "normal", true, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			r := &reserveTest{backlog: newBacklog(t, test.slots, nil), hasRun: test.hasRun}
			if limit := test.slots * MinSegmentBytes; test.isFileSystem {
				r.slots, r.wrap = 10*test.slots, func(fsys vfs.FS) vfs.FS { return smallDisk{fsys, &limit} }
				r.restart(func() {})
				r.slots = test.slots // after the restart, the same limit comes from max_bytes
			}
			local := testStream("local", 1)
			local.SiteOnly, local.Lane = true, test.lane
			await.NoError(t, errors.Join(r.PutStream(local), r.PutStream(testStream(metadata.TablePrefix+"sessions", 1))))
			r.fill(test.value)
			for range 3 {
				r.control(r.slots)
				kept := r.local().EndOffset() - r.local().StartOffset()
				if kept < MinSegmentBytes/8192/2 {
					t.Errorf("subscribers can read only %d local records", kept)
				}
				r.restart(func() {})
				r.fill(test.value) // a restart must not let the backlog into the reserve
			}
			backlog := r.Log(pid(1))
			type outcome struct {
				backlog, local Condition
				storeIsFull    bool
				backlogStart   int64
			}
			got := outcome{backlog: backlog.Condition(), local: r.local().Condition(), storeIsFull: r.IsFull(), backlogStart: backlog.StartOffset()}
			if want := (outcome{backlog: Full, local: Ready, storeIsFull: true, backlogStart: 0}); got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
			backlog.Release(backlog.EndOffset())
			r.clock.advance(time.Minute)
			if r.maintain(); backlog.Condition() != Ready || r.fill(dense) == 0 {
				t.Error("the backlog accepts no records after it was drained")
			}
		})
	}
}

// A table grows far beyond the local reserve during an outage. The store exceeds its limit by that amount
// until the values are deleted.
func TestTableOutgrowsLocalReserve(t *testing.T) {
	const slots, valueBytes = 16, 7000
	for name, localPerValue := range map[string]int{"alone": 0, "between local records": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := &reserveTest{backlog: newBacklog(t, slots, nil), hasRun: true}
			local := testStream("local", 1)
			local.SiteOnly = true
			await.NoError(t, errors.Join(r.PutStream(local), r.PutStream(testStream(metadata.TablePrefix+"sessions", 1))))
			r.fill(func(int) string { return noise(9000) })
			values := slots * MinSegmentBytes / valueBytes
			for n := range values {
				err := r.append(r.table(), noise(valueBytes))
				for range localPerValue {
					err = errors.Join(err, r.append(r.local(), noise(valueBytes)))
				}
				if err != nil {
					t.Fatalf("after %d of %d values: %v", n, values, err)
				}
				if n == values/2 {
					r.restart(func() {})
				}
				r.tick()
			}
			if err := appendValue(r.Store, r.Log(pid(1)), t, noise(9000)); !errors.Is(err, ErrFull) {
				t.Errorf("got %v for the backlog, want ErrFull", err)
			}
			if st, most := r.Stats(), int64(slots+slots*5/4)*MinSegmentBytes; st.TotalBytes > most { // small packed files are padded
				t.Errorf("the files take %d bytes, want at most %d", st.TotalBytes, most)
			}
			r.table().Release(r.table().EndOffset())
			for range 3 {
				r.clock.advance(time.Minute)
				r.maintain()
			}
			if st, most := r.Stats(), int64(slots+1)*MinSegmentBytes; st.TotalBytes > most {
				t.Errorf("after the table has shrunk, the files take %d bytes, want at most %d", st.TotalBytes, most)
			}
		})
	}
}

// A large table is compacted while its newest values share their segments with local records.
func TestLargeTableIsCompacted(t *testing.T) {
	const slots, valueBytes = 16, 7000
	r := &reserveTest{backlog: newBacklog(t, slots, nil), hasRun: true}
	local := testStream("local", 1)
	local.SiteOnly = true
	await.NoError(t, errors.Join(r.PutStream(local), r.PutStream(testStream(metadata.TablePrefix+"sessions", 1))))
	r.fill(func(int) string { return noise(9000) })
	for n := range 1500 {
		g := r.local()
		if replaced := n%150 < 60; replaced || n%3 == 0 {
			g = r.table()
		}
		if err := r.append(g, noise(valueBytes)); err != nil {
			t.Fatalf("record %d of %s: %v", n, g.Partition(), err)
		}
		if n%150 == 149 {
			r.table().Release(r.table().EndOffset() - 30)
			for r.freeOldest(0, allowReleased) {
			}
			r.reopenLanes()
			r.trimJournal(t.Context()) // before the repacker runs
		}
	}
	if st, most := r.Stats(), int64(2*slots)*MinSegmentBytes; st.TotalBytes > most {
		t.Errorf("the files take %d bytes, want at most %d", st.TotalBytes, most)
	}
}

// Local streams and tables keep working when the store loses space it was counting on, either because another
// file fills the file system or because the limit is lowered below the size of the backlog.
func TestLocalReserveAfterLossOfSpace(t *testing.T) {
	testsize.SkipIfShort(t)
	const slots = 24
	dense := func(int) string { return noise(9000) }
	for _, test := range []struct {
		name          string
		before, after int64 // the limit in slots; 0 means the default
		isYoung       bool  // the backlog only starts after the space is lost
		isDiskFull    bool
		hadNoReserve  bool
		isFollower    bool
	}{
		{name: "full file system", before: 16, after: 16, isDiskFull: true},
		{name: "full file system, follower", before: 16, after: 16, isDiskFull: true, isFollower: true},
		{name: "full file system, default limit", isDiskFull: true},
		{name: "full file system, young store", before: 16, after: 16, isYoung: true, isDiskFull: true},
		{name: "full file system, young store, default limit", isYoung: true, isDiskFull: true},
		{name: "full file system, lower limit", before: 20, after: 12, isDiskFull: true},
		{name: "lower limit", before: 20, after: 12},
		{name: "slightly lower limit", before: 20, after: 18},
		{name: "lower limit, follower", before: 20, after: 12, isFollower: true},
		{name: "filled without a reserve", before: 12, after: 12, hadNoReserve: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			r := &reserveTest{backlog: newBacklog(t, test.before, nil), hasRun: true, isFollower: test.isFollower}
			diskBytes := int64(slots * MinSegmentBytes)
			r.wrap = func(fsys vfs.FS) vfs.FS { return smallDisk{fsys, &diskBytes} }
			r.restart(func() {})
			if test.hadNoReserve {
				for appendValue(r.Store, r.Log(pid(1)), t, dense(0)) == nil {
				}
			}
			local := testStream("local", 1)
			local.SiteOnly = true
			await.NoError(t, errors.Join(r.PutStream(local), r.PutStream(testStream(metadata.TablePrefix+"sessions", 1))))
			if !test.isYoung {
				r.fill(dense)
			}
			r.tick()
			size := r.Stats().TotalBytes
			if test.isDiskFull {
				diskBytes = size
			}
			r.slots = test.after
			if test.after != test.before {
				r.restart(func() {})
			}
			r.fill(dense)
			end := r.Log(pid(1)).EndOffset()
			for range 2 {
				r.control(16)
				r.restart(func() {})
				if st := r.Stats(); test.after == 0 && st.MaxBytes < st.TotalBytes {
					t.Errorf("the default limit is %d bytes, want at least the %d of the files", st.MaxBytes, st.TotalBytes)
				}
				r.tick()
			}
			backlog := r.Log(pid(1))
			if backlog.StartOffset() != 0 || backlog.EndOffset() > end+MinSegmentBytes/7000 {
				t.Errorf("the backlog has offsets %d to %d, want 0 to about %d", backlog.StartOffset(), backlog.EndOffset(), end)
			}
			if got, most := r.Stats().TotalBytes, size+int64(r.spareSlots())*MinSegmentBytes; got > most {
				t.Errorf("the store has grown from %d to %d bytes, want at most %d", size, got, most)
			}
			backlog.Release(backlog.EndOffset())
			for range 3 {
				r.clock.advance(time.Minute)
				r.maintain()
			}
			if st := r.Stats(); st.TotalBytes > st.MaxBytes+MinSegmentBytes { // a freed pack is deleted with the next commit
				t.Errorf("the backlog is drained and the store is idle, but its files take %d of %d bytes", st.TotalBytes, st.MaxBytes)
			}
			if r.fill(dense) == 0 {
				t.Error("the backlog accepts no records after it was drained")
			}
			if r.tick(); r.Stats().TotalBytes > r.Stats().MaxBytes {
				t.Errorf("after the backlog was drained the stats are %+v, want the files within the limit", r.Stats())
			}
		})
	}
}
