package drain

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain/rebatch"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// fakeDLQ is an in-memory DLQ.
type fakeDLQ struct {
	mu      sync.Mutex
	batches []DeadLetter
}

func (d *fakeDLQ) Add(p DeadLetter) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	p.Batch = slices.Clone(p.Batch)
	d.batches = append(d.batches, p)
	return nil
}

// next implements Config.NextDeadLetter.
func (d *fakeDLQ) next(branch string, from int64) (first Range) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.batches {
		if p.Branch == branch && p.LastOffset >= from && (first == Range{} || p.FirstOffset < first.From) {
			first = Range{From: p.FirstOffset, To: p.LastOffset + 1}
		}
	}
	return first
}

// offsets returns the offsets of the dead-lettered records, and checks them against the bounds of each batch.
func (d *fakeDLQ) offsets(t *testing.T) (all []int64) {
	t.Helper()
	for _, p := range d.batches {
		for _, r := range recordsOf(t, p.Batch) {
			all = append(all, r.Offset)
		}
		if p.LastOffset != all[len(all)-1] || p.FirstOffset != all[len(all)-int(p.LastOffset-p.FirstOffset)-1] {
			t.Errorf("dead-lettered batch: got records %v, want %d to %d", all, p.FirstOffset, p.LastOffset)
		}
	}
	return all
}

// inBubble runs a test in a synctest bubble. It first empties the compressor pools, because compressors hold
// channels that can't be used in another bubble.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Helper()
	runtime.GC()
	runtime.GC()
	synctest.Test(t, test)
}

func recordsOf(t *testing.T, b []byte) (all []batch.Record) {
	t.Helper()
	for r, err := range batch.Records(b, batch.MaxDecodedBytes) {
		if err != nil {
			t.Fatal(err)
		}
		r.Value, r.Headers = slices.Clone(r.Value), slices.Clone(r.Headers)
		for i := range r.Headers {
			r.Headers[i].Value = slices.Clone(r.Headers[i].Value)
		}
		all = append(all, r)
	}
	return all
}

func rejectedError(reason string) *Error {
	return &Error{Kind: Rejected, Reason: reason, Err: errors.New(reason)}
}

// mergingSink returns a sink that prefers batches of this size.
func mergingSink(bytes int) *fakeSink { return &fakeSink{traits: Traits{PreferredBytes: bytes}} }

// delivery is the result of deliver.
type delivery struct {
	records  []batch.Record // accepted, in order
	rejected int            // number of rejected batches
	largest  int            // size of the largest accepted batch
}

func (d *delivery) offsets() (all []int64) {
	for _, r := range d.records {
		all = append(all, r.Offset)
	}
	return all
}

// deliver drains the log to an upstream that checks sequence numbers and accepts every batch for which reject
// returns nil.
func (td *testDrain) deliver(t *testing.T, reject func(out []byte) error) delivery {
	t.Helper()
	return td.deliverBatches(t, func(s *sentBatch) error { return reject(s.b) })
}

// deliverBatches is like deliver, for a test that needs more than a batch's bytes.
func (td *testDrain) deliverBatches(t *testing.T, reject func(*sentBatch) error) (d delivery) {
	t.Helper()
	sequences := map[int64]int32{} // next sequence number by producer ID
	for idle, before := 0, int64(0); idle < 3; idle++ {
		if at, _ := td.Cursor(testPartition); at != before {
			idle, before = 0, at
		}
		for sent := td.sink.take(); len(sent) > 0; sent = td.sink.take() {
			for _, s := range sent {
				if next, known := sequences[s.id]; known && next != s.sequence {
					s.done(-1, &Error{Kind: OutOfSequence, Err: errors.New("out of order")})
				} else if err := reject(s); err != nil {
					sequences[s.id] = s.sequence
					d.rejected++
					s.done(-1, err)
				} else {
					sequences[s.id] = s.sequence + int32(s.next-s.base)
					d.records = append(d.records, recordsOf(t, s.b)...)
					d.largest = max(d.largest, len(s.b))
					s.done(s.next, nil)
				}
			}
		}
		time.Sleep(DeniedRetry)
	}
	return d
}

