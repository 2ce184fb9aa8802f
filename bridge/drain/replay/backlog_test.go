package replay

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/segstore/batch"
)

// The ranges must not cover a record of the topic that was not counted, even if the clock has stepped.
func TestBacklogSearch(t *testing.T) {
	log := newLog(0)
	const topics = "jjgjjjjjjjj"
	for i, timestamp := range []int64{20, 20, 99, 29, 19, 25, 25, 25, 25, 25, 30} {
		log.AppendRecords(t, 1, func(r *batch.Record) { r.Key, r.Timestamp = []byte{topics[i]}, timestamp })
	}
	log.lose(0, drain.Range{From: 6, To: 7})
	for _, limit := range []time.Duration{0, time.Hour} {
		s := BacklogSearch{
			Selection: Selection{Topic: "j", Since: time.UnixMilli(20), Until: time.UnixMilli(30)},
			Log:       log, Backlog: []drain.Range{{From: 1, To: 8}, {From: 9, To: 11}},
		}
		for next := int64(0); next >= 0; {
			var err error
			next, err = s.Run(t.Context(), next, limit)
			await.NoError(t, err)
		}
		m := s.Matches
		want := []drain.Range{{From: 1, To: 4}, {From: 5, To: 6}, {From: 7, To: 8}, {From: 9, To: 10}}
		if diff := cmp.Diff(want, m.Ranges); diff != "" {
			t.Errorf("pages of %s: ranges (-want +got):\n%s", limit, diff)
		}
		type records struct{ matching, others, unreadable int64 }
		got := records{matching: m.Matching.Records, others: m.Others.Records, unreadable: m.Unreadable}
		if want := (records{matching: 5, others: 3, unreadable: 1}); got != want {
			t.Errorf("pages of %s: got %+v, want %+v", limit, got, want)
		}
	}
}
