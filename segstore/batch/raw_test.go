package batch

import (
	"bytes"
	"io"
	"runtime/debug"
	"slices"
	"testing"

	"cistern/gossip/metadata"
)

// move moves the records of b to a new batch, adding the extra headers to each. It returns nil if b has no
// records or they do not fit.
func move(b []byte, maxSize int, extra ...RecordHeader) ([]byte, error) {
	var r RawReader
	if err := r.Reset(b, maxSize); err != nil {
		return nil, err
	}
	builder := NewBuilder(metadata.CodecNone)
	var raw Raw
	fits := true
	for {
		switch err := r.Next(&raw); {
		case err == io.EOF && (!fits || builder.Count() == 0):
			return nil, nil
		case err == io.EOF:
			return builder.AppendTo(nil, NoProducer)
		case err != nil:
			return nil, err
		}
		fits = fits && builder.AppendRaw(&raw, extra, MaxBuilderBytes)
	}
}

func TestMoveRecords(t *testing.T) {
	for seed := range uint64(100) {
		rng := newRand(seed)
		want := randomRecords(rng)
		encoded := build(t, codecs[rng.IntN(len(codecs))], NoProducer, want)
		Stamp(encoded, 4711, 3)
		moved, err := move(encoded, metadata.MaxBatchBytes)
		if err != nil {
			t.Fatal(err)
		}
		mustEqual(t, decode(t, moved), want)
		if plain := build(t, metadata.CodecNone, NoProducer, want); !bytes.Equal(plain, moved) {
			t.Fatal("moved records differ from those that a Builder encodes")
		}

		extra := []RecordHeader{{Key: "cistern.id", Value: randomBytes(rng)}, {Key: "cistern.time", Value: randomBytes(rng)}}[:1+rng.IntN(2)]
		if moved, err = move(encoded, metadata.MaxBatchBytes, extra...); err != nil {
			t.Fatal(err)
		}
		for i := range want {
			want[i].Headers = append(slices.Clip(want[i].Headers), extra...)
		}
		mustEqual(t, decode(t, moved), want)
	}
}

// With 64 or more headers, the header count takes two bytes.
func TestAdd64thHeader(t *testing.T) {
	r := Record{Value: []byte("v"), Headers: make([]RecordHeader, 63)}
	extra := RecordHeader{Key: "k"}
	moved, err := move(build(t, metadata.CodecZstd, NoProducer, []Record{r}), 1<<20, extra)
	if err != nil {
		t.Fatal(err)
	}
	r.Headers = append(r.Headers, extra)
	mustEqual(t, decode(t, moved), []Record{r})
}

func TestTruncate(t *testing.T) {
	records := readings(500)
	var r RawReader
	if err := r.Reset(build(t, metadata.CodecZstd, NoProducer, records), 1<<20); err != nil {
		t.Fatal(err)
	}
	var raw Raw
	b := NewBuilder(metadata.CodecZstd)
	for i := 0; r.Next(&raw) == nil; i++ {
		if i >= 100 {
			raw.Timestamp += 1e9 // must not affect the max timestamp after truncation
		}
		if !b.AppendRaw(&raw, nil, 1<<20) {
			t.Fatal("full")
		}
	}
	for _, n := range []int{1000, 100, 99, 1} {
		b.Truncate(n)
		encoded, err := b.AppendTo(nil, NoProducer)
		if err != nil {
			t.Fatal(err)
		}
		if want := build(t, metadata.CodecZstd, NoProducer, records[:min(n, 500)]); n <= 100 && !bytes.Equal(encoded, want) {
			t.Errorf("the batch with the first %d records differs from a new batch with them", n)
		}
	}
	b.Truncate(0)
	if b.Count() != 0 || b.Size() != HeaderLen {
		t.Errorf("after Truncate(0): %d records in %d bytes", b.Count(), b.Size())
	}
}