// numbers returns the numbers from from to to-1, except those in without.
func numbers(from, to int64, without ...int64) (all []int64) {
	for ; from < to; from++ {
		if !slices.Contains(without, from) {
			all = append(all, from)
		}
	}
	return all
}

// rejectAny rejects batches that contain any of the poison records. If named is true, the error includes the
// offset of the first one.
func rejectAny(t *testing.T, named bool, poison []int64) func([]byte) error {
	return func(out []byte) error {
		for _, r := range recordsOf(t, out) {
			if slices.Contains(poison, r.Offset) {
				e := rejectedError("INVALID_RECORD")
				e.RecordSpecific = true
				if named {
					e.Records = Range{From: r.Offset, To: r.Offset + 1}
				}
				return e
			}
		}
		return nil
	}
}

// TestRejectedRecords checks that only records that are rejected on their own are dead-lettered, exactly as
// they were stored. All others must arrive exactly once and in order.
func TestRejectedRecords(t *testing.T) {
	testsize.SkipIfShort(t)
	all := numbers(0, 300)
	for name, poison := range map[string][]int64{
		"one record": {127}, "first record": {0}, "last record": {299}, "successive records": {50, 51, 52, 53}, "whole batch": numbers(100, 110),
		"several records": {3, 7, 20, 100, 109, 110, 200, 215}, "every second record": slices.DeleteFunc(numbers(0, 300), func(o int64) bool { return o%2 == 0 }), "all records": all,
	} {
		for _, named := range []bool{false, true} {
			for _, merged := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s, offset reported %v, merged %v", name, named, merged), func(t *testing.T) {
					inBubble(t, func(t *testing.T) {
						q := &fakeDLQ{}
						c := Config{DLQ: q}
						if merged {
							c.Sink = mergingSink(1 << 10)
						}
						b := startDrainWith(t, newFakeLog(t, 0, 30), nil, ProducerSession{}, c)
						d := b.deliver(t, rejectAny(t, named, poison))
						if got := q.offsets(t); !slices.Equal(got, poison) {
							t.Errorf("dead-lettered: got records %v, want %v", got, poison)
						}
						if got := d.offsets(); !slices.Equal(got, numbers(0, 300, poison...)) {
							t.Errorf("arrived: got records %v, want all except %v", got, poison)
						}
						if most := 14 * len(poison); d.rejected > most || (named && d.rejected > 2*len(poison)+1) {
							t.Errorf("%d batches were rejected because of %d records, want fewer", d.rejected, len(poison))
						}
						if s := b.Status().Partitions[0]; s.DeadLettered != int64(len(poison)) || s.Missed != 0 || s.Cursor != 300 {
							t.Errorf("unexpected status %+v", s)
						}
					})
				})
			}
		}
	}
}

// TestRejectedRange checks that a range of records identified by the upstream is dead-lettered as one batch.
func TestRejectedRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &fakeDLQ{}
		b := startDrainWith(t, newFakeLog(t, 0, 3), nil, ProducerSession{}, Config{DLQ: q})
		d := b.deliver(t, func(out []byte) error {
			if h, _ := batch.ParseHeader(out); h.BaseOffset < 18 && h.NextOffset() > 13 {
				e := rejectedError("INVALID_RECORD")
				e.Records = Range{From: 13, To: 18}
				return e
			}
			return nil
		})
		if len(q.batches) != 1 {
			t.Fatalf("q.batches = %+v, want length 1", q.batches)
		}
		type summary struct {
			FirstOffset, LastOffset int64
			Rejected                int
		}
		gotSummary := summary{q.batches[0].FirstOffset, q.batches[0].LastOffset, d.rejected}
		wantSummary := summary{FirstOffset: 13, LastOffset: 17, Rejected: 2}
		if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
			t.Errorf("dead-lettered batch (-want +got):\n%s", diff)
		}
		if got := d.offsets(); !slices.Equal(got, numbers(0, 30, 13, 14, 15, 16, 17)) {
			t.Errorf("arrived: got records %v, want all except 13 to 17", got)
		}
	})
}

// newLogOf returns a log with batches of new records. size is the size of each value.
func newLogOf(t *testing.T, batches, records, size int) *fakeLog {
	log := &fakeLog{fresh: true}
	for range batches {
		log.append(t, slices.Repeat([]int{size}, records)...)
	}
	return log
}

