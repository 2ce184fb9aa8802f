package rebatch

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// storedLog is a randomly generated on-disk log.
type storedLog struct {
	run     []byte
	records map[int64]storedRecord // records of the undamaged batches by offset
	damaged []int64                // base offsets of the damaged batches
}

// storedRecord is a record with its timestamp corrected, where possible.
type storedRecord struct {
	batch.Record
	epoch   int32
	hasTime bool
}

// newStoredLog returns a log with batches of all kinds.
func newStoredLog(t testing.TB, rng *rand.Rand) *storedLog {
	f := &storedLog{records: map[int64]storedRecord{}}
	codecs := []metadata.Codec{metadata.CodecNone, metadata.CodecSnappy, metadata.CodecLZ4, metadata.CodecZstd}
	offset, epoch, at, unset := rng.Int64N(1000), int32(rng.IntN(5)), bootAt, rng.IntN(3) == 0
	for range 1 + rng.IntN(40) {
		switch rng.IntN(12) {
		case 0:
			offset += 1 + rng.Int64N(50)
		case 1:
			epoch++
		case 2:
			unset = !unset
		}
		records := randomRecords(rng, &at)
		name, id := boot, batch.ClockID{Producer: int64(rng.IntN(3)), Number: int16(rng.IntN(3))}
		if id.Producer == 0 {
			name = "other"
		}
		put := records
		if unset {
			put = unsetClock(records, name, 1e8*id.Producer+1e7*int64(id.Number))
		}
		one := stored(t, codecs[rng.IntN(len(codecs))], offset, epoch, unset, put)
		if unset {
			one = withClockID(t, one, id)
		}
		if rng.IntN(15) == 0 {
			one[batch.HeaderLen+rng.IntN(len(one)-batch.HeaderLen)] ^= byte(1 << rng.IntN(8))
			f.damaged = append(f.damaged, offset)
		} else {
			for i, r := range put {
				hasTime := !unset || name == boot
				if hasTime {
					r.Timestamp = records[i].Timestamp
				}
				r.Offset = offset + int64(i)
				f.records[r.Offset] = storedRecord{r, epoch, hasTime}
			}
		}
		f.run = append(f.run, one...)
		offset += int64(len(records))
	}
	return f
}

// randomOptions returns random options.
func randomOptions(rng *rand.Rand) Options {
	var o Options
	if rng.IntN(4) == 0 {
		o.IDs = idsOf("stream/0")
	}
	o.OriginalTime = rng.IntN(4) == 0
	if rng.IntN(3) == 0 {
		o.MaxRecords = 1 + rng.Int32N(20)
	}
	if rng.IntN(3) == 0 {
		o.MaxBytes = 1 + rng.IntN(20_000)
	}
	if rng.IntN(3) == 0 {
		o.Times = Times{Now: now, Oldest: now - rng.Int64N(1<<rng.IntN(42)), Newest: now + rng.Int64N(1<<rng.IntN(20)), Inspect: rng.IntN(2) == 0}
	}
	if rng.IntN(3) == 0 {
		for _, c := range rng.Perm(5)[:1+rng.IntN(4)] {
			o.Codecs = append(o.Codecs, metadata.Codec(c))
		}
	}
	return o
}

// randomRecords returns random valid records with timestamps starting at *at.
func randomRecords(rng *rand.Rand, at *int64) []batch.Record {
	n := 1 + rng.IntN(8)
	if rng.IntN(10) == 0 {
		n = 1 + rng.IntN(400)
	}
	records := make([]batch.Record, n)
	for i := range records {
		*at += rng.Int64N(100)
		records[i] = batch.Record{Timestamp: *at, Key: randomBytes(rng), Value: randomBytes(rng)}
		for range rng.IntN(4) {
			records[i].Headers = append(records[i].Headers, batch.RecordHeader{Key: string(randomBytes(rng)), Value: randomBytes(rng)})
		}
	}
	return records
}

// randomBytes returns bytes that are nil, empty, repetitive or random.
func randomBytes(rng *rand.Rand) []byte {
	switch rng.IntN(6) {
	case 0:
		return nil
	case 1:
		return []byte{}
	case 2:
		return bytes.Repeat([]byte("ab"), rng.IntN(500))
	}
	b := make([]byte, rng.IntN(60))
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return b
}

// With random options, the outgoing batches contain each undamaged record exactly once and in order. For a
// damaged batch, either Next returns an error or the outgoing batch has a wrong checksum.
func TestOutBatchesHaveEachRecordOnce(t *testing.T) {
	s := New(config())
	for seed := range uint64(150) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := newRand(seed)
			f := newStoredLog(t, rng)
			o, changes := randomOptions(rng), rng.IntN(2) == 0
			merge := Merge{Bytes: []int{0, 4 << 10, 20_000, 100_000, MaxMergedBytes}[rng.IntN(5)]}
			uncompressed := rng.IntN(5) == 0
			f.drain(t, s, func() Options {
				if changes {
					o = randomOptions(rng)
				}
				o.Merge, o.Uncompressed = merge, uncompressed
				return o
			})
		})
	}
}

