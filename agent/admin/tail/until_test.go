package tail

import (
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/fanout"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/logreader/logtest"
)

// sourceOf returns a source whose partitions are these logs on other gateways.
func sourceOf(t *testing.T, logs ...*siteLog) *Source {
	return &Source{
		Store: newStore(t),
		Image: func() *metadata.Image { return imageWith(int32(len(logs))) },
		Log:   func(id metadata.PartitionID) (fanout.Log, error) { return logs[id.Partition], nil },
	}
}

// logOf returns a log with a record for each of these hours after 1970.
func logOf(hours ...int64) *siteLog {
	log := &siteLog{}
	for _, hour := range hours {
		log.Append(logtest.Record(hour*time.Hour.Milliseconds(), "a", ""))
	}
	return log
}

// A record from a clock that was ahead does not hide those behind it.
func TestUntil(t *testing.T) {
	s := sourceOf(t, logOf(1, 900, 901, 902, 903, 3, 8), logOf(2, 5, 6))
	until := time.Unix(5*3600, 0)
	for name, test := range map[string]struct {
		q    api.TailQuery
		want []int64
	}{
		"from the beginning": {api.TailQuery{Beginning: true}, []int64{1, 2, 3, 5}},
		"since":              {api.TailQuery{Since: time.Unix(2*3600, 0)}, []int64{2, 3, 5}},
		"the last two":       {api.TailQuery{Last: 2}, []int64{3, 5}},
	} {
		test.q.Filter, test.q.Until = "#", until
		var got []int64
		err := s.Tail(await.Context(t), test.q, func(r *api.TailRecord) error { got = append(got, r.Time.Unix()/3600); return nil })
		slices.Sort(got)
		if err != nil || !slices.Equal(got, test.want) {
			t.Errorf("%s: got the hours %v and %v, want %v", name, got, err, test.want)
		}
	}
}

// A tail that does not follow emits the records around a gap, and then fails.
func TestGapIsAnError(t *testing.T) {
	for name, test := range map[string]struct {
		afterFirst func(*siteLog)
		wantErr    string
	}{
		"lost on disk":           {func(l *siteLog) { l.Lose(1) }, "records of mqtt/0 are missing at offset 1"},
		"overtaken by retention": {func(l *siteLog) { l.DeleteBefore(2) }, "retention or a full disk"},
	} {
		log := logOf(1, 2, 3)
		var got []int64
		err := sourceOf(t, log).Tail(t.Context(), api.TailQuery{Filter: "#", Beginning: true}, func(r *api.TailRecord) error {
			got = append(got, r.Offset)
			test.afterFirst(log)
			return nil
		})
		if err == nil || !strings.Contains(err.Error(), test.wantErr) || !slices.Equal(got, []int64{0, 2}) {
			t.Errorf("%s: got the offsets %v and %v, want 0, 2 and %q", name, got, err, test.wantErr)
		}
	}
}

// Records that expire before the first read are not missing.
func TestExpiryAtTheStartIsNoGap(t *testing.T) {
	log := logOf(1, 2)
	log.DeleteBefore(1)
	all := &tail{filter: "#", logs: []*Range{{Log: log, End: 2}}, emit: func(*api.TailRecord) error { return nil }}
	await.NoError(t, all.finish(t.Context(), nil))
}
