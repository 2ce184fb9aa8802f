package rebatch

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// In most tests the gateway booted at bootAt, and the current time is now.
const (
	bootAt = int64(1_790_000_000_000)
	now    = bootAt + 3_600_000
	boot   = "b007"
)

// known is a Config.BootAt that knows one boot.
func known(name string) (int64, bool) { return bootAt, name == boot }

// merging contains the options that merge as much as possible.
var merging = Options{Merge: Merge{Bytes: MaxMergedBytes}}

func config() Config {
	return Config{BootAt: known}
}

func newRand(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 17)) }

// readings returns n records that resemble device readings, numbered from first.
func readings(first, n int) []batch.Record {
	rng := newRand(uint64(first))
	records := make([]batch.Record, n)
	for i := range records {
		at, device := bootAt+int64(first+i)*40+rng.Int64N(15), (first+i)%25
		records[i] = batch.Record{
			Timestamp: at,
			Key:       fmt.Appendf(nil, "plant-7/line-%d/press-%02d/telemetry", device/5, device),
			Value: fmt.Appendf(nil, `{"ts":%q,"device":"press-%02d","temperature":%.2f,"pressure":%.3f,"vibration":{"x":%.4f,"y":%.4f,"z":%.4f},"state":"running","count":%d}`,
				time.UnixMilli(at).UTC().Format("2006-01-02T15:04:05.000Z"), device, 60+5*math.Sin(float64(first+i)/200)+rng.NormFloat64()/5,
				4.2+rng.NormFloat64()/50, rng.NormFloat64()/10, rng.NormFloat64()/10, rng.NormFloat64()/10, 100_000+(first+i)/25),
			Headers: []batch.RecordHeader{{Key: "cistern.site", Value: []byte("plant-7")}},
		}
	}
	return records
}

// stored returns a batch as it is stored on disk.
func stored(t testing.TB, codec metadata.Codec, base int64, epoch int32, unset bool, records []batch.Record) []byte {
	t.Helper()
	b := batch.NewBuilder(codec)
	for i := range records {
		if full, err := b.Append(&records[i]); full || err != nil {
			t.Fatal(full, err)
		}
	}
	if unset {
		b.MarkClockUnset()
	}
	one, err := b.AppendTo(nil, batch.NoProducer)
	if err != nil {
		t.Fatal(err)
	}
	batch.Stamp(one, base, epoch)
	return one
}

// unsetClock returns the records as they would be if the clock had not been set. wall is the time that the
// clock showed at boot, in milliseconds.
func unsetClock(records []batch.Record, boot string, wall int64) []batch.Record {
	out := slices.Clone(records)
	for i := range out {
		monotonic := out[i].Timestamp - bootAt
		out[i].Timestamp = wall + monotonic
		out[i].Headers = append(slices.Clip(out[i].Headers), batch.RecordHeader{Key: batch.HeaderClock, Value: batch.AppendClockMark(nil, boot, monotonic)})
	}
	return out
}

// withClockID returns a stored batch with an unset clock that has the given ID.
func withClockID(t testing.TB, one []byte, id batch.ClockID) []byte {
	t.Helper()
	h, err := batch.ParseHeader(one)
	if err != nil {
		t.Fatal(err)
	}
	one, err = batch.Rewrite{BaseOffset: h.BaseOffset, LeaderEpoch: h.LeaderEpoch, KeepClockUnset: true,
		Producer: batch.Producer{ID: id.Producer, Epoch: id.Number, Sequence: -1}}.Apply(nil, one)
	if err != nil {
		t.Fatal(err)
	}
	return one
}

// runOf returns n stored batches of size records each.
func runOf(t testing.TB, n, size int) (run []byte, records []batch.Record) {
	for i := range n {
		part := readings(i*size, size)
		run = append(run, stored(t, metadata.CodecGzip, int64(i*size), 3, false, part)...)
		records = append(records, part...)
	}
	for i := range records {
		records[i].Offset = int64(i)
	}
	return run, records
}

// outBatches builds all outgoing batches for run, as the drain does, and checks each with checkOutBatch.
func outBatches(t testing.TB, s *Shaper, run []byte, o Options) (all []OutBatch) {
	t.Helper()
	run = bytes.Clone(run)
	for len(run) > 0 {
		s.Correct(run)
		p := next(t, s, run, o)
		all = append(all, p)
		run, o.From = run[p.Used:], p.Header.NextOffset()
	}
	return all
}

