package main

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/cross/internal/dataset"
)

func TestSequenceCheck(t *testing.T) {
	data := &dataset.Set{Readings: []dataset.Reading{{Machine: "m", Item: "a"}, {Machine: "m", Item: "b"}}}
	s := &schedule{Readings: 4, Start: time.UnixMilli(1e12), Interval: time.Second}
	var stored []*kgo.Record
	for readings := newSeries(data); readings.index < s.Readings; {
		at := time.UnixMilli(s.timeOf(readings.index))
		topic, payload := readings.next()
		stored = append(stored, &kgo.Record{Key: []byte(topic), Value: payload, Timestamp: at})
	}
	a, b, c, d := stored[0], stored[1], stored[2], stored[3]
	for name, test := range map[string]struct {
		records []*kgo.Record
		wantErr bool
	}{
		"in order":   {stored, false},
		"lost":       {[]*kgo.Record{a, c, d}, true},
		"duplicated": {[]*kgo.Record{a, b, a, b}, true},
		"swapped":    {[]*kgo.Record{a, d, c, b}, true},
		"wrong time": {[]*kgo.Record{a, {Key: b.Key, Value: b.Value, Timestamp: c.Timestamp}}, true},
	} {
		check := &sequenceCheck{schedule: s, want: newSeries(data)}
		check.add(test.records...)
		if _, err := check.result(); (err != nil) != test.wantErr {
			t.Errorf("%s: got error %v, wantErr %v", name, err, test.wantErr)
		}
	}
}