// drain builds outgoing batches for the whole log and checks their records.
func (l *storedLog) drain(t *testing.T, s *Shaper, options func() Options) {
	t.Helper()
	var next int64
	var damaged []int64
	sent := 0
	for run := l.run; len(run) > 0; {
		s.Correct(run)
		_, one, rest, err := batch.Cut(run)
		if err != nil {
			t.Fatal(err)
		}
		h, _ := batch.ParseHeader(one)
		next = max(next, h.BaseOffset)
		o := options()
		o.From = next
		p, err := s.Next(run, nil, o)
		if damage, ok := errors.AsType[*DamageError](err); ok {
			if damage.FirstOffset != next || damage.LastOffset != h.LastOffset() {
				t.Fatalf("got %+v for the damaged batch %+v, want offsets %d to %d", damage, h, next, h.LastOffset())
			}
			damaged, run = append(damaged, h.BaseOffset), rest
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		checkOutBatch(t, run, &p, &o)
		if _, err := batch.Verify(p.Bytes); err != nil {
			damaged = append(damaged, p.Header.BaseOffset) // the upstream will detect it
		} else {
			l.checkRecords(t, &p, &o)
			sent += int(p.Header.Count)
		}
		next, run = p.Header.NextOffset(), run[p.Used:]
	}
	if !slices.Equal(damaged, l.damaged) {
		t.Fatalf("got damaged batches %v, want %v", damaged, l.damaged)
	}
	if sent != len(l.records) {
		t.Fatalf("the outgoing batches have %d records, want %d", sent, len(l.records))
	}
}

// checkRecords compares the records of an outgoing batch with the stored ones.
func (l *storedLog) checkRecords(t *testing.T, p *OutBatch, o *Options) {
	t.Helper()
	got := decode(t, p.Bytes)
	var retimed int32
	var want []batch.Record
	for i := range got {
		r := l.records[p.Header.BaseOffset+int64(i)]
		w := r.Record
		var extra []batch.RecordHeader
		if o.IDs != nil {
			extra = append(extra, batch.RecordHeader{Key: record.HeaderID, Value: fmt.Appendf(nil, "%s/%d", o.IDs(r.epoch), w.Offset)})
		}
		isRetimed := o.Times.Now != 0 && (w.Timestamp < o.Times.Oldest || w.Timestamp > o.Times.Newest)
		if (o.OriginalTime || isRetimed) && r.hasTime {
			extra = append(extra, batch.RecordHeader{Key: record.HeaderTime, Value: fmt.Append(nil, w.Timestamp)})
		}
		const maxExtra = 100
		if len(got) == 1 && o.MaxBytes > 0 && len(p.Bytes) > o.MaxBytes-maxExtra && len(got[0].Headers) == len(w.Headers) {
			extra = nil // they did not fit
		}
		w.Headers = append(slices.Clip(w.Headers), extra...)
		if isRetimed {
			w.Timestamp = o.Times.Now
			retimed++
		}
		want = append(want, w)
	}
	mustEqual(t, got, want)
	if p.TimeStats.Restamped != retimed {
		t.Fatalf("%d records are counted as restamped, want %d", p.TimeStats.Restamped, retimed)
	}
}

// A Shaper is safe for concurrent use.
func TestConcurrentUse(t *testing.T) {
	s := New(config())
	run, records := runOf(t, 60, 10)
	done := make(chan []batch.Record)
	const users = 8
	for range users {
		go func() {
			var got []batch.Record
			defer func() { done <- got }()
			scratch := make([]byte, 0, 20_000)
			for rest := run; len(rest) > 0; {
				p, err := s.Next(rest, scratch, Options{Merge: Merge{Bytes: 20_000}})
				if err != nil {
					t.Error(err)
					return
				}
				for r, err := range batch.Records(bytes.Clone(p.Bytes), 1<<20) {
					if err != nil {
						t.Error(err)
						return
					}
					got = append(got, r)
				}
				rest = rest[p.Used:]
			}
		}()
	}
	for range users {
		mustEqual(t, <-done, records)
	}
}

// After the first few batches, a Shaper allocates almost no memory.
func TestAllocations(t *testing.T) {
	if raceEnabled {
		t.Skip("not applicable with the race detector, which empties pools at random")
	}
	s := New(config())
	run, _ := runOf(t, 100, 20)
	scratch := make([]byte, 0, 256<<10)
	pass := func() {
		for rest := run; len(rest) > 0; {
			p, err := s.Next(rest, scratch, merging)
			if err != nil {
				t.Fatal(err)
			}
			rest = rest[p.Used:]
		}
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))  // each P has its own pools
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a garbage collection empties them
	pass()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	const passes = 50 // 22 MB of records
	for range passes {
		pass()
	}
	runtime.ReadMemStats(&after)
	total := after.TotalAlloc - before.TotalAlloc
	if total > 100<<10 {
		t.Errorf("%d KiB were allocated for %d KiB of batches, want at most 100", total>>10, passes*len(run)>>10)
	}
}
