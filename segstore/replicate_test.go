package segstore

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// heldSync is a file system whose syncs block while armed is set.
type heldSync struct {
	vfs.FS
	armed chan error // each sync waits to receive its result from this channel
}

func (h *heldSync) Open(name string) (vfs.File, error) {
	f, err := h.FS.Open(name)
	return heldFile{f, h}, err
}

type heldFile struct {
	vfs.File
	h *heldSync
}

func (f heldFile) Sync() error {
	if f.h.armed != nil {
		if err := <-f.h.armed; err != nil {
			return err
		}
	}
	return f.File.Sync()
}

func heldStore(t *testing.T) (*Store, *heldSync, *Log) {
	t.Helper()
	h := &heldSync{FS: vfstest.NewPowerCut()}
	s := openWithStream(t, crashConfig(h), 1)
	t.Cleanup(func() { s.Close() })
	return s, h, s.Log(pid(0))
}

// submit submits a group and returns a channel that receives its entries when they are done.
func submit(s *Store, entries ...Entry) (done chan []Entry) {
	done = make(chan []Entry, 1)
	s.Submit(&Group{Entries: entries, Done: func(g *Group) { done <- g.Entries }})
	return done
}

// admitEpoch returns an Entry.Admit that accepts every batch in the given epoch.
func admitEpoch(epoch int32) func(*batch.Header, int64) (int32, error) {
	return func(*batch.Header, int64) (int32, error) { return epoch, nil }
}

// Before the leader has synced a commit, followers can read its batches from memory, but other readers
// cannot.
func TestFollowersReadBeforeTheSync(t *testing.T) {
	s, h, g := heldStore(t)
	placed := make(chan int64, 10)
	g.Replicate(func() { placed <- g.UnsyncedOffset() })
	mustCommit(t, Entry{Log: g, Batch: makeBatch(t, "a", "b"), Admit: admitEpoch(4)})
	if end := <-placed; end != 2 || g.EndOffset() != 2 || g.HighWatermark() != 0 {
		t.Fatalf("unsynced offset %d, end %d, high watermark %d; want 2, 2, 0", end, g.EndOffset(), g.HighWatermark())
	}
	h.armed = make(chan error)
	done := submit(s, Entry{Log: g, Batch: makeBatch(t, "c"), Admit: admitEpoch(4)}, Entry{Log: g, Batch: makeBatch(t, "d", "e"), Admit: admitEpoch(4)})
	if end := <-placed; end != 5 || g.EndOffset() != 2 || g.UnsyncedOffset() != 5 {
		t.Fatalf("unsynced offset %d, end %d; want 5, 2", end, g.EndOffset())
	}
	if epoch, end := g.EndOffsetForEpoch(4); epoch != 4 || end != 5 || g.LastEpoch() != 4 {
		t.Errorf("epoch %d ends at %d, the last is %d; want 4, 5, 4", epoch, end, g.LastEpoch())
	}
	for offset, want := range map[int64][]int64{0: {0, 1}, 2: {2, 3, 4}, 3: {3, 4}, 4: {3, 4}, 5: nil} {
		if buf, err := g.ReadUnsynced(offset, nil, 1<<20); err != nil || !slices.Equal(offsetsOf(t, buf), want) {
			t.Errorf("unsynced read from %d: got the offsets %v and the error %v, want %v", offset, offsetsOf(t, buf), err, want)
		}
	}
	if buf, err := g.ReadUnsynced(2, nil, 1); err != nil || !slices.Equal(offsetsOf(t, buf), []int64{2}) {
		t.Errorf("one byte at most: %v, %v; want one batch", offsetsOf(t, buf), err)
	}
	if _, err := g.ReadUnsynced(6, nil, 1); !errors.Is(err, ErrOffsetOutOfRange) {
		t.Errorf("read beyond the last unsynced batch: %v, want ErrOffsetOutOfRange", err)
	}
	if _, err := g.Read(1, nil, 1); !errors.Is(err, ErrOffsetOutOfRange) {
		t.Errorf("read above the high watermark: %v, want ErrOffsetOutOfRange", err)
	}
	moved, cancel := g.Watch()
	defer cancel()
	g.SetHighWatermark(99)
	if hw := g.HighWatermark(); hw != 2 {
		t.Errorf("high watermark is %d, want 2: the synced records", hw)
	}
	<-moved
	h.armed <- nil
	for _, e := range <-done {
		if e.Err != nil {
			t.Fatal(e.Err)
		}
	}
	if g.HighWatermark() != 2 || g.EndOffset() != 5 || len(g.inFlight) != 0 {
		t.Errorf("high watermark %d, end %d, %d in flight; want 2, 5, 0", g.HighWatermark(), g.EndOffset(), len(g.inFlight))
	}
	g.SetHighWatermark(5)
	g.SetHighWatermark(1)
	if got := readValues(t, g, 0); !slices.Equal(got, []string{"a", "b", "c", "d", "e"}) {
		t.Errorf("read %v, want a to e", got)
	}
	close(h.armed)
}

