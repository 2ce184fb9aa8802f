package segstore

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
)

// reserveTest is a store with a backlog, a stream that stays on site, and a table.
type reserveTest struct {
	*backlog
	hasRun bool
}

func (r *reserveTest) local() *Log { return r.Log(metadata.PartitionID{Stream: "local"}) }
func (r *reserveTest) table() *Log {
	return r.Log(metadata.PartitionID{Stream: metadata.TablePrefix + "sessions"})
}

func (r *reserveTest) tick() {
	if r.clock.advance(time.Second); r.hasRun {
		r.maintain()
	}
}

// fill appends to partition 1 of the backlog until that is rejected, with local records in between.
func (r *reserveTest) fill(value func(int) string) (accepted int) {
	for ; ; accepted++ {
		err := appendValue(r.Store, r.Log(pid(1)), r.t, value(accepted))
		if errors.Is(err, ErrFull) {
			return accepted
		}
		await.NoError(r.t, err)
		if accepted%20 == 0 {
			mustAppend(r.t, r.local(), "ON")
			r.tick()
		}
	}
}

// control writes local records until they have taken the size of the store twice. Devices keep trying to add to the backlog.
func (r *reserveTest) control() {
	r.t.Helper()
	const valueBytes = 7000
	for n := range 2 * int(r.slots) * SegmentBytesMin / valueBytes {
		if err := appendValue(r.Store, r.local(), r.t, noise(valueBytes)); err != nil {
			r.t.Fatalf("local record %d: %v", n, err)
		}
		if n%5 != 0 {
			continue
		}
		if err := appendValue(r.Store, r.table(), r.t, reading(n)); err != nil {
			r.t.Fatalf("table record after %d local ones: %v", n, err)
		}
		r.table().Release(max(0, r.table().EndOffset()-20)) // its live values pin every segment of the reserve
		if err := appendValue(r.Store, r.Log(pid(1)), r.t, noise(valueBytes)); err != nil && !errors.Is(err, ErrFull) {
			r.t.Fatal(err)
		}
		r.tick()
	}
}

// Local streams and tables go on for as long as the backlog fills the store, also after restarts. The backlog loses nothing.
func TestLocalReserve(t *testing.T) {
	dense := func(int) string { return noise(9000) }
	for _, test := range []struct {
		name                 string
		slots                int64
		value                func(int) string
		lane                 string // of the local stream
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
			r := &reserveTest{newBacklog(t, test.slots, nil), test.hasRun}
			if limit := test.slots * SegmentBytesMin; test.isFileSystem {
				r.slots, r.wrap = 10*test.slots, func(fsys vfs.FS) vfs.FS { return smallDisk{fsys, &limit} }
				r.restart(func() {})
				r.slots = test.slots // the next start has the same limit in max_bytes
			}
			local := testStream("local", 1)
			local.SiteOnly, local.Lane = true, test.lane
			await.NoError(t, errors.Join(r.PutStream(local), r.PutStream(testStream(metadata.TablePrefix+"sessions", 1))))
			r.fill(test.value)
			for range 3 {
				r.control()
				kept := r.local().EndOffset() - r.local().StartOffset()
				if kept < SegmentBytesMin/8192/2 {
					t.Errorf("subscribers can read only %d local records", kept)
				}
				r.restart(func() {})
				r.fill(test.value) // a restart must not let the backlog into the reserve
			}
			backlog := r.Log(pid(1))
			got := fmt.Sprint(backlog.Condition() == Full, r.local().Condition() == Ready, r.IsFull(), backlog.StartOffset())
			if want := "true true true 0"; got != want {
				t.Errorf("backlog full, local stream ready, store full, start of the backlog: got %s, want %s", got, want)
			}
			backlog.Release(backlog.EndOffset())
			r.clock.advance(time.Minute)
			if r.maintain(); backlog.Condition() != Ready || r.fill(dense) == 0 {
				t.Error("the backlog takes no records after it was drained")
			}
		})
	}
}
