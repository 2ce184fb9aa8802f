package rebatch

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// A nil Shaper returns the stored batches.
func TestNilShaper(t *testing.T) {
	run, records := runOf(t, 3, 4)
	var s *Shaper
	all := outBatches(t, s, run, Options{})
	if len(all) != 3 || all[0].Copied {
		t.Fatalf("got %d outgoing batches, want 3 that are not copied", len(all))
	}
	mustEqual(t, decodeAll(t, all), records)
	if _, err := s.Next(nil, nil, Options{}); !errors.Is(err, batch.ErrTruncated) {
		t.Errorf("empty run: got %v, want %v", err, batch.ErrTruncated)
	}
}

func TestSmallBatchesAreMerged(t *testing.T) {
	run, records := runOf(t, 40, 5)
	all := outBatches(t, New(config()), run, merging)
	if len(all) != 1 || !all[0].Copied || all[0].Header.Codec() != metadata.CodecGzip {
		t.Fatalf("got %d outgoing batches, the first with header %+v; want one with gzip", len(all), all[0].Header)
	}
	mustEqual(t, decodeAll(t, all), records)
	h := all[0].Header
	if h.Count != 200 || h.MaxTimestamp < h.BaseTimestamp || h.ClockUnset() {
		t.Errorf("got header %+v, want 200 records", h)
	}
}

// Every outgoing batch except the last is at least half the allowed size.
func TestOutBatchSize(t *testing.T) {
	records := readings(0, 3000)
	for _, codec := range []metadata.Codec{metadata.CodecNone, metadata.CodecSnappy, metadata.CodecLZ4, metadata.CodecZstd} {
		run := stored(t, codec, 0, 1, false, records)
		for _, to := range []metadata.Codec{codec, metadata.CodecNone, metadata.CodecGzip} {
			maxBytes := 30_000
			all := outBatches(t, New(config()), run, Options{MaxBytes: maxBytes, Codecs: []metadata.Codec{to}})
			for i, p := range all {
				if len(p.Bytes) < maxBytes/2 && i < len(all)-1 {
					t.Errorf("%s to %s: outgoing batch %d of %d has %d bytes, want at least half of %d", codec, to, i, len(all), len(p.Bytes), maxBytes)
				}
			}
		}
	}
}

// Certain differences between stored batches end a merged batch.
func TestEndOfMergedBatch(t *testing.T) {
	type part struct {
		base  int64
		n     int
		epoch int32
		unset bool
	}
	for name, tc := range map[string]struct {
		parts []part
		want  []int32 // records in each outgoing batch
	}{
		"no difference":     {[]part{{0, 5, 1, false}, {5, 5, 1, false}}, []int32{10}},
		"another epoch":     {[]part{{0, 5, 1, false}, {5, 5, 2, false}, {10, 1, 2, false}}, []int32{5, 6}},
		"missing records":   {[]part{{0, 5, 1, false}, {6, 5, 1, false}, {11, 1, 1, false}}, []int32{5, 6}},
		"the clock was set": {[]part{{0, 5, 1, true}, {5, 5, 1, true}, {10, 5, 1, false}, {15, 1, 1, false}}, []int32{16}},
		"large batch":       {[]part{{0, 5, 1, false}, {5, 5, 1, false}, {10, 300, 1, false}, {310, 1, 1, false}, {311, 1, 1, false}}, []int32{10, 300, 2}},
		"size limit":        {[]part{{0, 100, 1, false}, {100, 100, 1, false}, {200, 100, 1, false}}, []int32{200, 100}},
	} {
		t.Run(name, func(t *testing.T) {
			var run []byte
			var want []batch.Record
			for _, p := range tc.parts {
				records := readings(int(p.base), p.n)
				for i := range records {
					records[i].Offset = p.base + int64(i)
				}
				put := records
				if p.unset {
					put = unsetClock(records, boot, 5000)
					for i := range records {
						records[i].Headers = put[i].Headers
					}
				}
				run = append(run, stored(t, metadata.CodecSnappy, p.base, p.epoch, p.unset, put)...)
				want = append(want, records...)
			}
			all := outBatches(t, New(config()), run, Options{Merge: Merge{Bytes: 64 << 10}})
			var counts []int32
			for _, p := range all {
				counts = append(counts, p.Header.Count)
			}
			if !slices.Equal(counts, tc.want) {
				t.Fatalf("got outgoing batches of %v records, want %v", counts, tc.want)
			}
			mustEqual(t, decodeAll(t, all), want)
		})
	}
}

