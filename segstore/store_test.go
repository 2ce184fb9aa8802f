package segstore

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs/vfstest"
)

func TestAppendReadReopen(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 3)
	want := map[int32][]string{}
	for i := range 400 {
		p := int32(i % 3)
		values := []string{fmt.Sprintf("v%d", i), fmt.Sprintf("w%d", i)}
		mustAppend(t, s.Log(metadata.PartitionID{Stream: "a", Partition: p}), values...)
		want[p] = append(want[p], values...)
	}
	check := func(s *Store) {
		t.Helper()
		for p, values := range want {
			g := s.Log(metadata.PartitionID{Stream: "a", Partition: p})
			if got := readValues(t, g, 0); !slices.Equal(got, values) {
				t.Fatalf("partition %d: got %d records, want %d", p, len(got), len(values))
			}
		}
	}
	check(s)
	for range 2 {
		await.NoError(t, s.Close())
		s = openStore(t, cfg)
		check(s)
	}
	if r := s.Opened(); r.Scanned != 1 {
		t.Errorf("opening scanned %d segments of %d, want 1", r.Scanned, r.Segments)
	}
	s.Close()
}

func TestInspectAndVerify(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 2)
	for i := range 100 {
		g := s.Log(metadata.PartitionID{Stream: "a", Partition: int32(i % 2)})
		mustAppend(t, g, "x", "y")
	}
	n, err := Inspect(cfg.Dir)
	await.NoError(t, err)
	if _, err := n.Verify(func(int) {}); !errors.Is(err, ErrInUse) {
		t.Errorf("check while the store is open: %v, want ErrInUse", err)
	}
	s.Close()
	if n, err = Inspect(cfg.Dir); err != nil {
		t.Fatal(err)
	}
	r, err := n.Verify(func(int) {})
	await.NoError(t, err)
	if len(r.Problems) > 0 {
		t.Errorf("got the problems %q, want none", r.Problems)
	}
	if r.Records != 200 {
		t.Errorf("r.Records = %v, want 200", r.Records)
	}
	if diff := cmp.Diff(PartitionReport{Next: 100, Records: 100}, r.Partitions["a/1"]); diff != "" {
		t.Errorf("a/1 (-want +got):\n%s", diff)
	}

	// A flipped bit in a sealed segment is a problem.
	for _, seg := range n.Segments() {
		if seg.State == "sealed" {
			flipBit(t, filepath.Join(cfg.Dir, "segments", seg.File), 3*4096+100)
			break
		}
	}
	if n, err = Inspect(cfg.Dir); err != nil {
		t.Fatal(err)
	}
	if r, err = n.Verify(func(int) {}); err != nil || len(r.Problems) == 0 || !strings.Contains(r.Problems[0], "checksum") {
		t.Errorf("check after a bit flip: %v, %q; want a checksum problem", err, r.Problems)
	}
}

func TestStateSurvives(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 1)
	g := s.Log(metadata.PartitionID{Stream: "a"})
	for i := range 100 { // over several segments
		s.State().Put("lazy", fmt.Append(nil, i))
		mustAppend(t, g, "x")
	}
	await.NoError(t, s.State().PutSync("sync", []byte("now")))
	s.State().Put("at close", []byte("too"))
	s = reopen(t, s)
	defer s.Close()
	for key, want := range map[string]string{"lazy": "99", "sync": "now", "at close": "too"} {
		if got := string(s.State().Get(key)); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
}

// Dropped entries stay dropped after a restart. A new entry with the same key takes effect even though the
// journal still has copies of the old one.
func TestStateDrop(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 1)
	commit := func() {
		t.Helper()
		mustAppend(t, s.Log(metadata.PartitionID{Stream: "a"}), "x")
	}
	for _, key := range []string{"n/1", "n/2", "m"} {
		s.State().Put(key, []byte("old"))
	}
	commit()
	await.NoError(t, s.State().PutSync("n/3", []byte("old")))
	s.State().Put("n/4", []byte("old"))
	if got := s.State().Keys("n/"); !slices.Equal(got, []string{"n/1", "n/2", "n/3", "n/4"}) {
		t.Errorf("keys: got %q, want n/1 to n/4", got)
	}
	if n, err := s.State().Drop("n/", func(key string) bool { return key != "n/3" }); n != 3 || err != nil {
		t.Fatalf("Drop: got %d, %v, want 3 entries", n, err)
	}
	s.State().setDirty([]string{"n/4"}) // as after a failed commit
	commit()
	s = reopen(t, s)
	if got := s.State().Keys("n/"); !slices.Equal(got, []string{"n/3"}) || string(s.State().Get("n/3"))+string(s.State().Get("m")) != "oldold" {
		t.Errorf("after a restart: got keys %q, values %q, %q; want n/3, and the old values of n/3 and m", got, s.State().Get("n/3"), s.State().Get("m"))
	}
	s.State().Put("n/2", []byte("new"))
	commit()
	s = reopen(t, s)
	defer s.Close()
	if got := s.State().Keys("n/"); !slices.Equal(got, []string{"n/2", "n/3"}) || string(s.State().Get("n/2")) != "new" {
		t.Errorf("after another restart: got keys %q, value %q; want n/2 and n/3, and \"new\" for n/2", got, s.State().Get("n/2"))
	}
}