// If the leader fails to write a batch that followers have already fetched, the next batch at that offset
// needs a newer leader epoch.
func TestFailedCommitSpendsTheEpoch(t *testing.T) {
	s, h, g := heldStore(t)
	fetched := make(chan []byte, 10)
	g.Replicate(func() {
		buf, err := g.ReadUnsynced(g.EndOffset(), nil, 1<<20)
		if err != nil {
			t.Error(err)
		}
		fetched <- buf
	})
	lead := func(epoch int32, v string) error {
		_, err := s.Commit(Entry{Log: g, Batch: makeBatch(t, v), Admit: admitEpoch(epoch)})
		return err
	}
	await.NoError(t, lead(4, "a"))
	<-fetched
	h.armed = make(chan error, 1)
	h.armed <- syscall.EIO
	if err := lead(5, "lost"); !errors.Is(err, ErrFailed) {
		t.Fatal(err)
	}
	if got := offsetsOf(t, <-fetched); !slices.Equal(got, []int64{1}) {
		t.Fatalf("followers got %v, want offset 1", got)
	}
	epoch, end := g.EndOffsetForEpoch(9)
	gotFields := map[string]any{"epoch": epoch, "end": end, "unsynced": g.UnsyncedOffset(), "last epoch": g.LastEpoch()}
	wantFields := map[string]any{"epoch": int32(4), "end": int64(1), "unsynced": int64(1), "last epoch": int32(4)}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("log (-want +got):\n%s", diff)
	}
	close(h.armed)
	s.lanes[1].repair()
	if err := lead(5, "other"); !errors.Is(err, ErrEpochSpent) {
		t.Errorf("another batch in the spent epoch: %v, want ErrEpochSpent", err)
	}
	await.NoError(t, lead(6, "b"))
	if epoch, end := g.EndOffsetForEpoch(5); epoch != 4 || end != 1 {
		t.Errorf("end of epoch 5: epoch %d offset %d, want 4 and 1", epoch, end)
	}
	g.SetHighWatermark(2)
	if got := readValues(t, g, 0); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("read %v, want a and b", got)
	}
}

// Admit is called in log order with the offset that the batch will get, and only if there is space for the
// batch.
func TestAdmit(t *testing.T) {
	s, _, g := heldStore(t)
	g.Replicate(nil)
	rejected := errors.New("a duplicate")
	var calls []int64 // the offset passed to each call
	admit := func(err error) func(*batch.Header, int64) (int32, error) {
		return func(_ *batch.Header, base int64) (int32, error) {
			calls = append(calls, base)
			return 3, err
		}
	}
	entries, err := s.Commit(Entry{Log: g, Batch: makeBatch(t, "a", "b"), Admit: admit(nil)},
		Entry{Log: g, Batch: makeBatch(t, "no"), Admit: admit(rejected)}, Entry{Log: g, Batch: makeBatch(t, "c"), Admit: admit(nil)})
	if !errors.Is(err, rejected) {
		t.Errorf("got %v, want the error from Admit", err)
	}
	if entries[0].Err != nil || entries[2].Err != nil {
		t.Errorf("the admitted batches have the errors %v and %v", entries[0].Err, entries[2].Err)
	}
	if want := []int64{0, 2, 2}; !slices.Equal(calls, want) { // the rejected batch takes no offset
		t.Errorf("Admit was called for the base offsets %v, want %v", calls, want)
	}
	verbatim := func(epoch, admitted int32) error {
		b := makeBatch(t, "v")
		batch.Stamp(b, g.EndOffset(), epoch)
		_, err := s.Commit(Entry{Log: g, Batch: b, Verbatim: true, Admit: admitEpoch(admitted)})
		return err
	}
	if err := verbatim(4, 5); !errors.Is(err, ErrWrongEpoch) {
		t.Errorf("a verbatim batch with another epoch: %v, want ErrWrongEpoch", err)
	}
	if err := errors.Join(verbatim(4, 4), verbatim(5, 5)); err != nil {
		t.Error(err)
	}
	if err := verbatim(4, 4); !errors.Is(err, ErrWrongEpoch) {
		t.Errorf("a batch with an older epoch: %v, want ErrWrongEpoch", err)
	}
	calls = nil
	var last error
	for range 100 {
		n := len(calls)
		if _, last = s.Commit(Entry{Log: g, Batch: makeBatch(t, noise(28000)), Admit: func(*batch.Header, int64) (int32, error) {
			calls = append(calls, 0)
			return 6, nil
		}}); last != nil {
			if len(calls) != n {
				t.Error("Admit was called for a batch that does not fit")
			}
			break
		}
	}
	if !errors.Is(last, ErrFull) {
		t.Errorf("fill the store: %v, want ErrFull, since records above the high watermark are never freed", last)
	}
}

