package replay

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// testLog is a Log that can lose records.
type testLog struct {
	*sinktest.Log

	mu        sync.Mutex
	start     int64
	hole      drain.Range
	deletedAt time.Time
}

func newLog(partition int32) *testLog { return &testLog{Log: sinktest.NewLog("mqtt", partition)} }

func (l *testLog) lose(start int64, hole drain.Range) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.start, l.hole = start, hole
}

func (l *testLog) StartOffset() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.start
}

func (l *testLog) OffsetForTime(from, _ int64) int64 { return max(from, l.StartOffset()) }

func (l *testLog) DeletedBefore() (time.Time, bool) { return l.deletedAt, !l.deletedAt.IsZero() }

func (l *testLog) Read(offset int64, buf []byte, maxBytes int) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case offset < l.start:
		return buf, segstore.ErrOffsetOutOfRange
	case l.hole.From <= offset && offset < l.hole.To:
		return buf, &segstore.CorruptError{FirstOffset: l.hole.From, LastOffset: l.hole.To - 1, Cause: errors.New("bad page")}
	case offset < l.hole.From:
		maxBytes = 1 // so that the read ends before the hole
	}
	return l.Log.Read(offset, buf, min(maxBytes, 4<<10))
}

// searched returns the view of a log and the result of its search.
func searched(t *testing.T, c Config, s Source) (*view, status.ReplayProgress) {
	t.Helper()
	s.End = s.Log.HighWatermark()
	c.ID, c.Sources = "id", []Source{s}
	r := New(c)
	views, err := r.search(t.Context())
	if err != nil || len(views) != 1 {
		t.Fatalf("the search returned %d views and %v, want one view", len(views), err)
	}
	return views[0], r.searched
}

// read returns the records from one Read as "timestamp value headers", or the number of records that are
// gone.
func read(t *testing.T, v *view, index int64, maxBytes int) (records []string, gone int) {
	t.Helper()
	b, err := v.Read(index, nil, maxBytes)
	if lost, ok := errors.AsType[*segstore.CorruptError](err); ok {
		return nil, int(lost.LastOffset + 1 - index)
	}
	await.NoError(t, err)
	for size := len(b); len(b) > 0; {
		h, one, rest, err := batch.Cut(b)
		await.NoError(t, err)
		if want := index + int64(len(records)); h.BaseOffset != want || size > max(maxBytes, len(one)) {
			t.Fatalf("a read of %d bytes at %d has %d bytes, and a batch at %d; want it at %d", maxBytes, index, size, h.BaseOffset, want)
		}
		for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
			await.NoError(t, err)
			records = append(records, fmt.Sprintf("%d %s %s", r.Timestamp, bytes.TrimSpace(r.Value), r.Headers))
		}
		b = rest
	}
	return records, 0
}

// A view contains exactly the records in the range, even though timestamps jump back and forth. A record
// keeps its index regardless of what was read before or is deleted in the meantime, because its sequence
// number depends on it.
func TestViewNumbersRecordsOfRange(t *testing.T) {
	const batches, perBatch, since, until = 1500, 10, 2000, 13000
	random := rand.New(rand.NewPCG(1, 2))
	log, backlog := newLog(0), drain.Range{From: 9005, To: 9333}
	var want []string
	var offsets []int64
	for range batches {
		log.AppendRecords(t, perBatch, func(r *batch.Record) {
			r.Timestamp = r.Offset + random.Int64N(100)
			if random.IntN(50) == 0 { // from a gateway with a wrong clock
				r.Timestamp = random.Int64N(batches * perBatch)
			}
			inBacklog := backlog.From <= r.Offset && r.Offset < backlog.To
			if since <= r.Timestamp && r.Timestamp < until && !inBacklog {
				want = append(want, fmt.Sprintf("%d %s [{own 1} {cistern.replayed id}]", r.Timestamp, r.Value))
				offsets = append(offsets, r.Offset)
			}
			r.Headers = []batch.RecordHeader{{Key: "own", Value: []byte("1")}}
			if random.IntN(500) == 0 {
				r.Value = append(r.Value, bytes.Repeat([]byte{' '}, 50_000)...)
			}
		})
	}
	v, p := searched(t, Config{Selection: Selection{Since: time.UnixMilli(since), Until: time.UnixMilli(until)}}, Source{Log: log, Backlog: []drain.Range{backlog}, Codec: metadata.CodecSnappy})
	if p.Records != int64(len(want)) || p.Backlog < 300 || len(v.spans) > maxSpans {
		t.Fatalf("found %+v in %d spans; want %d records, a backlog, and at most %d spans", p, len(v.spans), len(want), maxSpans)
	}
	readAll := func() (all []string) {
		for len(all) < len(want) {
			records, gone := read(t, v, int64(len(all)), 1+random.IntN(20_000))
			all = append(append(all, records...), slices.Repeat([]string{"gone"}, gone)...)
		}
		return all
	}
	if diff := cmp.Diff(want, readAll()); diff != "" {
		t.Fatalf("in sequence (-want +got):\n%s", diff)
	}
	for range 100 {
		index := random.IntN(len(want))
		if got, _ := read(t, v, int64(index), 1); got[0] != want[index] {
			t.Fatalf("record %d is %q, want %q", index, got[0], want[index])
		}
	}
	start, hole := int64(4321), drain.Range{From: 7000, To: 7500}
	log.lose(start, hole)
	for i, offset := range offsets {
		if offset < start || (hole.From <= offset && offset < hole.To) {
			want[i] = "gone"
		}
	}
	if diff := cmp.Diff(want, readAll()); diff != "" {
		t.Errorf("after retention and damage (-want +got):\n%s", diff)
	}
}

