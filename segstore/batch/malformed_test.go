package batch

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

func TestMalformedBatches(t *testing.T) {
	whole := build(t, metadata.CodecZstd, NoProducer, readings(30))
	put16 := func(pos int, v uint16) func([]byte) []byte {
		return func(b []byte) []byte { be.PutUint16(b[pos:], v); return b }
	}
	put32 := func(pos int, v int32) func([]byte) []byte {
		return func(b []byte) []byte { be.PutUint32(b[pos:], uint32(v)); return b }
	}
	put64 := func(pos int, v uint64) func([]byte) []byte {
		return func(b []byte) []byte { be.PutUint64(b[pos:], v); return b }
	}
	tests := []struct {
		name   string
		damage func([]byte) []byte
		want   error
	}{
		{"no bytes", func(b []byte) []byte { return nil }, ErrTruncated},
		{"truncated header", func(b []byte) []byte { return b[:HeaderLen-1] }, ErrTruncated},
		{"header only", func(b []byte) []byte { return b[:HeaderLen] }, ErrTruncated},
		{"last byte missing", func(b []byte) []byte { return b[:len(b)-1] }, ErrTruncated},
		{"one extra byte", func(b []byte) []byte { return append(b, 0) }, ErrMalformed},
		{"all zero, like a preallocated page", func(b []byte) []byte { clear(b); return b }, ErrMagic},
		{"all 0xff, like an erased flash page", func(b []byte) []byte { return bytes.Repeat([]byte{0xff}, len(b)) }, ErrMagic},
		{"message set v1", func(b []byte) []byte { b[posMagic] = 1; return b }, ErrMagic},
		{"unknown magic", func(b []byte) []byte { b[posMagic] = 3; return b }, ErrMagic},
		{"length zero", put32(posLength, 0), ErrMalformed},
		{"length negative", put32(posLength, -1), ErrMalformed},
		{"length within the header", put32(posLength, minLength-1), ErrMalformed},
		{"length of two GiB", put32(posLength, 1<<31-1), ErrTooLarge},
		{"length one too long", func(b []byte) []byte { return put32(posLength, int32(len(b)-lengthEnd+1))(b) }, ErrTruncated},
		{"length one too short", func(b []byte) []byte { return put32(posLength, int32(len(b)-lengthEnd-1))(b) }, ErrMalformed},
		{"unknown codec", put16(posAttributes, 5), ErrMalformed},
		{"last offset delta negative", put32(posLastOffsetDelta, -1), ErrMalformed},
		{"count negative", put32(posCount, -1), ErrMalformed},
		{"base offset negative", put64(posBaseOffset, 1<<63), ErrMalformed},
		{"offsets overflow", put64(posBaseOffset, 1<<63-1), ErrMalformed},
		{"wrong CRC", put32(posCRC, 0), ErrChecksum},
		{"changed header field", put64(posMaxTimestamp, 1), ErrChecksum},
		{"flipped bit in the records", func(b []byte) []byte { b[len(b)-1] ^= 0x10; return b }, ErrChecksum},
		{"changed codec", put16(posAttributes, uint16(metadata.CodecLZ4)), ErrChecksum},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			b := test.damage(bytes.Clone(whole))
			if _, err := Verify(b); !errors.Is(err, test.want) {
				t.Errorf("Verify: %v, want %v", err, test.want)
			}
			// The other functions return the same error, except that they do not check the CRC.
			if test.want == ErrChecksum {
				return
			}
			if _, err := (Rewrite{}).Apply(nil, b); !errors.Is(err, test.want) {
				t.Errorf("Rewrite: %v, want %v", err, test.want)
			}
			if _, err := tryDecode(b, MaxSize); !errors.Is(err, test.want) {
				t.Errorf("Records: %v, want %v", err, test.want)
			}
		})
	}
}