// Merged batches respect Merge.Bytes and MaxRecords, and reach at least a third of the size limit.
func TestLimitsOfMergedBatch(t *testing.T) {
	run, records := runOf(t, 120, 20)
	for _, maxBytes := range []int{4 << 10, 10_000, 100_000, 1 << 30} {
		limit := min(maxBytes, MaxMergedBytes)
		all := outBatches(t, New(config()), run, Options{Merge: Merge{Bytes: maxBytes}})
		for i, p := range all {
			size := batch.HeaderLen + batch.SectionSize(p.Bytes)
			if size > limit && p.Copied {
				t.Errorf("an outgoing batch has %d bytes, want at most %d", size, limit)
			}
			if size < limit/3 && i < len(all)-1 {
				t.Errorf("an outgoing batch has %d bytes, want at least %d", size, limit/3)
			}
		}
		mustEqual(t, decodeAll(t, all), records)
	}
	var tiny []byte
	one := stored(t, metadata.CodecNone, 0, 0, false, []batch.Record{{}})
	for i := range MaxRecords + 10 {
		batch.Stamp(one, int64(i), 0)
		tiny = append(tiny, one...)
	}
	if p := next(t, New(config()), tiny, merging); p.Header.Count != MaxRecords {
		t.Errorf("an outgoing batch has %d records, want %d", p.Header.Count, MaxRecords)
	}
}

// For a damaged batch, Next returns an error with its offsets. The batches before it are in an earlier
// outgoing batch.
func TestDamage(t *testing.T) {
	parts := [][]byte{}
	for i := range 5 {
		parts = append(parts, stored(t, metadata.CodecZstd, int64(i*10), 1, false, readings(i*10, 10)))
	}
	parts[2][len(parts[2])-1] ^= 1
	run := slices.Concat(parts...)
	for name, o := range map[string]Options{"merged": merging, "identified": {Merge: merging.Merge, IDs: idsOf("s/t/0")}} {
		t.Run(name, func(t *testing.T) {
			s := New(config())
			p := next(t, s, run, o)
			if p.Header.Count != 20 {
				t.Fatalf("the outgoing batch before the damage has %d records, want 20", p.Header.Count)
			}
			_, err := s.Next(run[p.Used:], nil, o)
			damage, ok := errors.AsType[*DamageError](err)
			if !ok || !errors.Is(err, batch.ErrChecksum) {
				t.Fatalf("got %v, want a DamageError for a wrong checksum", err)
			}
			if damage.FirstOffset != 20 || damage.LastOffset != 29 {
				t.Fatalf("got damage at offsets %d to %d, want 20 to 29", damage.FirstOffset, damage.LastOffset)
			}
			rest := run[p.Used+len(parts[2]):]
			if p := next(t, s, rest, o); p.Header.BaseOffset != 30 || p.Header.Count != 20 {
				t.Errorf("after the damage: got header %+v, want 20 records starting at 30", p.Header)
			}
		})
	}
	t.Run("one batch before it", func(t *testing.T) {
		s := New(config())
		if p := next(t, s, run[len(parts[0]):], merging); p.Copied || !bytes.Equal(p.Bytes, parts[1]) {
			t.Errorf("got header %+v, want the stored batch before the damage", p.Header)
		}
	})
	t.Run("not decompressed", func(t *testing.T) {
		p, err := New(config()).Next(parts[2], nil, Options{})
		if err != nil || !bytes.Equal(p.Bytes, parts[2]) {
			t.Errorf("got %v, want the stored batch without a check", err)
		}
	})
}

