package verify

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/record"
	"cistern/bridge/status"
)

// backdate gives a record the time of a device whose clock is behind, as the drain does.
func backdate(r *kgo.Record, behind time.Duration) {
	r.Headers = append(r.Headers, kgo.RecordHeader{Key: record.HeaderArrival, Value: fmt.Append(nil, r.Timestamp.UnixMilli())})
	r.Timestamp = r.Timestamp.Add(-behind)
}

// restampNow gives a record a new timestamp, as the drain does if its topic would not keep the original.
func restampNow(r *kgo.Record) {
	r.Headers = append(r.Headers, kgo.RecordHeader{Key: record.HeaderTime, Value: fmt.Append(nil, r.Timestamp.UnixMilli())})
	r.Timestamp = time.Now()
}

const year = 365 * 24 * time.Hour

func someWrong(seed uint64) func(*kgo.Record, int) {
	return func(r *kgo.Record, _ int) {
		rng := rand.New(rand.NewPCG(uint64(r.Timestamp.Sub(epoch)), seed))
		backdate(r, []time.Duration{0, -time.Minute, 20 * time.Minute, 6 * time.Hour, year}[rng.IntN(5)])
	}
}

// deviceClocks holds ways to change the record at a position of its topic. Copies of a record claim the same time.
var deviceClocks = map[string]func(r *kgo.Record, position int){
	"all late":   func(r *kgo.Record, _ int) { backdate(r, 6*time.Hour) },
	"all stuck":  func(r *kgo.Record, _ int) { backdate(r, r.Timestamp.Sub(epoch)+year) },
	"some wrong": someWrong(1), "others wrong": someWrong(2), "yet others wrong": someWrong(3),
	"late until after the start": func(r *kgo.Record, _ int) {
		if r.Timestamp.Before(timeOf(54)) {
			backdate(r, 6*time.Hour)
		} else {
			backdate(r, 0)
		}
	},
	"restamped later": func(r *kgo.Record, position int) {
		if backdate(r, year); position >= 80 {
			restampNow(r)
		}
	},
}

// Whatever devices claim, the result is the same as with the times of arrival.
func TestDeviceTimesChangeNoResult(t *testing.T) {
	one := drained("a0-99")
	for name, s := range map[string]scenario{
		"complete":                {new: "a0-99", ledger: one},
		"faults around the range": {new: "a0-9 a15-20 a20-79 a85-89", until: 70, ledger: one},
		"gap across the start":    {new: "a0-9 a60-99", ledger: one},
		"gap in the range":        {new: "a0-69 a75-99", ledger: one},
		"resent across the start": {new: "a0-79 a20-99", ledger: one},
		"swap near the start":     {new: "a0-52 a54 a53 a55-99", ledger: one},
		"replay fills a gap":      {new: "a0-59 a70-99 +a60-69", ledger: one},
		"live_first":              {new: "a0-9 a80-99 a10-79", ledger: drained("a0-99", liveFirst)},
		"new topic":               {old: "a0-59", new: "a60-99", ledger: drained("a0-99", movedAt(60))},
		"idle since":              {new: "a0-39", ledger: drained("a0-39")},
	} {
		s.since = 50
		plain, _ := s.run(t)
		s.ledger.Backdated = true
		for clocks, change := range deviceClocks {
			t.Run(name+", "+clocks, func(t *testing.T) {
				t.Parallel()
				s := s
				s.change = change
				if result, _ := s.run(t); summary(result) != summary(plain) {
					t.Errorf("got %q, want %q", summary(result), summary(plain))
				}
			})
		}
	}
}

// A few wrong clocks don't make verify read the whole topic.
func TestDeviceTimesReadLittleMore(t *testing.T) {
	s := scenario{new: "a0-2999", since: 2900, ledger: drained("a0-2999", func(l *status.Ledger) { l.Backdated = true }), change: deviceClocks["some wrong"]}
	if result, read := s.run(t); summary(result) != "complete 100" || read > 300 {
		t.Errorf("got %q after %d records, want complete 100 after at most 300", summary(result), read)
	}
}