func TestNext(t *testing.T) {
	var batches []byte
	for i := range 5 {
		batches = append(batches, build(t, codecs[i%len(codecs)], NoProducer, readings(1+i*7))...)
	}
	rest := batches
	for i := range 5 {
		_, encoded, r, err := Cut(rest)
		if err != nil {
			t.Fatal(err)
		}
		if got, want := len(decode(t, encoded)), 1+i*7; got != want || cap(encoded) != len(encoded) {
			t.Fatalf("batch %d: %d records, length %d, capacity %d; want %d records, and a capacity as large as the length",
				i, got, len(encoded), cap(encoded), want)
		}
		rest = r
	}
	if len(rest) != 0 {
		t.Errorf("%d bytes after the last batch, want 0", len(rest))
	}
	for cut := range len(batches) {
		rest, count := batches[:cut], 0
		var err error
		for err == nil && len(rest) > 0 {
			if _, _, rest, err = Cut(rest); err == nil {
				count++
			}
		}
		if (err != nil && !errors.Is(err, ErrTruncated)) || count > 4 {
			t.Fatalf("cut at %d: %d batches, %v; want at most 4, and no error or ErrTruncated", cut, count, err)
		}
	}
}

func TestStamp(t *testing.T) {
	encoded := build(t, metadata.CodecZstd, NoProducer, readings(3))
	Stamp(encoded, 1<<40, 77)
	h, err := Verify(encoded)
	await.NoError(t, err)
	gotFields := map[string]int64{"base": h.BaseOffset, "last": h.LastOffset(), "next": h.NextOffset()}
	wantFields := map[string]int64{"base": 1 << 40, "last": 1<<40 + 2, "next": 1<<40 + 3}
	if diff := cmp.Diff(wantFields, gotFields); diff != "" {
		t.Errorf("offsets (-want +got):\n%s", diff)
	}
	if h.LeaderEpoch != 77 {
		t.Errorf("h.LeaderEpoch = %v, want 77", h.LeaderEpoch)
	}
	if got := decode(t, encoded)[2].Offset; got != 1<<40+2 {
		t.Errorf("the third record has offset %d, want %d", got, int64(1<<40+2))
	}
}

func TestCheckProduced(t *testing.T) {
	good, _ := ParseHeader(build(t, metadata.CodecNone, NoProducer, readings(3)))
	gap, empty, control := good, good, good
	gap.LastOffsetDelta++
	empty.Count, empty.LastOffsetDelta = 0, 0
	control.Attributes |= attrControl
	if err := good.CheckProduced(); err != nil {
		t.Error(err)
	}
	for name, h := range map[string]Header{"gap": gap, "empty": empty, "control": control} {
		if err := h.CheckProduced(); !errors.Is(err, ErrMalformed) {
			t.Errorf("%s: %v, want ErrMalformed", name, err)
		}
	}
}

// withHeader returns a batch with a valid header and CRC, regardless of what the records section contains.
func withHeader(codec metadata.Codec, count, lastDelta int32, records []byte) []byte {
	b := make([]byte, HeaderLen, HeaderLen+len(records))
	b[posMagic] = magicV2
	be.PutUint16(b[posAttributes:], uint16(codec))
	be.PutUint32(b[posLastOffsetDelta:], uint32(lastDelta))
	be.PutUint32(b[posCount:], uint32(count))
	putProducer(b, NoProducer)
	b = append(b, records...)
	fixHeader(b)
	return b
}

// varints encodes the fields of a record, with numbers as varints and strings verbatim.
func varints(fields ...any) (b []byte) {
	for _, f := range fields {
		switch f := f.(type) {
		case int64:
			b = binary.AppendVarint(b, f)
		case int:
			b = binary.AppendVarint(b, int64(f))
		case string:
			b = append(b, f...)
		}
	}
	return b
}