// TestTooLarge checks that batches above the topic's size limit are split. A known limit causes no rejections
// and an unknown one only a few, even if a single record exceeds the limit.
func TestTooLarge(t *testing.T) {
	const limit = 20_000
	for name, known := range map[string]int{"known": limit, "not known": 0} {
		runInBubble(t, name, func(t *testing.T) {
			log := newLogOf(t, 4, 1000, 100)
			sizes := slices.Repeat([]int{100}, 1000)
			sizes[500] = 3 * limit / 2
			log.append(t, sizes...)
			q := &fakeDLQ{}
			b := startDrainWith(t, log, nil, ProducerSession{}, Config{DLQ: q, Sink: &fakeSink{traits: Traits{MaxBytes: known}}})
			d := b.deliver(t, func(out []byte) error {
				if len(out) > limit {
					return rejectedError(messageTooLarge)
				}
				return nil
			})
			if diff := cmp.Diff(numbers(0, 5000, 4500), d.offsets()); diff != "" {
				t.Errorf("offsets that arrived (-want +got):\n%s", diff)
			}
			if got := q.offsets(t); !slices.Equal(got, []int64{4500}) {
				t.Errorf("dead-lettered: got records %v, want 4500", got)
			}
			if most := map[int]int{limit: 2, 0: 7}[known]; d.rejected > most || d.largest < limit/2 {
				t.Errorf("%d batches were rejected, want at most %d; the largest accepted one had %d bytes, want at least %d", d.rejected, most, d.largest, limit/2)
			}
		})
	}
}

// TestSizeGrows checks that a learned size limit grows again, since the topic's limit may have changed.
func TestSizeGrows(t *testing.T) {
	l := &sizeLimit{}
	for n := 1 << 20; n > 1000; n /= 2 {
		if !l.rejectSize(n) {
			t.Fatalf("a rejection of %d bytes did not change the limit", n)
		}
	}
	if l.rejectSize(900) && l.rejectSize(1000) {
		t.Error("a rejection of a size above the limit changed the limit")
	}
	for range 6000 {
		l.acceptSize(l.size())
	}
	if n := l.size(); n < 1<<20 {
		t.Errorf("got limit %d after many accepted batches, want at least %d", n, 1<<20)
	}
}

// checkTimes checks the timestamps of the delivered records, and returns the number of records with a time
// header.
func (d *delivery) checkTimes(t *testing.T, own map[int64]int64) (replaced int) {
	t.Helper()
	for _, r := range d.records {
		i := slices.IndexFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == record.HeaderTime })
		if i < 0 && r.Timestamp != own[r.Offset] {
			t.Fatalf("record %d has time %d, originally %d", r.Offset, r.Timestamp, own[r.Offset])
		}
		if i >= 0 {
			replaced++
			if got := string(r.Headers[i].Value); got != strconv.FormatInt(own[r.Offset], 10) {
				t.Fatalf("record %d has time %s in its header, originally %d", r.Offset, got, own[r.Offset])
			}
		}
	}
	return replaced
}

