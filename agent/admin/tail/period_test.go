package tail

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/bridge/drain/rebatch"
	"cistern/gossip/base/await"
	"cistern/segstore/batch"
	"cistern/segstore/logreader/logtest"
)

func hour(n int64) time.Time { return time.Unix(n*3600, 0) }

// testClock knows only the boot "known", which was at hour 100.
type testClock struct {
	*rebatch.Shaper
	knowsTime bool
}

func newTestClock(knowsTime bool) testClock {
	bootAt := func(boot string) (int64, bool) { return hour(100).UnixMilli(), boot == "known" }
	return testClock{rebatch.New(rebatch.Config{BootAt: bootAt}), knowsTime}
}

func (c testClock) Now() (time.Time, bool) { return hour(200), c.knowsTime }

// appendUnset appends a record from a clock that started at hour 0 with the boot.
func (l *siteLog) appendUnset(boot string, hours int64, value string) {
	r := logtest.Record(hour(hours).UnixMilli(), "a", value)
	r.Headers = []batch.RecordHeader{{Key: batch.HeaderClock, Value: batch.AppendClockMark(nil, boot, r.Timestamp)}}
	l.Append(r)
}

func TestSelectionByTrueTime(t *testing.T) {
	log, other := &siteLog{}, &siteLog{}
	log.Append(logtest.Record(hour(50).UnixMilli(), "a", "50"))
	log.appendUnset("lost", 1, "50-101")
	log.appendUnset("lost", 2, "50-101")
	log.appendUnset("known", 1, "101")
	other.Append(logtest.Record(hour(102).UnixMilli(), "a", "102"))
	log.appendUnset("known", 3, "103")
	log.Append(logtest.Record(hour(150).UnixMilli(), "a", "150"))
	log.appendUnset("lost too", 60, "150-")
	for name, test := range map[string]struct {
		q           api.TailQuery
		isTimeKnown bool
		want        []string // a ? marks an uncertain time
	}{
		"all":                            {api.TailQuery{Beginning: true}, true, []string{"50", "50-101?", "50-101?", "101", "102", "103", "150", "150-?"}},
		"since":                          {api.TailQuery{Since: hour(102)}, true, []string{"102", "103", "150", "150-?"}},
		"until":                          {api.TailQuery{Beginning: true, Until: hour(101)}, true, []string{"50", "50-101?", "50-101?", "101"}},
		"only undated records may fit":   {api.TailQuery{Since: hour(55), Until: hour(65)}, true, []string{"50-101?", "50-101?"}},
		"only their false times fit":     {api.TailQuery{Since: hour(1), Until: hour(3)}, true, nil},
		"the last ones":                  {api.TailQuery{Last: 2, Since: hour(90), Until: hour(101)}, true, []string{"50-101?", "101"}},
		"the gateway has no time itself": {api.TailQuery{Since: hour(2), Until: hour(3)}, false, []string{"50-101?"}},
	} {
		s := sourceOf(t, log, other)
		s.Clock = newTestClock(test.isTimeKnown)
		test.q.Filter = "#"
		var got []string
		await.NoError(t, s.Tail(await.Context(t), test.q, func(r *api.TailRecord) error {
			if r.TimeUncertain {
				*r.Value += "?"
			}
			got = append(got, *r.Value)
			return nil
		}))
		if diff := cmp.Diff(test.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}
