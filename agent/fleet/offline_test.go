package fleet

import (
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/status"
)

// TestOffline has three gateways report, of which some are then silent for ten minutes.
func TestOffline(t *testing.T) {
	const now = 10 * time.Minute
	const allLastKnown = "These are the last known figures. A gateway without an uplink keeps storing messages."
	for name, test := range map[string]struct {
		site         string
		alive        string // the gateways that still report
		stop         bool   // the others announced their shutdown
		devices, in  Stage
		backlog      string
		note         string
		offlineSince time.Time
		metrics      map[string]bool // parts of lines, and whether they must be present
	}{
		"all sites": {
			devices: Stage{"21 devices", "last known", api.Info}, in: Stage{"was 9.0/s", "", api.Info},
			backlog: "15 in backlog (last known)", note: allLastKnown, offlineSince: start.Add(2 * time.Second),
			metrics: map[string]bool{`cistern_backlog_records{site="b",last_known="true"} 5`: true, "cistern_report_devices": false, "cistern_report_uplink_up": false},
		},
		"this site": {
			site: "a", alive: "b/g1",
			devices: Stage{"14 devices", "last known", api.Info}, in: Stage{"was 6.0/s", "", api.Info},
			backlog: "10 in backlog (last known)", note: allLastKnown, offlineSince: start.Add(time.Second),
		},
		"one of two sites": {
			alive:   "b/g1",
			devices: Stage{"7 devices", "connected, 14 more last known", ""}, in: Stage{"3.0/s", "", ""},
			backlog: "15 in backlog (partly last known)",
			note:    "Last known from 2 gateways not reporting: 14 devices, 6.0/s in, 10 in backlog. The totals include only the backlog.",
			metrics: map[string]bool{`cistern_backlog_records{site="b"} 5`: true, `cistern_report_devices{site="b"`: true, `cistern_report_devices{site="a"`: false},
		},
		"one gateway": {
			site: "a", alive: "a/g1",
			devices: Stage{"7 devices", "connected, 7 more last known", ""}, in: Stage{"3.0/s", "", ""},
			backlog: "10 in backlog (partly last known)",
			note:    "Last known from 1 gateway not reporting: 7 devices, 3.0/s in, 5 in backlog. The totals include only the backlog.",
			metrics: map[string]bool{`cistern_report_backlog_records{site="a",gateway="g2",report_key="a/g2",last_known="true",stream="mqtt"} 5`: true},
		},
		"stopped": {
			site: "b", stop: true,
			devices: Stage{"0 devices", "connected", api.Info}, in: Stage{"0/s", "", api.Info},
			backlog: "5 in backlog", offlineSince: start.Add(2 * time.Second),
		},
	} {
		t.Run(name, func(t *testing.T) {
			var f Fleet
			for i, key := range []string{"a/g1", "a/g2", "b/g1"} {
				r, at := steady(key[:1], key[2:], 3, 5), time.Duration(i)*time.Second
				r.Devices, r.Uplink = 7, status.UplinkUp
				if key == test.alive {
					at = now
				} else if test.stop {
					r.NextSeconds = 0
				}
				add(t, &f, r, at)
			}
			v := f.View(start.Add(now), test.site)
			p := v.Pipeline
			if got, want := [2]Stage{p.Devices, p.In}, [2]Stage{test.devices, test.in}; got != want {
				t.Errorf("got the stages %q, want %q", got, want)
			}
			if got, want := [2]string{p.Gateways.Note, p.LastKnown}, [2]string{test.backlog, test.note}; got != want {
				t.Errorf("got the notes %q, want %q", got, want)
			}
			if got := v.Total.OfflineSince; !got.Equal(test.offlineSince) {
				t.Errorf("offline since %s, want %s", got, test.offlineSince)
			}
			for _, g := range v.Gateways {
				if want := g.State == Unresponsive; (g.StateText == "offline") != want || g.OfflineSince.IsZero() == want {
					t.Errorf("%s/%s is %s: got %q since %s", g.Site, g.Name, g.State, g.StateText, g.OfflineSince)
				}
			}
			var metrics strings.Builder
			v.WriteMetrics(&metrics)
			for part, want := range test.metrics {
				if strings.Contains(metrics.String(), part) != want {
					t.Errorf("want %s present: %t, in\n%s", part, want, &metrics)
				}
			}
		})
	}
}
