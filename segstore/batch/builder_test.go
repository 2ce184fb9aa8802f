package batch

import (
	"bytes"
	"errors"
	"math"
	"math/rand/v2"
	"runtime/debug"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
)

func TestBuildAndDecode(t *testing.T) {
	for seed := range uint64(200) {
		rng := newRand(seed)
		records := randomRecords(rng)
		codec := codecs[rng.IntN(len(codecs))]
		p := Producer{ID: rng.Int64(), Epoch: int16(rng.Uint32()), Sequence: rng.Int32()}
		encoded := build(t, codec, p, records)
		mustEqual(t, decode(t, encoded), records)

		h, _ := ParseHeader(encoded)
		latest := int64(math.MinInt64)
		for _, r := range records {
			latest = max(latest, r.Timestamp)
		}
		wantHeader := h
		wantHeader.Producer = p
		wantHeader.BaseTimestamp = records[0].Timestamp
		wantHeader.MaxTimestamp = latest
		wantHeader.Count = int32(len(records))
		wantHeader.LeaderEpoch = -1
		if diff := cmp.Diff(wantHeader, h); diff != "" {
			t.Fatalf("seed %d: header (-want +got):\n%s", seed, diff)
		}
		if h.CheckProduced() != nil {
			t.Fatalf("seed %d: h.CheckProduced() = %v, want nil", seed, h.CheckProduced())
		}
	}
}

func TestAppendToKeepsTheBuffer(t *testing.T) {
	for _, codec := range codecs {
		b := NewBuilder(codec)
		records := readings(50)
		for i := range records {
			b.Append(&records[i])
		}
		unbuffered, _ := b.AppendTo(nil, NoProducer)
		appended, err := b.AppendTo([]byte("before"), NoProducer)
		if err != nil || !bytes.HasPrefix(appended, []byte("before")) || !bytes.Equal(appended[6:], unbuffered) {
			t.Errorf("%s: appending to a buffer gives %d bytes, want %d as without a buffer (%v)", codec, len(appended)-6, len(unbuffered), err)
		}
	}
}

// Incompressible records are stored uncompressed.
func TestIncompressibleRecords(t *testing.T) {
	noise := make([]byte, 1000)
	rng := newRand(1)
	for i := range noise {
		noise[i] = byte(rng.Uint32())
	}
	plain := len(build(t, metadata.CodecNone, NoProducer, readings(100)))
	for _, codec := range codecs[1:] {
		encoded := build(t, codec, NoProducer, readings(100))
		if h, _ := ParseHeader(encoded); h.Codec() != codec || len(encoded) > plain/2 {
			t.Errorf("%s: stored as %s in %d bytes, want at most half of %d", codec, h.Codec(), len(encoded), plain)
		}
		encoded = build(t, codec, NoProducer, []Record{{Value: noise}})
		if h, _ := ParseHeader(encoded); h.Codec() != metadata.CodecNone {
			t.Errorf("%s: random bytes are stored as %s, want none", codec, h.Codec())
		}
	}
}

func TestAppendCopiesTheRecord(t *testing.T) {
	b := NewBuilder(metadata.CodecNone)
	value := []byte("first")
	r := Record{Value: value}
	b.Append(&r)
	copy(value, "other")
	encoded, _ := b.AppendTo(nil, NoProducer)
	if got := decode(t, encoded); string(got[0].Value) != "first" {
		t.Errorf("value is %q after the caller changed its buffer, want first", got[0].Value)
	}
}

func TestBatchSizeLimit(t *testing.T) {
	for _, codec := range codecs {
		b := NewBuilder(codec)
		rng, noise := newRand(2), rand.NewChaCha8([32]byte{2})
		appended, decoded := 0, 0
		for batches := 0; batches < 3; appended++ {
			r := Record{Timestamp: randomTimestamp(rng), Value: make([]byte, rng.IntN(20_000))}
			noise.Read(r.Value)
			full, err := b.Append(&r)
			if err != nil {
				t.Fatal(err)
			}
			if !full {
				continue
			}
			encoded, err := b.AppendTo(nil, NoProducer)
			if err != nil || len(encoded) > metadata.MaxBatchBytes || len(encoded) > b.Size() {
				t.Fatalf("%s: %d bytes, want at most Size, %d (%v)", codec, len(encoded), b.Size(), err)
			}
			decoded += len(decode(t, encoded))
			batches++
			b.Reset()
			if full, err := b.Append(&r); full || err != nil {
				t.Fatalf("%s: a record in an empty batch: full %v, %v; want full false", codec, full, err)
			}
		}
		if got := decoded + b.Count(); got != appended {
			t.Errorf("%s: %d records in all batches, want %d", codec, got, appended)
		}
	}
}

