package drain

import (
	"errors"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/status"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// allFields lets cmp compare unexported fields, too.
var allFields = cmp.Exporter(func(reflect.Type) bool { return true })

func TestCursorSequence(t *testing.T) {
	c := NewCursor(1000)
	c.BeginAssigned(time.Unix(1, 0), Target{Topic: "t"}, 5, 0, 7)
	for offset, want := range map[int64]int32{
		1000:              0,
		1001:              1,
		1000 + 1<<31 - 1:  math.MaxInt32,
		1000 + 1<<31:      0, // Kafka's sequence numbers wrap to 0
		1000 + 3<<31 + 17: 17,
	} {
		if got := c.Sequence(offset); got != want {
			t.Errorf("offset %d: got sequence number %d, want %d", offset, got, want)
		}
		for _, distance := range []int64{0, 1, -1, 500, -500, 1<<30 - 1, -(1<<30 - 1)} {
			c.Position = offset + distance
			if got := c.OffsetOf(want); got != offset {
				t.Errorf("sequence number %d near offset %d: got offset %d, want %d", want, c.Position, got, offset)
			}
		}
	}
}

// After the upstream has lost a flow's records, the position may lie before the base. Such a cursor can still
// be stored.
func TestCursorBeforeItsBase(t *testing.T) {
	c := NewCursor(0)
	c = c.skipTo(80)
	c.Begin(time.Unix(1, 0), Target{Topic: "t"}, 0)
	f := flow{partition: &partition{log: &fakeLog{}}}
	again := f.fromStart(flowState{From: 50, End: 100, Cursor: c})
	if _, err := DecodeCursor(EncodeCursor(again.Cursor)); err != nil || again.Position != 50 {
		t.Errorf("got position %d, %v; want 50", again.Position, err)
	}
}

// TestCursorSkip checks that sequence numbers restart at 0 under a new producer ID after skipped records, and
// that two gateways that skip the same records derive the same ID.
func TestCursorSkip(t *testing.T) {
	c := NewCursor(0)
	c.Begin(time.Unix(1, 0), Target{Topic: "t"}, 0)
	c.Position = 50
	other, further := c, c
	id := c.Producer
	c, other, further = c.skipTo(80), other.skipTo(80), further.skipTo(90)
	type summary struct {
		Position int64
		Sequence int32
		IsOpened bool
		Topic    string
	}
	got := summary{c.Position, c.Sequence(80), c.IsOpened(), c.Target.Topic}
	want := summary{Position: 80, Sequence: 0, IsOpened: false, Topic: "t"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("cursor (-want +got):\n%s", diff)
	}
	if c.Producer == id {
		t.Errorf("c.Producer = %v, want a different one", c.Producer)
	}
	if other != c || further.Producer == c.Producer {
		t.Errorf("two gateways: got %+v and %+v, want the same; after more skipped records: %+v", c, other, further)
	}
}

func TestCheckpointEncoding(t *testing.T) {
	r := newCheckpoint(3)
	r.Live.BeginAssigned(time.Unix(1, 0), Target{Cluster: "c", Topic: "t", TopicID: [16]byte{1, 2}, Partition: 4}, 5, 6, 7)
	r.Live.Position, r.Live.InDoubt, r.Counts.Gaps, r.Counts.DeadLettered = 9, true, Tally{1, 2}, Tally{3, 4}
	got, err := decodeCheckpoint(r.encode())
	if diff := cmp.Diff(r, got, allFields); err != nil || diff != "" {
		t.Errorf("one flow: error %v; checkpoint (-want +got):\n%s", err, diff)
	}
	if n := len(r.encode()); n > 320 {
		t.Errorf("a checkpoint with one flow has %d bytes, want at most 320", n)
	}
	for range MaxFlows {
		older := r.Live
		older.From, older.End = r.Live.Position, r.Live.Position+10
		older.Skip = older.From + 5
		r.Older = append(r.Older, older)
		r.Live.From, r.Live.Cursor = older.End, NewCursor(older.End)
		r.Live.Target = older.Target
	}
	r.Paused = true
	got, err = decodeCheckpoint(r.encode())
	if diff := cmp.Diff(r, got, allFields); err != nil || diff != "" {
		t.Errorf("all ranges: error %v; checkpoint (-want +got):\n%s", err, diff)
	}
	r.Older = []flowState{r.Older[1], r.Older[0]}
	if _, err = decodeCheckpoint(r.encode()); err == nil {
		t.Error("ranges in the wrong order: got no error")
	}
	if key := StateKey(metadata.PartitionID{Stream: "a.b", Partition: 12}); key != "drain/a.b/12" {
		t.Errorf("got key %q, want drain/a.b/12", key)
	}
}

// TestCheckpointFits checks that the largest possible checkpoint, with all of its ranges, fits in both a
// gateway's state and a site's metadata.
func TestCheckpointFits(t *testing.T) {
	const most = 1 << 61
	c := Cursor{
		Position: 2 * most, InDoubt: true, Base: 2 * most, First: most, Producer: most, Seed: most, ProducerEpoch: math.MaxInt16,
		UpstreamOffset: most, Horizon: most, AckedAt: most, LogEpoch: math.MaxInt32, Skip: most, Anchored: true, Fresh: true,
		Target: Target{Cluster: strings.Repeat("c", 64), Topic: strings.Repeat("t", 249), Partition: math.MaxInt32},
	}
	tally := Tally{most, most}
	r := checkpoint{Version: checkpointVersion, Paused: true, Counts: Tallies{tally, tally, tally, tally, tally}, Backdating: backdating{most, most, most},
		Live: flowState{most, 2 * most, c}, Older: slices.Repeat([]flowState{{most, 2 * most, c}}, maxRanges),
		Drained: slices.Repeat([]flowState{{most, 2 * most, c}}, MaxDrained)}
	r.Fork, r.LastAcked = &fork{At: most, Flows: r.Drained}, ackedRange{From: most, To: most, Epoch: math.MaxInt32, Producer: most}
	b := r.encode()
	if len(b) > segstore.MaxStateValue || len(b) > controller.MaxCursorBytes {
		t.Errorf("the largest checkpoint has %d bytes, the limits are %d and %d", len(b), segstore.MaxStateValue, controller.MaxCursorBytes)
	}
	var stored storedCheckpoint
	if err := msgpack.Unmarshal(b, &stored); err != nil || len(stored.Done) != MaxDrained {
		t.Errorf("got %d drained ranges and error %v, want %d", len(stored.Done), err, MaxDrained)
	}
}

func FuzzDecodeCheckpoint(f *testing.F) {
	r := newCheckpoint(3)
	f.Add(r.encode())
	f.Add([]byte{0x81, 0xa1, 'v', 1})
	f.Add([]byte{0x81, 0xa1, 'v', 2})
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := decodeCheckpoint(b)
		if err != nil {
			return
		}
		for _, c := range append(r.Older, r.Live) {
			if seq := c.Sequence(c.Position); seq < 0 {
				t.Errorf("%+v: got sequence number %d, want none below 0", c, seq)
			}
		}
	})
}