// TestTimes checks that no record loses its timestamp. If the upstream would overwrite the timestamp, or
// reject or delete the record because of it, the timestamp is preserved in a header. Other records are left
// unchanged.
func TestTimes(t *testing.T) {
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		traits      status.TimestampPolicy
		rejects     time.Duration // age at which records are rejected
		ahead       time.Duration // clock error when the records were stored; the upstream rejects future timestamps
		least, most int           // number of records with the header
		rejections  int
	}{
		"unchanged":                      {},
		"replaced":                       {traits: status.TimestampPolicy{Replaced: true}, least: 480, most: 480},
		"deleted by age":                 {traits: status.TimestampPolicy{MaxAge: 7 * day}, least: 310, most: 330},
		"rejected by age":                {rejects: 7 * day, least: 310, most: 370, rejections: 10},
		"rejected by age, limit known":   {traits: status.TimestampPolicy{MaxAge: 7 * day}, rejects: 7 * day, least: 310, most: 330},
		"rejected for future timestamps": {ahead: 30 * day, least: 480, most: 480, rejections: 5},
	} {
		for _, merged := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, merged %v", name, merged), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					log, own := &fakeLog{fresh: true}, map[int64]int64{}
					for range 48 { // 20 days
						log.append(t, slices.Repeat([]int{10}, 10)...)
						for o := log.hw - 10; o < log.hw; o++ {
							own[o] = time.Now().UnixMilli()
						}
						time.Sleep(10 * time.Hour)
					}
					sink := &fakeSink{traits: Traits{Times: c.traits}}
					config := Config{Sink: sink, Now: func() time.Time { return time.Now().Add(-c.ahead) }}
					if merged {
						sink.traits.PreferredBytes = 4 << 10
					}
					b := startDrainWith(t, log, nil, ProducerSession{}, config)
					d := b.deliver(t, func(out []byte) error {
						for _, r := range recordsOf(t, out) {
							age := config.Now().Sub(time.UnixMilli(r.Timestamp))
							if (c.rejects > 0 && age > c.rejects) || (c.ahead > 0 && -age > time.Hour) {
								return rejectedError(invalidTimestamp)
							}
						}
						return nil
					})
					if diff := cmp.Diff(numbers(0, 480), d.offsets()); diff != "" {
						t.Fatalf("offsets that arrived (-want +got):\n%s", diff)
					}
					if n := d.checkTimes(t, own); n < c.least || n > c.most || d.rejected > c.rejections {
						t.Errorf("%d records have a header, want %d to %d; %d batches were rejected, want at most %d", n, c.least, c.most, d.rejected, c.rejections)
					}
				})
			})
		}
	}
}

// TestUnsetClock checks that records stored before the clock was set are sent with corrected timestamps, if
// the correction is known.
func TestUnsetClock(t *testing.T) {
	for name, known := range map[string]bool{"boot time known": true, "not known": false} {
		runInBubble(t, name, func(t *testing.T) {
			booted := time.Now().UnixMilli()
			time.Sleep(time.Hour)
			builder := batch.NewBuilder(metadata.CodecNone)
			builder.MarkClockUnset()
			mark := batch.RecordHeader{Key: batch.HeaderClock, Value: batch.AppendClockMark(nil, "boot", 1000)}
			if _, err := builder.Append(&batch.Record{Timestamp: 5, Value: []byte("v"), Headers: []batch.RecordHeader{mark}}); err != nil {
				t.Fatal(err)
			}
			stored, err := builder.AppendTo(nil, batch.NoProducer)
			if err != nil {
				t.Fatal(err)
			}
			c := Config{Sink: &fakeSink{traits: Traits{Times: status.TimestampPolicy{MaxAge: 7 * 24 * time.Hour}}}}
			c.Shaper = rebatch.New(rebatch.Config{BootAt: func(string) (int64, bool) { return booted, known }})
			b := startDrainWith(t, &fakeLog{batches: [][]byte{stored}, hw: 1}, nil, ProducerSession{}, c)
			d := b.deliver(t, func([]byte) error { return nil })
			want := map[bool]int64{true: booted + 1000, false: booted + time.Hour.Milliseconds()}[known]
			headers := map[bool]int{true: 1, false: 2}[known] // the second is record.HeaderUncorrected
			if len(d.records) != 1 || d.records[0].Timestamp != want || len(d.records[0].Headers) != headers {
				t.Errorf("got %+v, want one record with time %d and %d headers", d.records, want, headers)
			}
		})
	}
}

// TestTimeAtLimiter checks that a restamped batch is restamped again after waiting for the limiter.
func TestTimeAtLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Config{Sink: &fakeSink{traits: Traits{Times: status.TimestampPolicy{MaxAge: time.Minute}}}}
		c.Limiter, c.Now = nightLimiter(t)
		b := startDrainWith(t, newFakeLog(t, 0, 3), nil, ProducerSession{}, c)
		time.Sleep(2 * time.Hour)
		d := b.deliver(t, func(out []byte) error {
			if h, _ := batch.ParseHeader(out); c.Now().Sub(time.UnixMilli(h.MaxTimestamp)) > time.Minute {
				return rejectedError(invalidTimestamp)
			}
			return nil
		})
		if d.rejected > 0 || len(d.records) != 30 {
			t.Errorf("%d batches were rejected, want 0; %d records arrived, want 30", d.rejected, len(d.records))
		}
	})
}