// Records that the search can't read are reported, and stay out of the view even if they are repaired later.
func TestSearchReportsUnreadableRecords(t *testing.T) {
	log := newLog(0)
	log.Fill(t, 5, 2).Damage(6, batch.HeaderLen+3)
	log.lose(0, drain.Range{From: 2, To: 4})
	v, p := searched(t, Config{}, Source{Log: log})
	if p.Records != 6 || p.Unreadable != 4 || len(p.Problems) != 1 {
		t.Errorf("got %+v, want 6 records, and 4 unreadable ones as a problem", p)
	}
	log.lose(0, drain.Range{})
	if got, _ := read(t, v, 2, 1); !bytes.Contains([]byte(got[0]), log.Value(4)) {
		t.Errorf("record 2 is %q, want the one at offset 4", got[0])
	}
}

// However many gaps the search has found, and wherever they are, all the records between them are replayed.
func TestRecordsBetweenKnownGaps(t *testing.T) {
	const count = 7
	for damaged := range 1<<count - 1 { // a bit for each record
		log := newLog(0)
		log.Fill(t, count, 1)
		var want []string
		for offset := range int64(count) {
			if damaged&(1<<offset) == 0 {
				want = append(want, string(log.Value(offset)))
			} else {
				log.Damage(offset, batch.HeaderLen+3)
			}
		}
		v, _ := searched(t, Config{}, Source{Log: log})
		for index, value := range want {
			if got, gone := read(t, v, int64(index), 1); gone > 0 || !strings.Contains(got[0], value) {
				t.Fatalf("damaged records %07b: at index %d, got %q and %d gone, want %q", damaged, index, got, gone, value)
			}
		}
	}
}

// oneBatch is a log with one batch.
type oneBatch struct {
	*testLog
	batch []byte
}

func (b oneBatch) Read(_ int64, buf []byte, _ int) ([]byte, error) {
	return append(buf, b.batch...), nil
}

// Records from before the clock was set are selected by their corrected timestamps. A correction that only
// becomes available after the search does not change the view.
func TestRecordsFromUnsetClock(t *testing.T) {
	const bootAt, sinceBoot = 1_750_000_000_000, 5000
	b := batch.NewBuilder(metadata.CodecNone)
	b.MarkClockUnset()
	_, err := b.Append(&batch.Record{Timestamp: sinceBoot, Headers: []batch.RecordHeader{{Key: batch.HeaderClock, Value: []byte("unset b007 5000")}}})
	await.NoError(t, err)
	log := oneBatch{testLog: newLog(0)}
	log.Fill(t, 1, 1)
	log.batch, err = b.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)

	known := false
	c := Config{Selection: Selection{Since: time.UnixMilli(bootAt), BootAt: func(string) (int64, bool) { return bootAt, known }}, Sources: []Source{{Log: log, End: 1}}}
	r := New(c)
	if views, _ := r.search(t.Context()); len(views) != 0 || r.searched.Undated != 1 {
		t.Errorf("without the time of the boot: got %+v, want one undated record", r.searched)
	}
	uncorrected, _ := searched(t, Config{Selection: Selection{Until: time.UnixMilli(bootAt), BootAt: c.BootAt}}, Source{Log: log})
	known = true
	corrected, _ := searched(t, c, Source{Log: log})
	for want, v := range map[int64]*view{sinceBoot: uncorrected, bootAt + sinceBoot: corrected} {
		if got, _ := read(t, v, 0, 1); len(got) != 1 || !bytes.HasPrefix([]byte(got[0]), fmt.Append(nil, want, " ")) {
			t.Errorf("got %q, want a record of time %d", got, want)
		}
	}
}

func TestDescribe(t *testing.T) {
	at := func(hour int64) time.Time { return time.UnixMilli(hour * 3600_000) }
	for name, c := range map[string]struct {
		start     int64
		deletedAt time.Time
		want      status.ReplayableRange
	}{
		"nothing deleted":         {0, time.Time{}, status.ReplayableRange{HasRecords: true, Oldest: at(1), Newest: at(30)}},
		"a quiet partition":       {1, at(2), status.ReplayableRange{HasRecords: true, Oldest: at(20), Newest: at(30), CompleteFrom: at(2)}},
		"a busy partition":        {1, at(21), status.ReplayableRange{HasRecords: true, Oldest: at(20), Newest: at(30), CompleteFrom: at(20)}},
		"a copy of a later start": {1, time.Time{}, status.ReplayableRange{HasRecords: true, Oldest: at(20), Newest: at(30), CompleteFrom: at(20)}},
		"all deleted":             {3, at(31), status.ReplayableRange{CompleteFrom: at(31)}},
	} {
		log := newLog(0)
		for _, hour := range []int64{1, 20, 30} {
			log.AppendRecords(t, 1, func(r *batch.Record) { r.Timestamp = at(hour).UnixMilli() })
		}
		log.start, log.deletedAt = c.start, c.deletedAt
		if diff := cmp.Diff(c.want, Describe(log, nil)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}