// Malformed records are rejected even if their batch's CRC is correct.
func TestMalformedRecords(t *testing.T) {
	// length, attributes, timestamp, offset, key, value, headers
	first := varints(6, "\x00", 0, 0, -1, -1, 0)
	second := varints(6, "\x00", 0, 1, -1, -1, 0)
	tooLong := string(slices.Repeat([]byte{0xff}, 10)) + "\x01"
	tests := []struct {
		name    string
		count   int32
		records []byte
	}{
		{"no records, count 1", 1, nil},
		{"fewer records than the count", 2, first},
		{"more records than the count", 1, slices.Concat(first, second)},
		{"length negative", 1, varints(-6, "\x00", 0, 0, -1, -1, 0)},
		{"length too long", 1, varints(7, "\x00", 0, 0, -1, -1, 0)},
		{"length too short", 1, varints(5, "\x00", 0, 0, -1, -1, 0)},
		{"length zero", 1, varints(0)},
		{"length of more than five bytes", 1, varints(tooLong)},
		{"bytes after the last field", 1, varints(7, "\x00", 0, 0, -1, -1, 0, "x")},
		{"two records with the same offset", 2, slices.Concat(first, first)},
		{"descending offsets", 2, slices.Concat(second, first)},
		{"offset negative", 1, varints(6, "\x00", 0, -1, -1, -1, 0)},
		{"offset above the last one", 1, varints(6, "\x00", 0, 63, -1, -1, 0)},
		{"offset out of range", 1, varints(11, "\x00", 0, int64(1<<40), -1, -1, 0)},
		{"timestamp of more than ten bytes", 1, varints(13, "\x00", tooLong, 0)},
		{"key length below -1", 1, varints(6, "\x00", 0, 0, -2, -1, 0)},
		{"key longer than the record", 1, varints(6, "\x00", 0, 0, 3, -1, 0)},
		{"value longer than the record", 1, varints(6, "\x00", 0, 0, -1, 60, 0)},
		{"header count negative", 1, varints(6, "\x00", 0, 0, -1, -1, -1)},
		{"header count without headers", 1, varints(6, "\x00", 0, 0, -1, -1, 1)},
		{"a billion headers", 1, varints(10, "\x00", 0, 0, -1, -1, 1<<30)},
		{"header key null", 1, varints(8, "\x00", 0, 0, -1, -1, 1, -1, -1)},
		{"header key truncated", 1, varints(8, "\x00", 0, 0, -1, -1, 1, 9, -1)},
		{"header value below -1", 1, varints(8, "\x00", 0, 0, -1, -1, 1, 0, -2)},
	}
	if records, err := tryDecode(withHeader(0, 2, 1, slices.Concat(first, second)), MaxSize); err != nil || len(records) != 2 {
		t.Fatalf("two valid records: got %d, %v", len(records), err)
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			b := withHeader(metadata.CodecNone, test.count, 1, test.records)
			if _, err := Verify(b); err != nil {
				t.Fatal(err)
			}
			if records, err := tryDecode(b, MaxSize); !errors.Is(err, ErrMalformed) {
				t.Errorf("got %d records, %v; want ErrMalformed", len(records), err)
			}
		})
	}
}

// Compacted topics have gaps between offsets.
func TestGapsBetweenOffsets(t *testing.T) {
	b := withHeader(metadata.CodecNone, 2, 9, varints(6, "\x00", 0, 2, -1, -1, 0, 6, "\x00", 0, 7, -1, -1, 0))
	records, err := tryDecode(b, MaxSize)
	if err != nil || len(records) != 2 {
		t.Fatalf("got %+v, %v; want 2 records", records, err)
	}
	if diff := cmp.Diff([]int64{2, 7}, []int64{records[0].Offset, records[1].Offset}); diff != "" {
		t.Errorf("offsets (-want +got):\n%s", diff)
	}
}

// With log append time, every record gets the header's max timestamp.
func TestLogAppendTime(t *testing.T) {
	encoded := build(t, metadata.CodecNone, NoProducer, readings(3))
	encoded[posAttributes+1] |= attrLogAppendTime
	be.PutUint64(encoded[posMaxTimestamp:], 99)
	fixHeader(encoded)
	for _, r := range decode(t, encoded) {
		if r.Timestamp != 99 {
			t.Errorf("record %d has timestamp %d, want 99", r.Offset, r.Timestamp)
		}
	}
}