// A record's size limit does not depend on the records before it.
func TestLargestRecord(t *testing.T) {
	longest := metadata.MaxLargeBatchBytes - SingleRecordSize(&Record{Value: make([]byte, 2_000_000)}) + 2_000_000
	for _, before := range []int{0, 1} {
		b := NewBuilder(metadata.CodecNone)
		for range before {
			b.Append(&Record{})
		}
		full, err := b.Append(&Record{Timestamp: math.MinInt64, Value: make([]byte, longest)})
		if err != nil || full != (before > 0) {
			t.Errorf("the longest record after %d others: full %v, %v; want full %v", before, full, err, before > 0)
		}
		count := b.Count()
		full, err = b.Append(&Record{Value: make([]byte, longest+1)})
		if full || !errors.Is(err, ErrTooLarge) {
			t.Errorf("a longer one after %d others: full %v, %v; want ErrTooLarge", before, full, err)
		}
		if b.Count() != count {
			t.Errorf("%d records after a rejected one, want %d", b.Count(), count)
		}
	}
}

func TestEmptyBatch(t *testing.T) {
	b := NewBuilder(metadata.CodecZstd)
	if out, err := b.AppendTo([]byte("x"), NoProducer); !errors.Is(err, ErrEmpty) || string(out) != "x" {
		t.Errorf("got %q, %v; want ErrEmpty", out, err)
	}
}

func TestUnknownCodec(t *testing.T) {
	b := NewBuilder(metadata.CodecZstd + 1)
	b.Append(&Record{})
	if out, err := b.AppendTo([]byte("x"), NoProducer); err == nil || string(out) != "x" {
		t.Errorf("got %q, %v; want an error", out, err)
	}
}

// After a large batch, a builder retains only a small buffer.
func TestResetFreesLargeBuffers(t *testing.T) {
	for _, size := range []int{100, MaxIdleBytes, 3 * MaxIdleBytes, metadata.MaxBatchBytes / 2} {
		b := NewBuilder(metadata.CodecNone)
		for range 3 {
			for b.Size() < size {
				b.Append(&Record{Value: make([]byte, 90)})
			}
			b.Reset()
			if cap(b.records) > MaxIdleBytes || cap(b.own) > MaxIdleBytes || b.pooled != nil {
				t.Errorf("after a batch of %d bytes, Reset keeps buffers of %d and %d bytes; want at most %d", size, cap(b.records), cap(b.own), MaxIdleBytes)
			}
		}
	}
}

// Buffers move between builders, but no two builders use the same buffer at the same time.
func TestPooledBuffersAreNotShared(t *testing.T) {
	builders := make([]*Builder, 4)
	for i := range builders {
		builders[i] = NewBuilder(metadata.CodecNone)
	}
	for round := range 20 {
		for i, b := range builders {
			b.Reset()
			for b.Size() < 40_000*(1+(i+round)%4) {
				b.Append(&Record{Value: bytes.Repeat([]byte{byte(i)}, 500)})
			}
		}
		for i, b := range builders {
			encoded, _ := b.AppendTo(nil, NoProducer)
			for _, r := range decode(t, encoded) {
				if r.Value[0] != byte(i) || r.Value[499] != byte(i) {
					t.Fatalf("builder %d has a record of builder %d", i, r.Value[0])
				}
			}
		}
	}
}

func TestBuildAllocatesNothing(t *testing.T) {
	if raceEnabled {
		t.Skip("not applicable with the race detector, which empties pools at random")
	}
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a garbage collection would empty the pools
	for _, records := range [][]Record{readings(100), readings(3000)} {
		for _, codec := range codecs {
			b := NewBuilder(codec)
			var dst []byte
			run := func() {
				for i := range records {
					b.Append(&records[i])
				}
				dst, _ = b.AppendTo(dst[:0], NoProducer)
				b.Reset()
			}
			run()
			if n := testing.AllocsPerRun(20, run); n > 0 {
				t.Errorf("%s: %v allocations for a batch of %d records, want 0", codec, n, len(records))
			}
		}
	}
}
