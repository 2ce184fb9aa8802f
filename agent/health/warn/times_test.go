package warn

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/status"
)

// A topic with a short age limit raises a note immediately. Any limit raises it once a record in the
// backlog has reached half of it.
func TestTimeLimits(t *testing.T) {
	const day = 24 * time.Hour
	for name, test := range map[string]struct {
		times  status.TimestampPolicy
		oldest time.Duration
		code   api.Code // "" for no warning
		detail []string
	}{
		"no limit":                         {status.TimestampPolicy{}, 300 * day, "", nil},
		"Kafka's defaults, no backlog":     {status.TimestampPolicy{MaxAge: 7 * day, Setting: "retention.ms"}, 0, api.UpstreamAdvice, []string{"retention.ms=-1`"}},
		"a long limit":                     {status.TimestampPolicy{MaxAge: 90 * day, Setting: "retention.ms"}, 3 * day, "", nil},
		"unreadable config":                {status.TimestampPolicy{MaxAge: 7 * day}, 0, api.UpstreamAdvice, []string{"can't be read", "DescribeConfigs"}},
		"a long limit, a long outage":      {status.TimestampPolicy{MaxAge: 90 * day, Setting: "retention.ms"}, 50 * day, api.UpstreamAdvice, nil},
		"Kafka's defaults, a short outage": {status.TimestampPolicy{MaxAge: 7 * day, Setting: "retention.ms"}, 3 * day, api.UpstreamAdvice, nil},
		"Kafka's defaults, a long outage": {status.TimestampPolicy{MaxAge: 7 * day, Setting: "retention.ms"}, 4 * day, api.UpstreamAdvice,
			[]string{`topic "plant" deletes records that are older than 7d`, "--entity-name plant --add-config retention.ms="}},
		"a short limit": {status.TimestampPolicy{MaxAge: day, Setting: "message.timestamp.before.max.ms"}, 0, api.UpstreamAdvice,
			[]string{`topic "plant" rejects records older than 1d`, "`kafka-configs.sh --bootstrap-server kafka1:9092 --alter", "message.timestamp.before.max.ms=9223372036854775807`"}},
		"a short limit, and an outage": {status.TimestampPolicy{MaxAge: day, Setting: "message.timestamp.difference.max.ms"}, 13 * time.Hour, api.UpstreamAdvice, nil},
		"timestamps are replaced": {status.TimestampPolicy{Replaced: true, Setting: "message.timestamp.type"}, 0, api.UpstreamAdvice,
			[]string{`topic "plant" replaces the timestamp of each record with its arrival time`, "message.timestamp.type=CreateTime"}},
		"config not known yet":                {status.TimestampPolicy{Replaced: true}, 0, "", nil},
		"a limit of another kind of upstream": {status.TimestampPolicy{MaxAge: day, Setting: "max_age"}, 0, api.UpstreamAdvice, []string{`topic "plant" rejects records older than 1d0h.`}},
	} {
		p := api.Partition{Partition: 3, Backlog: api.Backlog{OldestSeconds: test.oldest.Seconds()}}
		p.Target, p.Times = "plant/7", test.times
		var h Health
		h.with(&api.Document{Uplink: status.Uplink{Brokers: []string{"kafka1:9092"}}, Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{p}}}})
		active := h.Active()
		if (test.code == "" && len(active) > 0) || (test.code != "" && (len(active) != 1 || active[0].Code != test.code)) {
			t.Errorf("%s: got %+v, want %q", name, active, test.code)
			continue
		}
		for _, want := range test.detail {
			if !strings.Contains(active[0].Detail, want) {
				t.Errorf("%s: got detail %q, want %q in it", name, active[0].Detail, want)
			}
		}
	}
}

func TestClockWarning(t *testing.T) {
	for seconds, want := range map[int64]string{0: "", 30: "", 7199: "about 2h0m ahead of", -600: "about 10m behind"} {
		h := new(Health)
		h.with(&api.Document{Uplink: status.Uplink{ClockAheadSeconds: seconds}})
		if got := fmt.Sprint(h.Active()); strings.Contains(got, string(api.ClockWrong)) != (want != "") || !strings.Contains(got, want) {
			t.Errorf("%d s: got %s, want %q", seconds, got, want)
		}
	}
}