func next(t testing.TB, s *Shaper, run []byte, o Options) OutBatch {
	t.Helper()
	before := bytes.Clone(run)
	p, err := s.Next(run, nil, o)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(run, before) {
		t.Fatal("the run was changed")
	}
	checkOutBatch(t, run, &p, &o)
	return p
}

// checkOutBatch checks everything about an outgoing batch except its record values against the options and the
// run.
func checkOutBatch(t testing.TB, run []byte, p *OutBatch, o *Options) {
	t.Helper()
	h, err := batch.ParseHeader(p.Bytes)
	if err != nil || h != p.Header || h.Size() != len(p.Bytes) {
		t.Fatalf("an outgoing batch of %d bytes has the header %+v, but Next returned %+v; %v", len(p.Bytes), h, p.Header, err)
	}
	if used := usedBytes(run, h.NextOffset()); p.Used != used || (!p.Copied && (&p.Bytes[0] != &run[0] || len(p.Bytes) != used)) {
		t.Fatalf("an outgoing batch of %d bytes up to offset %d: got Used %d of %d, want %d; copied: %v", len(p.Bytes), h.NextOffset(), p.Used, len(run), used, p.Copied)
	}
	if p.Copied && h.Count > 1 && len(p.Bytes) > max(maxBuiltBytes, p.Used) {
		t.Fatalf("a copied batch has %d bytes, want at most %d", len(p.Bytes), max(maxBuiltBytes, p.Used))
	}
	if h.Count > 1 && o.MaxBytes > 0 && len(p.Bytes) > o.MaxBytes {
		t.Fatalf("an outgoing batch has %d bytes, want at most %d", len(p.Bytes), o.MaxBytes)
	}
	if o.MaxRecords > 0 && h.Count > o.MaxRecords {
		t.Fatalf("an outgoing batch has %d records, want at most %d", h.Count, o.MaxRecords)
	}
	if !o.supportsCodec(h.Codec()) {
		t.Fatalf("the options %+v do not allow the codec %v", o, h.Codec())
	}
	if !o.Times.keeps(h.MaxTimestamp) {
		t.Fatalf("the options %+v do not allow the timestamp %d", o, h.MaxTimestamp)
	}
	first, _ := batch.ParseHeader(run)
	if h.BaseOffset != max(first.BaseOffset, o.From) || h.LeaderEpoch != first.LeaderEpoch {
		t.Fatalf("the outgoing batch starts at offset %d in epoch %d, the run at %d in %d", h.BaseOffset, h.LeaderEpoch, first.BaseOffset, first.LeaderEpoch)
	}
}

// decode returns the records of a valid batch.
func decode(t testing.TB, one []byte) (records []batch.Record) {
	t.Helper()
	h, err := batch.Verify(one)
	if err == nil {
		err = h.CheckProduced()
	}
	if err != nil {
		t.Fatal(err)
	}
	for r, err := range batch.Records(one, batch.MaxSize) {
		if err != nil {
			t.Fatal(err)
		}
		records = append(records, r)
	}
	return records
}

func decodeAll(t testing.TB, all []OutBatch) (records []batch.Record) {
	t.Helper()
	for _, p := range all {
		records = append(records, decode(t, p.Bytes)...)
	}
	return records
}

func mustEqual(t testing.TB, got, want []batch.Record) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%d records, want %d", len(got), len(want))
	}
	for i := range got {
		if !equal(&got[i], &want[i]) {
			t.Fatalf("record %d: got\n%.300v, want\n%.300v", i, fmt.Sprint(got[i]), fmt.Sprint(want[i]))
		}
	}
}

func equal(a, b *batch.Record) bool {
	return a.Offset == b.Offset && a.Timestamp == b.Timestamp && equalBytes(a.Key, b.Key) && equalBytes(a.Value, b.Value) &&
		slices.EqualFunc(a.Headers, b.Headers, func(x, y batch.RecordHeader) bool { return x.Key == y.Key && equalBytes(x.Value, y.Value) })
}

// equalBytes is like bytes.Equal, but distinguishes nil from empty.
func equalBytes(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }
