package cli

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/gossip/base/await"
)

func TestFleetShowsOfflineSites(t *testing.T) {
	var f fleet.Fleet
	now := time.Date(2026, 3, 2, 14, 0, 0, 0, time.Local)
	for site, ago := range map[string]time.Duration{"fine": 0, "dark": 10 * time.Minute, "gone": 24 * time.Hour} {
		r := api.Report{Version: api.ReportVersion, Site: site, Gateway: "g", NextSeconds: 60, Devices: 7, Uplink: "up",
			Rates: api.Rates{Received: 3, Drained: 3}, Backlog: api.Backlog{OldestSeconds: -1}}
		r.Time, r.Delivery.DrainedUpTo = now.Add(-ago), now.Add(-ago)
		value, err := json.Marshal(r)
		await.NoError(t, err)
		f.Add(r.Key(), value, now.Add(-ago))
	}
	for site, want := range map[string]string{
		"": `\n7 devices → 1 of 3 gateways .*, 0 in backlog \(partly last known\), .*\nLast known from 2 gateways not reporting: 14 devices.*` +
			`\ndark +7\* +0\* +- +Mar 2 13:50 +offline since 13:50:00\..*\ngone +7\* +0\* +- +Mar 1 14:00 +offline since 2026-03-01\s+14:00:00\..*\nfine +7 +0 +- +\w+ ago +ok\n\* includes last known`,
		"dark": `\n7 devices → 0 of 1 gateway .*\nmessages: was 3.0/s in, 0 in backlog \(last known\), was 3.0/s out\nOffline since 13:50:00\. These are the last known.*` +
			`\ng +offline since 13:50:00 +7\* +0\* +- +- +up\* .*\n\* last known value\n`,
	} {
		var b strings.Builder
		v := f.View(now, site)
		if showFleet(&b, colors{}, &v, false); !regexp.MustCompile("(?s)" + want).MatchString(b.String()) {
			t.Errorf("site %q: got\n%s\nwant %s", site, &b, want)
		}
	}
}
