package logreader

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader/logtest"
)

// newLog returns a log of batches with three records each. A record's value is its offset.
func newLog(batches int) *logtest.Log {
	log := &logtest.Log{Codec: metadata.CodecGzip}
	for range batches {
		var records []batch.Record
		for i := range int64(3) {
			offset := log.HighWatermark() + i
			records = append(records, logtest.Record(offset, "a topic that is long enough to be compressed", fmt.Sprint(offset)))
		}
		log.Append(records...)
	}
	return log
}

func describe(r *batch.Record, gap *Gap) string {
	if gap == nil {
		return string(r.Value)
	}
	cause := "damaged"
	if _, isLost := errors.AsType[*segstore.CorruptError](gap.Cause); isLost {
		cause = "lost"
	} else if errors.Is(gap.Cause, ErrDeleted) {
		cause = "deleted"
	}
	return fmt.Sprintf("%s %d to %d", cause, gap.From, gap.To-1)
}

// damagingLog modifies the batch at one base offset in every read.
type damagingLog struct {
	*logtest.Log
	base   int64
	damage func(encoded []byte)
}

func (l damagingLog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	out, err := l.Log.Read(offset, buf, maxSize)
	for rest := out; len(rest) > 0; {
		h, encoded, after, _ := batch.Cut(rest)
		if h.BaseOffset == l.base {
			l.damage(encoded)
		}
		rest = after
	}
	return out, err
}

// Each offset is yielded once and in order, as a record or in a gap. That holds for any size of a read, and for a
// caller that breaks out of the loop at any point.
func TestRecordsAndGaps(t *testing.T) {
	const lastOffsetDeltaAt, crcAt, attributesAt = 23, 17, 21
	for name, test := range map[string]struct {
		from    int64
		deleted int64
		lost    []int64
		damage  func([]byte) // of the batch with offsets 3 to 5
		want    []string
	}{
		"from the middle of a batch": {from: 4, want: []string{"4", "5", "6", "7"}},
		"deleted":                    {from: 1, deleted: 6, want: []string{"deleted 1 to 5", "6", "7"}},
		"lost in the middle":         {from: 2, lost: []int64{3}, want: []string{"2", "lost 3 to 5", "6", "7"}},
		"from within a loss":         {from: 4, lost: []int64{3}, want: []string{"lost 4 to 5", "6", "7"}},
		"lost at the end":            {from: 5, lost: []int64{6}, want: []string{"5", "lost 6 to 8"}},
		"deleted, then lost":         {deleted: 3, lost: []int64{0, 3}, want: []string{"deleted 0 to 2", "lost 3 to 5", "6", "7"}},
		"damaged records": {from: 2, damage: func(b []byte) { b[len(b)-1]++ },
			want: []string{"2", "damaged 3 to 5", "6", "7"}},
		"a damaged last offset": {from: 2, damage: func(b []byte) { b[lastOffsetDeltaAt+1]++ },
			want: []string{"2", "damaged 3 to 3", "damaged 4 to 4", "damaged 5 to 5", "6", "7"}},
		"undecodable under a valid CRC": {from: 4, damage: func(b []byte) {
			b[batch.HeaderLen]++
			binary.BigEndian.PutUint32(b[crcAt:], crc32.Checksum(b[attributesAt:], crc32.MakeTable(crc32.Castagnoli)))
		}, want: []string{"damaged 4 to 5", "6", "7"}},
	} {
		stored := newLog(3)
		stored.DeleteBefore(test.deleted)
		for _, offset := range test.lost {
			stored.Lose(offset)
		}
		var log Log = stored
		if test.damage != nil {
			log = damagingLog{stored, 3, test.damage}
		}
		for _, maxBytes := range []int{1, 1 << 20} {
			for breakAt := range len(test.want) + 1 {
				r := Reader{Log: log, Next: test.from, MaxBytes: maxBytes}
				var got []string
				for record, gap := range r.Until(t.Context(), 8) {
					if len(got) == breakAt {
						break
					}
					got = append(got, describe(record, gap))
				}
				for record, gap := range r.Until(t.Context(), 8) {
					got = append(got, describe(record, gap))
				}
				if diff := cmp.Diff(test.want, got); diff != "" || r.Err != nil {
					t.Errorf("%s, reads of %d bytes, break at %d: error %v; -want +got:\n%s", name, maxBytes, breakAt, r.Err, diff)
				}
			}
		}
	}
}