func TestAppendRawLimit(t *testing.T) {
	var r RawReader
	if err := r.Reset(build(t, metadata.CodecNone, NoProducer, readings(50)), 1<<20); err != nil {
		t.Fatal(err)
	}
	const maxSize = 2000
	var raw Raw
	b := NewBuilder(metadata.CodecNone)
	for r.Next(&raw) == nil && b.AppendRaw(&raw, nil, maxSize) {
	}
	size := b.Size()
	if size > maxSize || size < maxSize-200 {
		t.Errorf("full at %d bytes, want nearly %d", size, maxSize)
	}
	if b.AppendRaw(&raw, nil, maxSize) || b.Size() != size {
		t.Error("a record that does not fit was added, or changed the size")
	}
}

func TestRawHeader(t *testing.T) {
	records := []Record{{Headers: []RecordHeader{{Key: "a", Value: []byte("1")}, {Key: "b"}, {Key: "a", Value: []byte("2")}}}}
	var r RawReader
	var raw Raw
	if err := r.Reset(build(t, metadata.CodecNone, NoProducer, records), 1<<20); err != nil {
		t.Fatal(err)
	}
	if err := r.Next(&raw); err != nil {
		t.Fatal(err)
	}
	if v, ok := raw.Header("a"); string(v) != "1" || !ok {
		t.Errorf("a is %q, %v; want 1, the first of two", v, ok)
	}
	if v, ok := raw.Header("b"); v != nil || !ok {
		t.Errorf("b is %q, %v; want null", v, ok)
	}
	if v, ok := raw.Header("c"); v != nil || ok {
		t.Errorf("c is %q, %v; want none", v, ok)
	}
}

func TestMoveAllocatesNothing(t *testing.T) {
	if raceEnabled {
		t.Skip("not applicable with the race detector, which empties pools at random")
	}
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a garbage collection would empty the pools
	encoded := build(t, metadata.CodecZstd, NoProducer, readings(1000))
	var r RawReader
	var raw Raw
	b := NewBuilder(metadata.CodecZstd)
	b.SetCodec(metadata.CodecGzip, 3)
	var out []byte
	moveAll := func() {
		if err := r.Reset(encoded, 1<<20); err != nil {
			t.Fatal(err)
		}
		for r.Next(&raw) == nil {
			b.AppendRaw(&raw, nil, 1<<20)
		}
		out, _ = b.AppendTo(out[:0], NoProducer)
		b.Reset()
	}
	moveAll()
	if n := testing.AllocsPerRun(20, moveAll); n > 0 {
		t.Errorf("%v allocations, want 0", n)
	}
}

func TestLevels(t *testing.T) {
	records := readings(2000)
	size := map[int]int{}
	for _, level := range []int{-5, 0, 1, 3, 6, MaxLevel, 1000} {
		b := NewBuilder(metadata.CodecZstd)
		b.SetCodec(metadata.CodecGzip, level)
		for i := range records {
			if full, err := b.Append(&records[i]); full || err != nil {
				t.Fatal(full, err)
			}
		}
		encoded, err := b.AppendTo(nil, NoProducer)
		if err != nil {
			t.Fatal(err)
		}
		mustEqual(t, decode(t, encoded), records)
		size[level] = len(encoded)
	}
	// The sizes at the intermediate levels depend on the data.
	if size[MaxLevel] >= size[1] || size[1000] != size[MaxLevel] || size[-5] != size[1] {
		t.Errorf("bytes by level: %v; want fewer for LevelMax than for 1, and as many as for higher ones", size)
	}
}

func TestSectionSize(t *testing.T) {
	records := readings(300)
	want := len(build(t, metadata.CodecNone, NoProducer, records)) - HeaderLen
	for _, codec := range codecs {
		got := SectionSize(build(t, codec, NoProducer, records))
		if codec != metadata.CodecLZ4 && got != want {
			t.Errorf("%s: %d bytes, want %d", codec, got, want)
		}
	}
	for _, b := range [][]byte{nil, make([]byte, HeaderLen-1), make([]byte, HeaderLen), withHeader(metadata.CodecZstd, 1, 0, []byte("no frame"))} {
		if n := SectionSize(b); n < 0 || n > MaxSize {
			t.Errorf("invalid batch of %d bytes: got %d", len(b), n)
		}
	}
}