// A follower's log is reset to another offset, above or below its end. It must hold only the new records,
// even after the store is reopened.
func TestReset(t *testing.T) {
	p := vfstest.NewPowerCut()
	s := openWithStream(t, crashConfig(p), 1)
	var first int64
	var want []string
	add := func(n int, epoch int32, prefix string) {
		t.Helper()
		for i := range n {
			g := s.Log(pid(0))
			v := fmt.Sprintf("%s%d%9000d", prefix, i, i)
			mustCommit(t, verbatim(g, g.EndOffset(), epoch, makeBatch(t, v)))
			want = append(want, v)
		}
	}
	check := func() {
		t.Helper()
		g := s.Log(pid(0))
		if g.StartOffset() != first || g.EndOffset() != first+int64(len(want)) {
			t.Fatalf("the log is from %d to %d, want %d to %d", g.StartOffset(), g.EndOffset(), first, first+int64(len(want)))
		}
		if got := readValues(t, g, first); !slices.Equal(got, want) {
			t.Fatalf("the %d records are not those that were appended", len(want))
		}
		if _, err := g.Read(first-1, nil, 1); !errors.Is(err, ErrOffsetOutOfRange) {
			t.Errorf("read below the start: %v, want ErrOffsetOutOfRange", err)
		}
	}
	reopen := func() {
		t.Helper()
		await.NoError(t, s.Close())
		s = openStore(t, crashConfig(p))
		if u := s.Unclean(); len(u) > 0 {
			t.Fatalf("unclean %v, want none", u)
		}
	}
	reset := func(at int64) {
		t.Helper()
		mustCommit(t, Entry{Log: s.Log(pid(0)), Reset: true, Offset: at})
		first, want = at, nil
		if e := s.Log(pid(0)).LastEpoch(); e != -1 {
			t.Errorf("the last epoch of an empty log is %d, want -1", e)
		}
	}
	add(12, 3, "a")
	reset(500)
	check()
	reopen()
	check()
	add(9, 2, "b") // older epochs are allowed, since the log was empty
	check()
	reopen()
	check()
	reset(100)
	add(2, 5, "c")
	check()
	reopen()
	check()
	s.Log(pid(0)).Release(101)
	add(8, 6, "d")
	reset(101) // older segments contain this offset
	add(3, 6, "e")
	check()
	reopen()
	check()
	g := s.Log(pid(0))
	if epoch, end := g.EndOffsetForEpoch(99); epoch != 6 || end != 104 {
		t.Errorf("epoch %d ends at %d, want 6 and 104", epoch, end)
	}
	if epoch, _ := g.EndOffsetForEpoch(5); epoch != -1 {
		t.Errorf("epoch %d is known, want none up to 5", epoch)
	}
	if g.Truncated() != 12+9+10 || g.Dropped() != 0 {
		t.Errorf("%d records truncated, %d dropped; want 31 and 0", g.Truncated(), g.Dropped())
	}
	// Segments with truncated records are freed without Release.
	for s.freeOldestIn(s.lanes[1], allowReleased) {
	}
	check()
	add(6, 7, "f")
	check()
	reopen()
	check()
	s.Close()
}

