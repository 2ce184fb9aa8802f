package rebatch

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// only returns a Times that gives every record the same timestamp.
func only(at int64) Times { return Times{Now: at, Oldest: at, Newest: at} }

// A stored batch is only rebuilt if its header, or an inspection, reveals a timestamp that is out of range.
func TestOnlyBatchesWithRestampedRecordsAreRebuilt(t *testing.T) {
	const old, future = now - 1001, now + 1001
	for name, test := range map[string]struct {
		own     []int64
		inspect bool
		want    TimeStats
	}{
		"at the limits":            {own: []int64{now, now - 1000, now + 1000}, want: TimeStats{Earliest: now}},
		"at the limits, inspected": {own: []int64{now, now - 1000, now + 1000}, inspect: true, want: TimeStats{Earliest: now - 1000, Exact: true}},
		"old first":                {own: []int64{old, now - 5, old}, want: TimeStats{Restamped: 2, Earliest: now - 5, Exact: true}},
		"future between":           {own: []int64{now, future, now - 5}, want: TimeStats{Restamped: 1, Earliest: now - 5, Exact: true}},
		"old between":              {own: []int64{now, old, now}, want: TimeStats{Earliest: now}},
		"old between, inspected":   {own: []int64{now, old, now}, inspect: true, want: TimeStats{Restamped: 1, Earliest: now, Exact: true}},
	} {
		records := readings(0, len(test.own))
		for i := range records {
			records[i].Timestamp = test.own[i]
		}
		times := Times{Now: now, Oldest: now - 1000, Newest: now + 1000, Inspect: test.inspect}
		p := next(t, nil, stored(t, metadata.CodecZstd, 0, 1, false, records), Options{Times: times})
		if p.TimeStats != test.want || p.Copied != (test.want.Restamped > 0) {
			t.Errorf("%s: got %+v, copied: %t; want %+v", name, p.TimeStats, p.Copied, test.want)
		}
	}
}

// A record that has no space for the header is still restamped, and does not grow.
func TestRestampedRecordAtSizeLimit(t *testing.T) {
	value := make([]byte, 5000)
	rand.NewChaCha8([32]byte{}).Read(value)
	one := stored(t, metadata.CodecNone, 0, 1, false, []batch.Record{{Timestamp: now - 1, Value: value}})
	p := next(t, nil, one, Options{Times: only(now), MaxBytes: len(one)})
	if p.Header.MaxTimestamp != now || p.TimeStats.Restamped != 1 || !bytes.Equal(p.Bytes[batch.HeaderLen:], one[batch.HeaderLen:]) {
		t.Errorf("got header %+v and %+v, want the same record at %d", p.Header, p.TimeStats, int64(now))
	}
}