// Without proof of a loss, nothing is skipped.
func TestTemporaryFailureIsNoGap(t *testing.T) {
	const magicAt = 16
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	errUnreachable := errors.New("no replica responds")
	failing := newLog(3)
	failing.Fail(errUnreachable)
	for name, test := range map[string]struct {
		ctx  context.Context
		log  Log
		want error
	}{
		"the log fails":            {t.Context(), failing, errUnreachable},
		"the log ends there":       {t.Context(), newLog(1), ErrNoRecords},
		"the log ends earlier":     {t.Context(), newLog(0), ErrNoRecords},
		"a header can't be parsed": {t.Context(), damagingLog{newLog(3), 3, func(b []byte) { b[magicAt]++ }}, batch.ErrMagic},
		"canceled":                 {canceled, newLog(3), context.Canceled},
	} {
		r := Reader{Log: test.log, Next: 3, MaxBytes: 1}
		for record, gap := range r.Until(test.ctx, 9) {
			t.Errorf("%s: got %s, want nothing", name, describe(record, gap))
		}
		if !errors.Is(r.Err, test.want) || r.Next != 3 {
			t.Errorf("%s: stopped at %d with %v, want 3 and %v", name, r.Next, r.Err, test.want)
		}
	}
}

func TestUnselectedBatchIsNotDecoded(t *testing.T) {
	log := damagingLog{newLog(3), 3, func(b []byte) { clear(b[batch.HeaderLen:]) }}
	r := Reader{Log: log, Next: 2, MaxBytes: 1 << 20, Select: func(b *Batch) bool { return b.BaseOffset != 3 }}
	var got []string
	for record, gap := range r.Until(t.Context(), 7) {
		got = append(got, describe(record, gap))
	}
	if diff := cmp.Diff([]string{"2", "6"}, got); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

func TestRecordAt(t *testing.T) {
	log := newLog(3)
	log.DeleteBefore(3)
	log.Lose(3)
	for offset := range int64(9) {
		r, err := RecordAt(log, offset)
		if isGone := offset < 6; err != nil || (r == nil) != isGone || (r != nil && r.Offset != offset) {
			t.Errorf("offset %d: got %+v and error %v; the records below 6 are gone", offset, r, err)
		}
	}
}

// Both kinds of search end right after the last early batch that can be read and that no late one precedes. The
// binary one needs ordered timestamps for that.
func TestSearchAgreesWithLinearScan(t *testing.T) {
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 0))
		isOrdered := seed%2 == 0
		wanted := random.Int64N(30)
		log := new(logtest.Log)
		want := int64(0)
		hasLate := false
		for i := range random.Int64N(30) {
			at := i
			if !isOrdered {
				at = random.Int64N(32)
			}
			log.Append(slices.Repeat([]batch.Record{{Timestamp: at}}, 1+random.IntN(3))...)
			switch {
			case random.IntN(3) == 0:
				log.Lose(log.HighWatermark() - 1)
			case at >= wanted:
				hasLate = true
			case !hasLate:
				want = log.HighWatermark()
			}
		}
		search := Search{Log: log, IsLate: func(b *Batch) bool { return b.MaxTimestamp >= wanted }}
		if !isOrdered {
			search.Index = func(from int64) (int64, error) { return from, nil }
		}
		if got, err := search.First(t.Context(), 0, log.HighWatermark()); got != want || err != nil {
			t.Fatalf("seed %d: got offset %d and error %v, want %d", seed, got, err, want)
		}
	}
}

func TestSearchReadsLittle(t *testing.T) {
	log := newLog(1000)
	one, _ := log.Read(0, nil, 1)
	search := Search{Log: log, IsLate: func(b *Batch) bool { return b.MaxTimestamp >= 2000 }}
	for _, index := range []func(int64) (int64, error){nil, func(from int64) (int64, error) { return max(from, 1998), nil }} {
		search.Index = index
		before := log.ReadBytes()
		got, err := search.First(t.Context(), 0, log.HighWatermark())
		limit := 15 * len(one)
		if index != nil {
			limit = indexedBytes
		}
		if read := log.ReadBytes() - before; got != 1998 || err != nil || read > limit {
			t.Errorf("got offset %d and error %v after %d bytes, want 1998 within %d", got, err, read, limit)
		}
	}
}
