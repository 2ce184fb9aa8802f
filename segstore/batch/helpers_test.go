package batch

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"cistern/gossip/metadata"
)

var codecs = []metadata.Codec{metadata.CodecNone, metadata.CodecGzip, metadata.CodecSnappy, metadata.CodecLZ4, metadata.CodecZstd}

func newRand(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 0)) }

// readings returns similar records, like those that sensors send. They compress well.
func readings(n int) []Record {
	records := make([]Record, n)
	for i := range records {
		records[i] = Record{
			Offset:    int64(i),
			Timestamp: 1_700_000_000_000 + int64(i)*20,
			Key:       fmt.Appendf(nil, "plant/line%d/temperature", i%8),
			Value:     fmt.Appendf(nil, `{"c":%.2f,"unit":"celsius","sensor":"t-%04d","seq":%d}`, 20+math.Sin(float64(i)), i%8, i),
			Headers:   []RecordHeader{{Key: "cistern.site", Value: []byte("plant-7")}},
		}
	}
	return records
}

// randomRecords returns random valid records.
func randomRecords(rng *rand.Rand) []Record {
	records := make([]Record, 1+rng.IntN(60))
	for i := range records {
		records[i] = Record{
			Offset:    int64(i),
			Timestamp: randomTimestamp(rng),
			Key:       randomBytes(rng),
			Value:     randomBytes(rng),
		}
		for range rng.IntN(4) {
			records[i].Headers = append(records[i].Headers,
				RecordHeader{Key: string(randomBytes(rng)), Value: randomBytes(rng)})
		}
	}
	return records
}

func randomTimestamp(rng *rand.Rand) int64 {
	switch rng.IntN(10) {
	case 0:
		return -1
	case 1:
		return int64(rng.Uint64())
	default:
		return 1_700_000_000_000 + rng.Int64N(1e9)
	}
}

// randomBytes returns null, empty, repetitive or random bytes.
func randomBytes(rng *rand.Rand) []byte {
	switch rng.IntN(6) {
	case 0:
		return nil
	case 1:
		return []byte{}
	case 2:
		return slices.Repeat([]byte("ab"), rng.IntN(500))
	default:
		b := make([]byte, rng.IntN(200))
		for i := range b {
			b[i] = byte(rng.Uint32())
		}
		return b
	}
}

// build returns a single encoded batch that contains all the records.
func build(t testing.TB, codec metadata.Codec, p Producer, records []Record) []byte {
	t.Helper()
	b := NewBuilder(codec)
	for i := range records {
		if full, err := b.Append(&records[i]); full || err != nil {
			t.Fatalf("record %d: full %v, %v", i, full, err)
		}
	}
	encoded, err := b.AppendTo(nil, p)
	if err != nil {
		t.Fatal(err)
	}
	return encoded
}

// decode returns the records of a valid batch.
func decode(t testing.TB, encoded []byte) []Record {
	t.Helper()
	if _, err := Verify(encoded); err != nil {
		t.Fatal(err)
	}
	records, err := tryDecode(encoded, 4*metadata.MaxBatchBytes)
	if err != nil {
		t.Fatal(err)
	}
	return records
}

func tryDecode(encoded []byte, maxSize int) (records []Record, err error) {
	for r, err := range Records(encoded, maxSize) {
		if err != nil {
			return records, err
		}
		records = append(records, r)
	}
	return records, nil
}

func mustEqual(t testing.TB, got, want []Record) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%d records, want %d", len(got), len(want))
	}
	for i := range got {
		if !equalRecord(got[i], want[i]) {
			t.Fatalf("record %d is\n%.200v, want\n%.200v", i, fmt.Sprint(got[i]), fmt.Sprint(want[i]))
		}
	}
}

func equalRecord(a, b Record) bool {
	return a.Offset == b.Offset && a.Timestamp == b.Timestamp &&
		equalNullable(a.Key, b.Key) && equalNullable(a.Value, b.Value) &&
		slices.EqualFunc(a.Headers, b.Headers, func(x, y RecordHeader) bool {
			return x.Key == y.Key && equalNullable(x.Value, y.Value)
		})
}

// equalNullable distinguishes null from empty.
func equalNullable(a, b []byte) bool { return (a == nil) == (b == nil) && slices.Equal(a, b) }
