package main

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/status"
	"cistern/cross/internal/rig/rigtest"
)

func TestRollouts(t *testing.T) {
	const label, reason = "<b>v42</b>", "<img src=x> `is` rejected now"
	f := &frozenFleet{now: time.Now()}
	for i := range 400 {
		r := api.Report{Version: api.ReportVersion, Site: fmt.Sprintf("pump-%03d", i), Gateway: "g", Time: f.now, NextSeconds: 120, Uplink: status.UplinkUp}
		outcome := configdata.Outcome{Revision: 1_800_000_000, Label: label, State: configdata.Committed}
		if i < 30 {
			outcome.State = configdata.RolledBack
			outcome.Reason = reason
		}
		if i != 77 {
			r.Changes = []configdata.Outcome{outcome}
		}
		value, err := json.Marshal(r)
		rigtest.Must(t, err)
		f.fleet.Add(r.Key(), value, f.now)
	}
	server := httptest.NewServer(webui.Handler(f))
	t.Cleanup(server.Close)
	b := openURL(t, server.URL)
	for _, text := range []string{label, "369 committed, 30 rolled back, 1 not reported", "and 10 more", reason, "pump-077"} {
		b.awaitText("#rollouts", text)
	}
	b.awaitText("h1", "All is well.")
	b.checkReadable("rollouts")

	b.do(chromedp.Click(chromedp.CSS("#rollouts [data-key=pump-003]")))
	b.awaitText("#rollouts", "0 committed, 1 rolled back")
	b.check()
}