// Open loads copies of state entries in arbitrary order. The newest copy wins, and dropped entries stay
// dropped.
func TestStateLoadOrder(t *testing.T) {
	found := newState(nil, nil)
	for _, e := range []stateEntry{{Version: 3, Key: "n/1"}, {Version: 9, Key: "n/2"}, {Version: 7, Key: "n/3"}, {Version: 7, Key: "m"}} {
		found.load(e, e.Version)
	}
	found.dropped = append(found.dropped, keyRange{"n/", "n0", 8})
	found.loadPart(&snapshot{Lane: 1, From: "p", Version: 20, State: []stateEntry{{Version: 2, Key: "p/old"}}})
	found.load(stateEntry{Version: 19, Key: "p/dropped"}, 19)
	found.load(stateEntry{Version: 21, Key: "p/new"}, 21)
	found.loadPart(&snapshot{Lane: 2, From: "p", Version: 10, State: []stateEntry{{Version: 2, Key: "p/old"}, {Version: 5, Key: "q/dropped"}}})
	found.forgetDropped()
	if got, want := found.Keys(""), []string{"m", "n/2", "p/new", "p/old"}; !slices.Equal(got, want) {
		t.Errorf("keys %q, want %q", got, want)
	}
}

func TestTruncate(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 1)
	id := metadata.PartitionID{Stream: "a"}
	var want []string
	add := func(g *Log, n int, prefix string) {
		t.Helper()
		for range n {
			v := fmt.Sprint(prefix, len(want))
			mustAppend(t, g, v)
			want = append(want, v)
		}
	}
	cut := func(to int) {
		t.Helper()
		mustCommit(t, Entry{Log: s.Log(id), Truncate: true, Offset: int64(to)})
		want = want[:to]
	}
	check := func() {
		t.Helper()
		for _, from := range []int{0, 5, 20, len(want) - 1} {
			if got := readValues(t, s.Log(id), int64(from)); !slices.Equal(got, want[from:]) {
				t.Fatalf("from %d: got %d records %.80v…, want %d", from, len(got), got, len(want)-from)
			}
		}
	}
	add(s.Log(id), 60, "first") // 4 segments
	cut(22)
	add(s.Log(id), 30, "second")
	cut(50)
	cut(21)
	add(s.Log(id), 10, "third")
	check()
	s = reopen(t, s)
	check()
	add(s.Log(id), 40, "fourth")
	check()
	s = reopen(t, s)
	defer s.Close()
	check()
}

// A follower truncates all batches of a leader epoch and continues with batches from an older one. The
// truncated epoch must stay unknown, even after restarts.
func TestEpochsAfterTruncation(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 1)
	id := metadata.PartitionID{Stream: "a"}
	add := func(n int, epoch int32) {
		t.Helper()
		for range n {
			mustCommit(t, verbatim(s.Log(id), s.Log(id).EndOffset(), epoch, makeBatch(t, "x")))
		}
	}
	check := func() {
		t.Helper()
		for _, c := range []struct {
			upTo, epoch int32
			end         int64
		}{{3, 3, 70}, {4, 3, 70}, {5, 5, 75}} {
			if epoch, end := s.Log(id).EndOffsetForEpoch(c.upTo); epoch != c.epoch || end != c.end {
				t.Errorf("end of epoch %d: epoch %d offset %d, want %d and %d", c.upTo, epoch, end, c.epoch, c.end)
			}
		}
	}
	add(60, 3)
	add(4, 4)
	mustCommit(t, Entry{Log: s.Log(id), Truncate: true, Offset: 60})
	add(10, 3)
	s = reopen(t, s)
	add(5, 5)
	check()
	for range 2 {
		s = reopen(t, s)
		check()
	}
	s.Close()
}

func TestVerbatimAndEpochs(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 1)
	id := metadata.PartitionID{Stream: "a"}
	at := func(offset int64, epoch int32, values ...string) Entry {
		return verbatim(s.Log(id), offset, epoch, makeBatch(t, values...))
	}
	mustCommit(t, at(0, 3, "a", "b"), at(2, 3, "c"), at(3, 7, "d"))
	if _, err := s.Commit(at(5, 7, "gap")); !errors.Is(err, ErrWrongOffset) {
		t.Errorf("a batch beyond the end: %v, want ErrWrongOffset", err)
	}
	check := func() {
		t.Helper()
		for _, c := range []struct {
			upTo, epoch int32
			end         int64
		}{{2, -1, -1}, {3, 3, 3}, {6, 3, 3}, {7, 7, 4}, {99, 7, 4}} {
			if epoch, end := s.Log(id).EndOffsetForEpoch(c.upTo); epoch != c.epoch || end != c.end {
				t.Errorf("end of epoch %d: epoch %d offset %d, want %d and %d", c.upTo, epoch, end, c.epoch, c.end)
			}
		}
	}
	check()
	s = reopen(t, s)
	defer s.Close()
	check()
	if e := s.Log(id).Epoch(); e != 8 {
		t.Errorf("epoch after a restart is %d, want 8: one above the last batch's", e)
	}
}

// The active segment holds more batches of one log than a reader copies at a time.
func TestReadLongActiveRun(t *testing.T) {
	s := openWithStream(t, crashConfig(vfstest.NewPowerCut()), 1)
	defer s.Close()
	mustCommit(t, slices.Repeat([]Entry{{Log: s.Log(pid(0)), Batch: makeBatch(t, "x")}}, maxActiveRun+10)...)
	if got := len(readValues(t, s.Log(pid(0)), 0)); got != maxActiveRun+10 {
		t.Errorf("read %d records, want %d", got, maxActiveRun+10)
	}
}
