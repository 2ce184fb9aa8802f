package rebatch

import (
	"bytes"
	"strconv"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Records that were stored before the clock was set are sent with correct timestamps, whether or not they are
// merged, and are otherwise unchanged.
func TestTimesAreCorrected(t *testing.T) {
	want := readings(0, 30)
	taken := unsetClock(want, boot, 12_345)
	var run []byte
	for i := 0; i < 30; i += 10 {
		run = append(run, stored(t, metadata.CodecZstd, int64(i), 1, true, taken[i:i+10])...)
	}
	for i := range want {
		want[i].Offset, want[i].Headers = int64(i), taken[i].Headers
	}
	for name, o := range map[string]Options{"not merged": {}, "merged": merging} {
		t.Run(name, func(t *testing.T) {
			all := outBatches(t, New(config()), run, o)
			mustEqual(t, decodeAll(t, all), want)
			for _, p := range all {
				if p.Header.ClockUnset() || p.Header.MaxTimestamp < bootAt {
					t.Errorf("got header %+v, want corrected times", p.Header)
				}
			}
		})
	}
}

// Timestamps that can't be corrected are left unchanged. The drainer's own clock has no say, since it may be wrong too.
func TestUncorrectedTimes(t *testing.T) {
	odd := readings(0, 3)
	odd[0].Headers = append(odd[0].Headers, batch.RecordHeader{Key: batch.HeaderClock, Value: []byte("unsynced")})
	marked := unsetClock(readings(0, 3), boot, 0)
	for name, tc := range map[string]struct {
		records   []batch.Record
		corrected bool
	}{
		"known boot":               {marked, true},
		"ahead of the local clock": {unsetAt(marked, 3_600_000), true},
		"unknown boot":             {unsetClock(readings(0, 3), "other", 0), false},
		"no clock header":          {readings(0, 3), false},
		"invalid clock header":     {odd, false},
	} {
		booted := time.Now().Add(-time.Minute).UnixMilli()
		s := New(Config{BootAt: func(name string) (int64, bool) { return booted, name == boot }})
		out := outBatches(t, s, stored(t, metadata.CodecLZ4, 0, 1, true, tc.records), Options{})[0]
		if out.Copied || out.Header.ClockUnset() == tc.corrected {
			t.Errorf("%s: got copied %v and header %+v, want no copy, and times corrected %v", name, out.Copied, out.Header, tc.corrected)
		}
	}
}

// Only one batch per clock is decompressed. After that, even damaged batches with the same clock get correct
// timestamps. Each clock has its own correction.
func TestOneBatchOfEachClockIsRead(t *testing.T) {
	records := readings(0, 10)
	take := func(name string, wall int64, id batch.ClockID) []byte {
		return withClockID(t, stored(t, metadata.CodecZstd, 0, 1, true, unsetClock(records, name, wall)), id)
	}
	s := New(config())
	expect := func(name string, one []byte, latest int64) {
		t.Helper()
		if got := outBatches(t, s, one, Options{})[0].Header.MaxTimestamp; got != latest {
			t.Errorf("%s: got latest time %d, want %d", name, got, latest)
		}
	}
	damage := func(one []byte) []byte {
		one = bytes.Clone(one)
		clear(one[batch.HeaderLen:])
		return one
	}
	right, first := records[9].Timestamp, batch.ClockID{Producer: -77, Number: 1}
	shown := func(wall int64) int64 { return wall + right - bootAt }

	one := take(boot, 5000, first)
	expect("damaged, no other batch was read", damage(one), shown(5000))
	expect("first batch", one, right)
	expect("damaged", damage(one), right)
	expect("clock set manually", take(boot, 9_000_000, batch.ClockID{Producer: -77, Number: 2}), right)
	expect("from another process", take(boot, 700, batch.ClockID{Producer: 4711, Number: 1}), right)
	expect("from another boot", take("other", 700, batch.ClockID{Producer: 4712, Number: 1}), shown(700))
	expect("without an id", take(boot, 800, batch.ClockID{Producer: 4711}), right)
	expect("without an id, damaged", damage(take(boot, 800, batch.ClockID{Producer: 4711})), shown(800))

	for i := range 2 * maxClocks {
		expect("one of many clocks", take(boot, int64(i), batch.ClockID{Producer: int64(i), Number: 3}), right)
	}
	if len(s.clocks.byID) > maxClocks {
		t.Errorf("%d clocks are stored, want at most %d", len(s.clocks.byID), maxClocks)
	}
}

// unsetAt returns a copy of records as if they had been stored later milliseconds afterwards, before the
// clock was set.
func unsetAt(records []batch.Record, later int64) []batch.Record {
	out := readings(0, len(records))
	for i := range out {
		out[i].Timestamp += later
	}
	return unsetClock(out, boot, 0)
}

// A batch whose timestamps can be corrected is not merged with one whose timestamps can't, because the
// upstream may reject wrong timestamps.
func TestKnownAndUnknownBootsAreNotMerged(t *testing.T) {
	var run []byte
	for i, name := range []string{boot, boot, "other", "other", "another", boot} {
		run = append(run, stored(t, metadata.CodecZstd, int64(5*i), 1, true, unsetClock(readings(5*i, 5), name, 0))...)
	}
	var counts []int32
	for _, p := range outBatches(t, New(config()), run, merging) {
		counts = append(counts, p.Header.Count)
	}
	if diff := cmp.Diff([]int32{10, 15, 5}, counts); diff != "" {
		t.Errorf("records per outgoing batch (-want +got):\n%s", diff)
	}
}

// Correcting the timestamps of a damaged batch must not make its checksum valid.
func TestClockOfDamagedBatch(t *testing.T) {
	for _, codec := range []metadata.Codec{metadata.CodecNone, metadata.CodecZstd} {
		one := stored(t, codec, 0, 1, true, unsetClock(readings(0, 5), boot, 0))
		for i := batch.HeaderLen; i < len(one); i++ {
			damaged := bytes.Clone(one)
			damaged[i] ^= 4
			p := outBatches(t, New(config()), damaged, Options{})[0]
			if _, err := batch.Verify(p.Bytes); err == nil {
				t.Fatalf("%s: byte %d is damaged, but the outgoing batch is valid", codec, i)
			}
		}
	}
}

// When records are extracted from a batch for the dead-letter queue, their timestamps can still be corrected
// later.
func TestPartOfBatchKeepsClock(t *testing.T) {
	records := readings(0, 20)
	one := withClockID(t, stored(t, metadata.CodecZstd, 100, 5, true, unsetClock(records, boot, 700)), batch.ClockID{Producer: 7, Number: 3})
	part := next(t, nil, one, Options{From: 104, MaxRecords: 3})
	if !part.Header.ClockUnset() {
		t.Errorf("got header %+v, want ClockUnset", part.Header)
	}
	for i, r := range decodeAll(t, outBatches(t, New(config()), part.Bytes, Options{})) {
		if r.Timestamp != records[4+i].Timestamp {
			t.Errorf("record %d: got time %d, want %d", r.Offset, r.Timestamp, records[4+i].Timestamp)
		}
	}
}

// A record stamped by a manually set clock keeps its original time in the header when it is restamped.
func TestOriginalTimeOfUntrustedClock(t *testing.T) {
	for at, want := range map[int64]bool{5000: false, plausibleFrom: true} {
		builder := batch.NewBuilder(metadata.CodecNone)
		builder.MarkClockUnset()
		if _, err := builder.Append(&batch.Record{Timestamp: at, Value: []byte("v")}); err != nil {
			t.Fatal(err)
		}
		stored, err := builder.AppendTo(nil, batch.NoProducer)
		if err != nil {
			t.Fatal(err)
		}
		p, err := New(Config{}).Next(stored, nil, Options{Times: Times{Now: 9000, Oldest: 8000, Newest: 10_000}})
		if got := bytes.Contains(p.Bytes, []byte(strconv.FormatInt(at, 10))); err != nil || got != want {
			t.Errorf("time %d: got it in a header = %t, %v; want %t", at, got, err, want)
		}
	}
}
