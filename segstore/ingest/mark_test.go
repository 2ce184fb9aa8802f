package ingest

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Records timestamped by different clocks go into different batches and stay in order. If the clock was
// unset, the batch carries its number.
func TestBatchesByClock(t *testing.T) {
	const hour = 3_600_000
	record := func(monotonic, wall int64, boot string) batch.Record {
		r := batch.Record{Timestamp: wall}
		if boot != "" {
			r.Headers = []batch.RecordHeader{{Key: "cistern.site"}, {Key: batch.HeaderClock, Value: batch.AppendClockMark(nil, boot, monotonic)}}
		}
		return r
	}
	for name, tc := range map[string]struct {
		records []batch.Record
		want    []markedBatch
	}{
		"clock set": {[]batch.Record{record(0, 5, ""), record(0, 6, ""), record(0, 7, "")}, []markedBatch{{records: 3}}},
		"clock not set": {[]batch.Record{record(1000, 5000, "b"), record(1100, 5100, "b"), record(1200, 5199, "b")},
			[]markedBatch{{records: 3, clock: 1}}},
		"set after two records": {[]batch.Record{record(1000, 5000, "b"), record(1100, 5100, "b"), record(1200, 9*hour, "")},
			[]markedBatch{{records: 2, clock: 1}, {records: 1}}},
		"set, but still marked as not set for two records": {[]batch.Record{record(1000, 5000, "b"), record(1100, 9*hour, "b"), record(1200, 9*hour+100, "b"), record(1300, 9*hour+200, "")},
			[]markedBatch{{records: 1, clock: 1}, {records: 2, clock: 2}, {records: 1}}},
		"no longer set": {[]batch.Record{record(0, 9*hour, ""), record(1100, 1100, "b"), record(1200, 1200, "b")},
			[]markedBatch{{records: 1}, {records: 2, clock: 1}}},
		"slow deviation": {[]batch.Record{record(1000, 1000, "b"), record(2000, 2100, "b"), record(3000, 3200, "b"), record(4000, 4300, "b")},
			[]markedBatch{{records: 2, clock: 1}, {records: 2, clock: 2}}},
		"alternating with a set clock": {[]batch.Record{record(1000, 5000, "b"), record(0, 9*hour, ""), record(1100, 5099, "b"), record(0, 9*hour, ""), record(1200, 9*hour, "b")},
			[]markedBatch{{records: 1, clock: 1}, {records: 1}, {records: 1, clock: 1}, {records: 1}, {records: 1, clock: 2}}},
		"one late record with the old mark": {[]batch.Record{record(0, 9*hour, ""), record(1100, 9*hour, "b"), record(0, 9*hour, "")},
			[]markedBatch{{records: 1}, {records: 1, clock: 1}, {records: 1}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// Use one long commit window, so that only a change of clock ends a batch.
				s := openStore(t, uncompressed(stream("a", 1, time.Minute)))
				acc := New(Config{Store: s})
				p := metadata.PartitionID{Stream: "a"}
				for i := range tc.records {
					tc.records[i].Value = fmt.Append(nil, i)
					if err := acc.Append(t.Context(), p, &tc.records[i], nil, 0); err != nil {
						t.Fatal(err)
					}
				}
				acc.Close()
				batches, err := s.Log(p).Read(0, nil, 1<<20)
				if err != nil {
					t.Fatal(err)
				}
				if got := marksOf(t, batches); !slices.Equal(got, tc.want) {
					t.Errorf("got batches %+v, want %+v", got, tc.want)
				}
			})
		})
	}
}

type markedBatch struct {
	records int
	clock   int16 // the number of its clock; 0 if the clock was set
}

// marksOf returns the record count and clock of each batch, and checks that the records are in order.
func marksOf(t *testing.T, batches []byte) (marks []markedBatch) {
	t.Helper()
	n := 0
	for len(batches) > 0 {
		_, encoded, rest, err := batch.Cut(batches)
		if err != nil {
			t.Fatal(err)
		}
		h, err := batch.Verify(encoded)
		if err != nil {
			t.Fatal(err)
		}
		mark := markedBatch{records: int(h.Count)}
		id, hasClock := h.ClockID()
		if hasClock {
			mark.clock = id.Number
		}
		if h.ClockUnset() != hasClock {
			t.Fatalf("ClockUnset does not match the batch's ClockID: %+v", h)
		}
		marks, batches = append(marks, mark), rest
		for r, err := range batch.Records(encoded, 1<<20) {
			if err != nil || string(r.Value) != fmt.Sprint(n) {
				t.Fatalf("record %d: got value %q, want %d (%v)", n, r.Value, n, err)
			}
			n++
		}
	}
	return marks
}

// Each clock in a process has its own number until the numbers are exhausted. Each process has its own
// producer ID.
func TestClockNumbers(t *testing.T) {
	c := newClocks()
	if c.producer >= -1 || newClocks().producer == c.producer {
		t.Fatalf("producer id %d is not negative, or used twice", c.producer)
	}
	for i := range math.MaxInt16 + 100 {
		p := c.batchProducer(clockMark{unset: true, timeAtBoot: int64(i) * 1000})
		if (i < math.MaxInt16 && int(p.Epoch) != i+1) || (i >= math.MaxInt16 && p.Epoch > 0) {
			t.Fatalf("clock %d: got number %d, want %d, or no positive number above %d", i+1, p.Epoch, i+1, math.MaxInt16)
		}
	}
}