func idsOf(log string) IDs {
	return func(epoch int32) string { return fmt.Sprint(log, "/", epoch) }
}

// With IDs, every record has an ID. Building a batch again yields the same bytes.
func TestIdentified(t *testing.T) {
	run, records := runOf(t, 3, 7)
	for i := range records {
		records[i].Headers = append(slices.Clip(records[i].Headers), batch.RecordHeader{Key: record.HeaderID, Value: fmt.Appendf(nil, "north/mqtt/4/3/%d", i)})
	}
	o := Options{IDs: idsOf("north/mqtt/4")}
	for name, tc := range map[string]struct {
		s     *Shaper
		merge Merge
		want  int
	}{"nil": {nil, Merge{}, 3}, "not merged": {New(config()), Merge{}, 3}, "merged": {New(config()), merging.Merge, 1}} {
		t.Run(name, func(t *testing.T) {
			o.Merge = tc.merge
			all := outBatches(t, tc.s, run, o)
			if len(all) != tc.want {
				t.Errorf("got %d outgoing batches, want %d", len(all), tc.want)
			}
			mustEqual(t, decodeAll(t, all), records)
			again := outBatches(t, tc.s, run, o)
			for i := range all {
				if !bytes.Equal(all[i].Bytes, again[i].Bytes) {
					t.Errorf("outgoing batch %d differs when it is built again", i)
				}
			}
		})
	}
}

// The largest batches have no space for the IDs, so they are split into several outgoing batches. A single
// record that has no space for its ID is sent without it.
func TestIdentifiedLarge(t *testing.T) {
	o := Options{IDs: idsOf(strings.Repeat("x", 100))}
	rng := newRand(5)
	full := func(size int) (run []byte, records []batch.Record) {
		b := batch.NewBuilder(metadata.CodecNone)
		for {
			r := batch.Record{Offset: int64(len(records)), Timestamp: now, Value: make([]byte, size)}
			for i := range r.Value {
				r.Value[i] = byte(rng.Uint32())
			}
			full, err := b.Append(&r)
			if err != nil {
				t.Fatal(err)
			}
			if full {
				run, err := b.AppendTo(nil, batch.NoProducer)
				if err != nil {
					t.Fatal(err)
				}
				return run, records
			}
			records = append(records, r)
		}
	}
	for size, want := range map[int]int{10: 8, 500: 2, 990_000: 1, 999_900: 1} {
		run, records := full(size)
		all := outBatches(t, New(config()), run, o)
		if len(all) > want {
			t.Errorf("records of %d bytes: got %d outgoing batches, want at most %d", size, len(all), want)
		}
		if all[0].LacksID != (size == 999_900) {
			t.Errorf("records of %d bytes: LacksID is %t", size, all[0].LacksID)
		}
		if size < 999_900 {
			for i := range records {
				records[i].Headers = []batch.RecordHeader{{Key: record.HeaderID, Value: fmt.Appendf(nil, "%s/%d", o.IDs(-1), i)}}
			}
		}
		mustEqual(t, decodeAll(t, all), records)
	}
}

// A record loses its ID only if that makes it fit. Otherwise it needs a higher limit anyway, which the topic may already have.
func TestRecordAboveLimitKeepsID(t *testing.T) {
	b := batch.NewBuilder(metadata.CodecNone)
	r := batch.Record{Timestamp: now, Value: make([]byte, 20_000)}
	rand.NewChaCha8([32]byte{}).Read(r.Value)
	_, appendErr := b.Append(&r)
	one, err := b.AppendTo(nil, batch.NoProducer)
	if err = cmp.Or(appendErr, err); err != nil {
		t.Fatal(err)
	}
	for limit, lacksID := range map[int]bool{5000: false, len(one) - 1: false, len(one): true, len(one) + 1000: false} {
		p := next(t, nil, one, Options{IDs: realIDs, MaxBytes: limit, ReportedMaxBytes: limit})
		if p.LacksID != lacksID || bytes.Contains(p.Bytes, []byte(record.HeaderID)) == lacksID {
			t.Errorf("limit of %d bytes: LacksID is %t in a batch of %d bytes, want %t", limit, p.LacksID, len(p.Bytes), lacksID)
		}
	}
}