// The end of a segment is truncated, and new records reuse its offsets. Freeing the segment must not remove
// the new records.
func TestFreeTruncatedSegment(t *testing.T) {
	p := vfstest.NewPowerCut()
	s := openWithStream(t, crashConfig(p), 1)
	g := s.Log(pid(0))
	for range 10 {
		mustAppend(t, g, fmt.Sprintf("old%9000d", 1))
	}
	mustCommit(t, Entry{Log: g, Truncate: true, Offset: 2})
	for range 12 {
		mustAppend(t, g, fmt.Sprintf("new%9000d", 1))
	}
	g.Release(2)
	for s.freeOldestIn(s.lanes[1], allowReleased) {
	}
	if g.StartOffset() != 2 || g.Dropped() != 0 {
		t.Fatalf("the log starts at %d, %d dropped; want 2 and 0", g.StartOffset(), g.Dropped())
	}
	for range 2 {
		if got := readValues(t, g, 2); len(got) != 12 || got[0][:3] != "new" {
			t.Fatalf("%d records, %.5q…; want 12 new ones", len(got), got)
		}
		s.Close()
		s = openStore(t, crashConfig(p))
		g = s.Log(pid(0))
	}
	s.Close()
}

// A truncation or reset must update the log's bounds before the index. Otherwise a reader running between the
// two updates would report the records as lost.
func TestCutChangesBoundsFirst(t *testing.T) {
	for _, reset := range []bool{false, true} {
		s, _, g := heldStore(t)
		for range 4 {
			mustAppend(t, g, "v")
		}
		g.lane.activeMu.RLock() // blocks the index update
		cut := submit(s, Entry{Log: g, Truncate: !reset, Reset: reset, Offset: 2})
		moved := await.Until(func() bool { return g.EndOffset() == 2 })
		if !moved {
			t.Errorf("reset %v: the log ends at %d before the index changes, want 2", reset, g.EndOffset())
		}
		g.lane.activeMu.RUnlock()
		if done := <-cut; done[0].Err != nil {
			t.Error(done[0].Err)
		}
	}
}

// A follower's log is repeatedly truncated and refilled with batches from another leader. Readers must never
// get records that were already truncated, or an error about lost records.
func TestReadDuringTruncation(t *testing.T) {
	s, _, g := heldStore(t)
	var epoch atomic.Int32 // epoch at the end of the log; records below low are never truncated
	const low, rounds = 6, 60
	add := func(n int) error {
		for range n {
			b := makeBatch(t, fmt.Sprintf("%5000d", 1))
			batch.Stamp(b, g.EndOffset(), epoch.Load())
			if _, err := s.Commit(Entry{Log: g, Batch: b, Verbatim: true}); err != nil {
				return err
			}
		}
		return nil
	}
	await.NoError(t, add(low))
	var reading sync.WaitGroup
	done := make(chan struct{})
	for range 2 {
		reading.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				oldest := epoch.Load() - 1 // this epoch's truncation may not have finished yet
				buf, err := g.Read(low+3, nil, 1)
				if errors.Is(err, ErrOffsetOutOfRange) || (err == nil && len(buf) == 0) {
					continue
				}
				h, herr := batch.ParseHeader(buf)
				if err = errors.Join(err, herr); err != nil || h.BaseOffset != low+3 || h.LeaderEpoch < oldest {
					t.Errorf("got offset %d of epoch %d, %v; want offset %d of epoch %d or later", h.BaseOffset, h.LeaderEpoch, err, low+3, oldest)
					return
				}
			}
		})
	}
	var err error
	for range rounds {
		epoch.Add(1)
		if _, err = s.Commit(Entry{Log: g, Truncate: true, Offset: low}); err != nil {
			break
		}
		if err = add(8); err != nil {
			break
		}
	}
	close(done)
	reading.Wait()
	await.NoError(t, err)
}