// TestRejectedNewTime checks that a record whose timestamp is rejected even after restamping waits instead of
// being dead-lettered, because the drain chose that timestamp.
func TestRejectedNewTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &fakeDLQ{}
		b := startDrainWith(t, newFakeLog(t, 0, 3), nil, ProducerSession{}, Config{DLQ: q})
		d := b.deliver(t, func(out []byte) error {
			if h, _ := batch.ParseHeader(out); h.BaseOffset <= 15 && h.NextOffset() > 15 {
				return rejectedError(invalidTimestamp)
			}
			return nil
		})
		if len(q.batches) > 0 || !slices.Equal(d.offsets(), numbers(0, 15)) {
			t.Fatalf("%d dead-lettered batches, want none; arrived: got records %v, want those before 15", len(q.batches), d.offsets())
		}
		if d = b.deliver(t, func([]byte) error { return nil }); !slices.Equal(d.offsets(), numbers(15, 30)) {
			t.Errorf("arrived later: got records %v, want 15 to 29", d.offsets())
		}
	})
}

// TestRecode checks that if the upstream does not support the codec of the stored batches, they are sent with
// another codec from the sender's traits. If the traits list no other codec, the drain stops without losing
// records.
func TestRecode(t *testing.T) {
	for name, codecs := range map[string][]metadata.Codec{"other codec known": {metadata.CodecNone}, "no codec known": nil} {
		runInBubble(t, name, func(t *testing.T) {
			log := &fakeLog{codec: metadata.CodecLZ4}
			log.grow(t, 30)
			b := startDrainWith(t, log, nil, ProducerSession{}, Config{})
			d := b.deliver(t, func(out []byte) error {
				if h, _ := batch.ParseHeader(out); h.Codec() != metadata.CodecNone {
					b.sink.setTraits(Traits{Codecs: codecs})
					return &Error{Kind: Recode, Err: errors.New("unknown codec")}
				}
				return nil
			})
			s := b.Status().Partitions[0]
			if codecs != nil && (d.rejected != 1 || !slices.Equal(d.offsets(), numbers(0, 300))) {
				t.Errorf("%d rejections, want 1; %d records arrived, want 300", d.rejected, len(d.records))
			}
			if codecs == nil && (s.Flows[0].FailedAt.IsZero() || s.Cursor > 0 || s.DeadLettered > 0) {
				t.Errorf("unexpected status %+v", s)
			}
		})
	}
}

