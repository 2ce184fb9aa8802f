package fleet

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
)

func TestCompleteUpTo(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	shiftClock := func(d time.Duration) func(*api.Report) {
		return func(r *api.Report) { r.Time, r.Delivery.DrainedUpTo = r.Time.Add(d), r.Time.Add(d) }
	}
	for name, test := range map[string]struct {
		silence time.Duration     // of gateway b
		edit    func(*api.Report) // its report
		age     time.Duration     // -1 if the time is withheld
		note    string
	}{
		"earlier report": {silence: time.Minute, age: time.Minute},
		"backlog":        {edit: func(r *api.Report) { r.Delivery.DrainedUpTo = now.Add(-time.Hour) }, age: time.Hour},
		"silent gateway": {silence: time.Hour, age: time.Hour, note: "b is offline"},
		"fast clock":     {silence: time.Minute, edit: shiftClock(20 * time.Second), age: time.Minute},
		"wrong clock":    {edit: shiftClock(time.Hour), age: -1, note: "the clock of b is wrong"},
		"unset clock":    {edit: func(r *api.Report) { r.Clock = "unset" }, age: -1, note: "the clock of b is wrong"},
		"dead letters":   {edit: func(r *api.Report) { r.Delivery.HasDeadLetters = true }, age: -1, note: "the site has dead letters"},
		"rejected":       {edit: func(r *api.Report) { r.Delivery.HasRejected = true }, age: -1, note: "the site keeps rejected messages"},
		"new cluster":    {edit: func(r *api.Report) { r.Delivery.LacksEarlier = true }, age: -1, note: "earlier records went to a previous Kafka cluster"},
		"unknown doubt":  {edit: func(r *api.Report) { r.Doubts = []api.Doubt{{Cause: "later"}} }, age: -1, note: "records may be lost"},
		"third gateway":  {edit: func(r *api.Report) { r.Delivery.Members = 3 }, age: -1, note: "some gateways have not reported yet"},
		"no time":        {edit: func(r *api.Report) { r.Delivery = api.Delivery{} }, age: -1, note: "b can't tell the age of its backlog"},
	} {
		var f Fleet
		for gateway, at := range map[string]time.Time{"a": now, "b": now.Add(-test.silence)} {
			r := api.Report{Version: api.ReportVersion, Site: "s", Gateway: gateway, Time: at, NextSeconds: 60, Delivery: api.Delivery{DrainedUpTo: at, Members: 2}}
			if gateway == "b" && test.edit != nil {
				test.edit(&r)
			}
			value, _ := json.Marshal(r)
			f.Add(r.Key(), value, at)
		}
		want := now.Add(-test.age)
		if test.age < 0 {
			want = time.Time{}
		}
		v := f.View(now, "")
		if got := v.Sites[0].Completeness; !got.UpTo.Equal(want) || got.Note != test.note {
			t.Errorf("%s: got %v, want %s and %q", name, got, want, test.note)
		}
		var metrics strings.Builder
		v.WriteMetrics(&metrics)
		if line := fmt.Sprintf("cistern_complete_up_to_timestamp_seconds{site=\"s\"} %d\n", max(0, want.Unix())); !strings.Contains(metrics.String(), line) {
			t.Errorf("%s: the metrics lack %q", name, line)
		}
	}
}

// The report that can't be read may be the one that lists a loss.
func TestUnreadableReportHoldsItsSiteBack(t *testing.T) {
	var f Fleet
	for _, site := range []string{"a", "b"} {
		r := report(site, "g1", 0)
		r.Time, r.Delivery.DrainedUpTo = start, start
		add(t, &f, r, 0)
	}
	f.Add("a/g2", []byte(`{"version": 9}`), start)
	for _, s := range f.View(start, "").Sites {
		if want := s.Name == "b"; s.UpTo.Equal(start) != want {
			t.Errorf("site %s: got %+v, want it to be complete: %t", s.Name, s.Completeness, want)
		}
	}
}