func TestBudget(t *testing.T) {
	b := budget{max: 100}
	first, second, third := b.request(Live, 60), b.request(Live, 60), b.request(Live, 10)
	if !first.isGranted() || second.isGranted() || third.isGranted() {
		t.Fatal("only the first ticket should be granted")
	}
	first.shrink(30)
	if !second.isGranted() || !third.isGranted() || b.inUse() != 100 {
		t.Fatalf("released memory should be granted to the next tickets: %d bytes in use, want 100", b.inUse())
	}
	fourth, fifth := b.request(Live, 50), b.request(Live, 20)
	fourth.release() // withdraws the request
	third.release()
	third.release()
	if fifth.isGranted() || b.inUse() != 90 {
		t.Fatalf("%d bytes in use, want 90", b.inUse())
	}
	second.release()
	if !fifth.isGranted() || b.inUse() != 50 {
		t.Fatalf("%d bytes in use, want 50", b.inUse())
	}
}

// TestBudgetReserve checks that live flows get memory even when ranges have used up their part of the budget.
func TestBudgetReserve(t *testing.T) {
	b := budget{max: 100, reserve: 40}
	first, second := b.request(Backfill, 40), b.request(Backfill, 40)
	if !first.isGranted() || second.isGranted() {
		t.Fatal("a range got the reserve")
	}
	live := b.request(Live, 40)
	if !live.isGranted() {
		t.Fatal("a live flow waits for the memory of a range")
	}
	next := b.request(Live, 40)
	first.release()
	if !next.isGranted() || second.isGranted() {
		t.Fatal("a range got memory before a live flow")
	}
	made := b.charge(30)
	if !b.exceeded() || b.inUse() != 110 {
		t.Fatalf("%d bytes in use, want 110: more than the budget", b.inUse())
	}
	made.release()
	next.release()
	if b.exceeded() || second.isGranted() {
		t.Fatal("a range got the reserve after a release")
	}
	live.release()
	if !second.isGranted() || b.inUse() != 40 {
		t.Fatalf("%d bytes in use, want 40", b.inUse())
	}
}