// TestRejectedRun checks that if a topic rejects every record, only one batch per DeniedRetry is
// dead-lettered after the first MaxRejectedRun.
func TestRejectedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &fakeDLQ{}
		b := startDrainWith(t, newFakeLog(t, 0, 30), nil, ProducerSession{}, Config{DLQ: q})
		reject := func() {
			for sent := b.sink.take(); len(sent) > 0; sent = b.sink.take() {
				fail(sent, rejectedError("INVALID_RECORD"))
			}
		}
		for more := range 5 {
			reject()
			if s := b.Status().Partitions[0]; len(q.batches) != MaxRejectedRun+more || s.State != status.DrainStopped {
				t.Fatalf("%d dead-lettered batches, want %d; status %+v", len(q.batches), MaxRejectedRun+more, s)
			}
			time.Sleep(DeniedRetry)
		}
		b.deliver(t, func([]byte) error { return nil })
		if s := b.Status().Partitions[0]; s.DeadLettered != MaxRejectedRun+4 || s.Cursor != 300 {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// TestRejectedForAnHour checks that a topic that rejects every record costs few requests and few dead
// letters, even if the upstream identifies the records. Bad records that it identifies among good ones cause
// no delay.
func TestRejectedForAnHour(t *testing.T) {
	for name, c := range map[string]struct {
		bad         Range
		named       bool
		least, most int // dead-lettered records
	}{
		"all":                 {Range{From: 0, To: 3000}, false, LongRejectedRun, 110},
		"all, named":          {Range{From: 0, To: 3000}, true, LongRejectedRun, 110},
		"some in a row":       {Range{From: 0, To: 40}, false, 40, 40},
		"many among the good": {Range{From: 1, To: 900}, true, 899, 899},
	} {
		runInBubble(t, name, func(t *testing.T) {
			q, end := &fakeDLQ{}, time.Now().Add(time.Hour)
			b := startDrainWith(t, newLogOf(t, 3, 1000, 1), nil, ProducerSession{}, Config{DLQ: q})
			reject := func(out []byte) error {
				h, _ := batch.ParseHeader(out)
				if h.BaseOffset >= c.bad.To || h.NextOffset() <= c.bad.From || time.Now().After(end) {
					return nil
				}
				e := rejectedError("INVALID_RECORD")
				if c.named {
					e.Records = c.bad
				}
				return e
			}
			var all delivery
			for time.Since(end) < 2*RejectedRetry {
				d := b.deliver(t, reject)
				all.records, all.rejected = append(all.records, d.records...), all.rejected+d.rejected
			}
			kept := q.offsets(t)
			if len(kept) < c.least || len(kept) > c.most || all.rejected >= 300 {
				t.Errorf("%d records were dead-lettered, want %d to %d; %d requests were rejected, want fewer than 300", len(kept), c.least, c.most, all.rejected)
			}
			if !slices.Equal(all.offsets(), numbers(0, 3000, kept...)) {
				t.Errorf("%d records arrived, want the other %d in order", len(all.records), 3000-len(kept))
			}
		})
	}
}

// TestDamagedBatch checks that when the upstream reports a damaged batch, only a stored batch with a wrong
// checksum is dead-lettered.
func TestDamagedBatch(t *testing.T) {
	for _, merged := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			q := &fakeDLQ{}
			log := newFakeLog(t, 0, 30)
			log.batches[12][batch.HeaderLen+5] ^= 1
			c := Config{DLQ: q}
			if merged {
				c.Sink = mergingSink(1 << 10)
			}
			b := startDrainWith(t, log, nil, ProducerSession{}, c)
			d := b.deliver(t, func(out []byte) error {
				if _, err := batch.Verify(out); err != nil {
					return &Error{Kind: Corrupt, Err: err}
				}
				return nil
			})
			if len(q.batches) != 1 {
				t.Fatalf("q.batches = %+v, want length 1", q.batches)
			}
			type summary struct {
				FirstOffset, LastOffset int64
				Reason                  string
				Records                 int
			}
			got := summary{q.batches[0].FirstOffset, q.batches[0].LastOffset, q.batches[0].Reason, len(d.records)}
			want := summary{FirstOffset: 120, LastOffset: 129, Reason: damagedOnDisk, Records: 290}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("dead-lettered batch (-want +got):\n%s", diff)
			}
		})
	}
}

// TestRebuiltBatchMemory checks that the memory of rebuilt batches is charged to the budget and then released.
func TestRebuiltBatchMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrainWith(t, newFakeLog(t, 0, 300), nil, ProducerSession{}, Config{Sink: mergingSink(1 << 10)})
		for sent := b.sink.take(); len(sent) > 0; sent = b.sink.take() {
			if n := b.Status().BufferBytes; n < len(sent[0].b) || n > DefaultBufferBytes {
				t.Fatalf("%d bytes in use, want %d to %d", n, len(sent[0].b), DefaultBufferBytes)
			}
			b.respond(sent)
		}
		if s := b.Status(); s.BufferBytes != 0 || s.Partitions[0].Cursor != 3000 {
			t.Errorf("unexpected status %+v", s)
		}
	})
}

// TestFullDLQ checks that a rejected record that can't be dead-lettered is not discarded. Instead, the
// partition stops and reports the reason.
func TestFullDLQ(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrain(t, newFakeLog(t, 0, 3), nil) // with noDLQ
		for sent := b.sink.take(); len(sent) > 0; sent = b.sink.take() {
			fail(sent, rejectedError("INVALID_RECORD"))
		}
		if s := b.Status().Partitions[0]; s.State != status.DrainStopped || !strings.Contains(s.Reason, "expects no dead letters") {
			t.Errorf("unexpected status %+v", s)
		}
		if d := b.deliver(t, func([]byte) error { return nil }); !slices.Equal(d.offsets(), numbers(0, 30)) {
			t.Errorf("got records %v, want all 30", d.offsets())
		}
	})
}