// A segment with a truncation must not be freed before an older segment that holds the truncated records
// along with undrained records of another partition. The truncation stays in effect, even after a restart.
func TestTruncationStaysWithTruncatedRecords(t *testing.T) {
	p := vfstest.NewPowerCut()
	s := openWithStream(t, crashConfig(p), 3)
	log := func(i int32) *Log { return s.Log(metadata.PartitionID{Stream: "a", Partition: i}) }
	add := func(i int32, n int, prefix string) {
		t.Helper()
		for range n {
			mustAppend(t, log(i), fmt.Sprintf("%s%9000d", prefix, 1))
		}
	}
	add(0, 8, "old")
	add(1, 1, "pin")
	pinned := s.lanes[1].header.ID
	add(0, 1, "old")
	add(2, 5, "filler")
	mustCommit(t, Entry{Log: log(0), Truncate: true, Offset: 2})
	cut := s.lanes[1].header.ID
	add(2, 9, "filler")
	add(0, 9, "new")
	log(2).Release(14)
	for s.freeOldestIn(s.lanes[1], allowReleased) {
	}
	if cut == pinned {
		t.Fatal("the truncation is in the same segment as the truncated records")
	}
	if s.segments.get(cut) == nil {
		t.Fatal("the segment with the truncation was freed")
	}
	if s.segments.get(pinned) == nil {
		t.Fatal("the segment with the truncated records was freed")
	}
	if s.segments.get(cut+1) != nil {
		t.Fatal("the segment after the truncation was kept")
	}
	add(2, 6, "filler") // until a snapshot without the freed segments is on disk
	for range 2 {
		got := readLog(t, log(0)).records // reads across segments
		if len(got) != 11 || got[1].value[:3] != "old" || got[2].value[:3] != "new" {
			t.Fatalf("%d records, the third is %.5q…; want 11 and a new one", len(got), got[2].value)
		}
		s.Close()
		s = openStore(t, crashConfig(p))
	}
	s.Close()
}

// After retention has advanced a log's start offset, the log is truncated to it. Its last epoch must be that
// of the preceding record, even after a restart. With any other epoch, the leader would consider the log
// divergent.
func TestEpochBeforeTheStart(t *testing.T) {
	p := vfstest.NewPowerCut()
	s := openWithStream(t, crashConfig(p), 1)
	g := s.Log(pid(0))
	for epoch := range int32(12) { // one record each, over several segments
		mustCommit(t, verbatim(g, int64(epoch), epoch, makeBatch(t, padded(0, 9000))))
	}
	g.Release(g.EndOffset())
	start := int64(0)
	if s.freeOldestIn(s.lanes[1], allowReleased) {
		start = g.StartOffset()
	}
	if start == 0 {
		t.Fatal("no segment was freed")
	}
	mustCommit(t, Entry{Log: g, Truncate: true, Offset: start})
	for range 2 {
		if epoch, end := g.EndOffsetForEpoch(99); int64(epoch) != start-1 || end != start {
			t.Errorf("epoch %d ends at %d, want %d and %d", epoch, end, start-1, start)
		}
		s.Close()
		s = openStore(t, crashConfig(p))
		g = s.Log(pid(0))
	}
	s.Close()
}

// The leader epochs of batches in the journal override those stored in snapshots.
func TestObserveEpochs(t *testing.T) {
	for _, c := range []struct {
		stored epochCache
		epoch  int32
		at     int64
		want   epochCache
	}{
		{stored: epochCache{{Epoch: 3, Start: 0}}, epoch: 3, at: 7,
			want: epochCache{{Epoch: 3, Start: 0}}},
		{stored: epochCache{{Epoch: 3, Start: 0}, {Epoch: 5, Start: 10}}, epoch: 5, at: 12,
			want: epochCache{{Epoch: 3, Start: 0}, {Epoch: 5, Start: 10}}},
		{stored: epochCache{{Epoch: 3, Start: 0}, {Epoch: 5, Start: 10}}, epoch: 4, at: 10,
			want: epochCache{{Epoch: 3, Start: 0}, {Epoch: 4, Start: 10}}}, // epoch 5 is from a failed commit
		{stored: epochCache{{Epoch: 3, Start: 0}}, epoch: 5, at: 10,
			want: epochCache{{Epoch: 3, Start: 0}, {Epoch: 5, Start: 10}}}, // the batch is newer than the snapshot
		{stored: epochCache{{Epoch: 3, Start: 0}, {Epoch: 4, Start: 2}, {Epoch: 5, Start: 4}}, epoch: 4, at: 4,
			want: epochCache{{Epoch: 3, Start: 0}, {Epoch: 4, Start: 2}}},
	} {
		got := append(epochCache(nil), c.stored...)
		got.observe(c.epoch, c.at)
		if !slices.Equal(got, c.want) {
			t.Errorf("stored %+v, batch of epoch %d at %d: got %+v, want %+v", c.stored, c.epoch, c.at, got, c.want)
		}
	}
}