func TestMeter(t *testing.T) {
	var m meter
	start := time.Unix(999, 0)
	for s := range 30 {
		if got := m.read(start.Add(6 * time.Second)); s == 6 && got.RecordsPerSecond != 5 {
			t.Errorf("6 seconds after the first batch: got %+v, want 5 records/s", got)
		}
		m.add(start.Add(time.Duration(s)*time.Second), 5, 50)
	}
	now := start.Add(30 * time.Second)
	if got := m.read(now); got != (status.Throughput{Records: 150, Bytes: 1500, RecordsPerSecond: 5, BytesPerSecond: 50}) {
		t.Errorf("after 30 seconds: got %+v, want 5 records/s", got)
	}
	if got := m.read(now.Add(15 * time.Second)); got.RecordsPerSecond != 2.5 {
		t.Errorf("15 idle seconds later: got %+v, want 2.5 records/s", got)
	}
	if got := m.read(now.Add(time.Minute)); got.RecordsPerSecond != 0 || got.Records != 150 {
		t.Errorf("an idle minute later: got %+v, want 0 records/s", got)
	}
}

// TestSkipBeforeElection has an operator skip records while the uplink is down, after which an unclean
// election discards some of them. The next session must be able to decode the checkpoint, and sends the
// records that replace them.
func TestSkipBeforeElection(t *testing.T) {
	log := newFakeLog(t, 0, 9)
	r := newCheckpoint(0)
	r.Live.LogEpoch, r.Live.Skip = 0, 50
	log.replaceEnd(t, 30, 3)
	r.begin(ProducerSession{Epoch: 1}, log)
	got, err := decodeCheckpoint(r.encode())
	if err != nil {
		t.Fatal(err)
	}
	if len(got.Older) != 1 {
		t.Fatalf("got.Older = %+v, want length 1", got.Older)
	}
	type summary struct{ Skip, LivePosition, LiveSkip int64 }
	gotSummary := summary{got.Older[0].Skip, got.Live.Position, got.Live.Skip}
	wantSummary := summary{Skip: 30, LivePosition: 30, LiveSkip: 0}
	if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
		t.Errorf("checkpoint (-want +got):\n%s", diff)
	}
}

// TestLostRangeIsValid checks that the stored cursor stays within a range that the upstream has lost, when an
// operator has skipped past the range and retention deleted those records during the lookup.
func TestLostRangeIsValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 20, 9), nil)
		b.stop()
		f := b.partitions[testPartition].live
		lost := flowState{From: 0, End: 10, Cursor: NewCursor(0)}
		lost.Skip = 50
		if err := f.resend([]flowState{f.fromStart(lost)}, f.from); err != nil {
			t.Fatal(err)
		}
		if r := b.state.checkpoint(t); len(r.Older) != 1 || r.Older[0].Skip != 10 || r.Older[0].Position != 10 {
			t.Errorf("got checkpoint %+v, want one range with skip and position 10", r)
		}
	})
}

// The position that the upstream reports is saved even if no more records follow, because previous replicas
// free their logs up to it.
func TestCorrectedPositionIsSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 1), nil)
		b.sink.setPosition(10)
		fail(b.sink.take(), errors.New("response lost"))
		time.Sleep(MaxBackoff)
		if got := b.state.cursor(t).Position; got != 10 {
			t.Errorf("the stored position is %d, want 10", got)
		}
	})
}

// TestDrainedOffset checks that the drained offset is the lowest of all flows, and that an invalid checkpoint
// is an error.
func TestDrainedOffset(t *testing.T) {
	log := newFakeLog(t, 100, 90) // offsets up to 1000, in epoch 0
	r := newCheckpoint(100)
	r.Live.Position, r.Live.LogEpoch = 900, 0
	if at, err := DrainedOffset(r.encode(), log); err != nil || at != 900 {
		t.Errorf("one flow: got offset %d, %v; want 900", at, err)
	}
	cut := newFakeLog(t, 100, 50)
	cut.epoch = 1
	cut.grow(t, 50)
	if at, err := DrainedOffset(r.encode(), cut); err != nil || at != 600 {
		t.Errorf("log truncated by an election: got offset %d, %v; want 600", at, err)
	}
	older := r.Live
	older.From, older.End, older.Position, older.Skip = 100, 500, 200, 300
	r.Older, r.Live.From = []flowState{older}, 500
	if at, err := DrainedOffset(r.encode(), log); err != nil || at != 300 {
		t.Errorf("two flows: got offset %d, %v; want 300", at, err)
	}
	if _, err := DrainedOffset([]byte("x"), log); err == nil {
		t.Error("invalid checkpoint: got no error")
	}
}

func TestSameTarget(t *testing.T) {
	a := Target{Cluster: "c", Topic: "t", TopicID: [16]byte{1}}
	recreated, withoutID, other := a, a, a
	recreated.TopicID = [16]byte{2}
	withoutID.TopicID = [16]byte{}
	other.Partition = 1
	if !a.isSame(a) || !a.isSame(withoutID) {
		t.Error("the same topic, with or without a known ID: got false, want true")
	}
	if a.isSame(recreated) || a.isSame(other) {
		t.Error("different topic ID or partition: got true, want false")
	}
}