// A Kafka client on site may store a record that fills a whole builder once it is decompressed.
func TestLargestRecordIsSentWithoutID(t *testing.T) {
	var reader batch.RawReader
	var raw batch.Raw
	if err := cmp.Or(reader.Reset(stored(t, metadata.CodecNone, 0, 3, false, readings(0, 1)), 1<<20), reader.Next(&raw)); err != nil {
		t.Fatal(err)
	}
	b := batch.NewBuilder(metadata.CodecGzip)
	for size := batch.MaxBuilderBytes - batch.HeaderLen; b.Count() == 0; size -= 20 {
		large, _ := raw.WithValue(nil, make([]byte, size))
		b.AppendRaw(&large, nil, batch.MaxBuilderBytes)
	}
	one, _ := b.AppendTo(nil, batch.NoProducer)
	if p := next(t, nil, one, Options{IDs: realIDs}); !p.LacksID || !bytes.Equal(p.Bytes, one) {
		t.Errorf("got %+v, want the stored batch", p.Header)
	}
}

// A span is full if no more records could be added to it.
func TestSpan(t *testing.T) {
	small, _ := runOf(t, 3, 5)
	large, _ := runOf(t, 2, 1000)
	many, _ := runOf(t, 30, 40)
	epochs := append(stored(t, metadata.CodecZstd, 0, 1, false, readings(0, 2)), stored(t, metadata.CodecZstd, 2, 2, false, readings(2, 2))...)
	clocks := append(stored(t, metadata.CodecZstd, 0, 1, true, readings(0, 2)), stored(t, metadata.CodecZstd, 2, 1, false, readings(2, 2))...)
	m := merging.Merge
	for name, tc := range map[string]struct {
		run  []byte
		o    Options
		want Span // without Bytes
	}{
		"space for more":          {small, merging, Span{Batches: 3, Records: 15}},
		"from inside a batch":     {small, Options{Merge: m, From: 3}, Span{Batches: 3, Records: 12}},
		"exactly RecordsMax":      {small, Options{Merge: m, From: 3, MaxRecords: 12}, Span{Batches: 3, Records: 12, Full: true}},
		"more than RecordsMax":    {small, Options{Merge: m, MaxRecords: 12}, Span{Batches: 2, Records: 10, Full: true}},
		"large batch":             {large, Options{Merge: Merge{Bytes: MaxMergedBytes, LargeBytes: 128 << 10}}, Span{Batches: 1, Records: 1000, Full: true}},
		"less than half of Bytes": {large, merging, Span{Batches: 2, Records: 2000}},
		"enough for a batch":      {many, Options{Merge: Merge{Bytes: 30_000}}, Span{Batches: 3, Records: 120, Full: true}},
		"another epoch":           {epochs, merging, Span{Batches: 1, Records: 2, Full: true}},
		"another clock":           {clocks, merging, Span{Batches: 1, Records: 2, Full: true}},
		"no merging":              {small, Options{}, Span{Batches: 1, Records: 5, Full: true}},
		"empty run":               {nil, merging, Span{Batches: 1, Full: true}},
	} {
		got := tc.o.Span(tc.run)
		got.Bytes = 0
		if got != tc.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tc.want)
		}
	}
}

func TestScratchIsUsed(t *testing.T) {
	run, _ := runOf(t, 10, 5)
	scratch := make([]byte, 0, 64<<10)
	p, err := New(config()).Next(run, scratch, merging)
	if err != nil || &p.Bytes[0] != &scratch[:1][0] {
		t.Errorf("the outgoing batch is not in scratch; %v", err)
	}
}
