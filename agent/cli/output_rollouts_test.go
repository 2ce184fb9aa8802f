package cli

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/fleet"
	"cistern/gossip/base/await"
)

// rolloutScreen returns the output of `cistern fleet` for sites that have committed v41. change returns the outcome of
// v42 at each, or the zero value.
func rolloutScreen(t *testing.T, sites int, selected string, wide bool, change func(site int) configdata.Outcome) string {
	const revision = 1_800_000_000
	var f fleet.Fleet
	now := time.Now()
	for i := range sites {
		r := api.Report{Version: api.ReportVersion, Site: fmt.Sprintf("pump-%03d", i), Gateway: "g", NextSeconds: 120, Uplink: "up"}
		r.Changes = []configdata.Outcome{{Revision: revision, Label: "v41", State: configdata.Committed}}
		r.UserChanges = []configdata.Outcome{{Revision: revision - 1, Label: "revoke", State: configdata.Committed}}
		if o := change(i); o.State != "" {
			o.Revision = revision + 1
			o.Label = "v42"
			r.Changes = append(r.Changes, o)
		}
		value, err := json.Marshal(r)
		await.NoError(t, err)
		f.Add(r.Key(), value, now)
	}
	v := f.View(now, selected)
	var b strings.Builder
	showFleet(&b, colors{}, &v, wide)
	return b.String()
}

func expectLines(t *testing.T, got string, want ...string) {
	t.Helper()
	for _, text := range want {
		if !strings.Contains(got, text) {
			t.Errorf("got\n%s\nwant\n%s", got, text)
		}
	}
}

func mostlyCommitted(site int) configdata.Outcome {
	switch site {
	case 3, 9:
		return configdata.Outcome{State: configdata.RolledBack, Reason: "no message has been stored since the change"}
	case 12:
		return configdata.Outcome{}
	}
	return configdata.Outcome{State: configdata.Committed}
}

func TestRolloutsOnScreen(t *testing.T) {
	expectLines(t, rolloutScreen(t, 40, "", false, mostlyCommitted), "All is well.", `
config v42: 37 committed, 2 rolled back, 1 not reported
    rolled back: pump-003, pump-009 (no message has been stored since the
      change)
    not reported: pump-012
config v41: 40 committed
users revoke: 40 committed
`)
	expectLines(t, rolloutScreen(t, 40, "pump-003", false, mostlyCommitted),
		"revision 1800000000 is committed (v41)\n", "revision 1800000001 is rolled back (v42): no message", "users     revision 1799999999 is committed (revoke)")
}

func TestManyFailuresFitOnScreen(t *testing.T) {
	failure := func(site int) configdata.Outcome {
		return configdata.Outcome{State: configdata.RolledBack, Reason: fmt.Sprint("\x1b[2J\nreason ", site%20, strings.Repeat(" word", 60))}
	}
	got := rolloutScreen(t, 400, "", false, failure)
	expectLines(t, got, "config v42: 0 committed, 400 rolled back", "and 15 more", "other reasons at 360 sites: --wide lists all")
	if top, _, _ := strings.Cut(got, "SITE"); strings.Count(top, "\n") >= screenHeight || strings.Contains(got, "\x1b") {
		t.Errorf("the table does not start on the first screen, or a reason is not escaped:\n%s", top)
	}
	expectLines(t, rolloutScreen(t, 400, "", true, failure), "pump-379, pump-399", "reason 19")
}

func TestOmittedRolloutsAreCounted(t *testing.T) {
	all := make([]fleet.Rollout, 8)
	for i := range all {
		all[i] = fleet.Rollout{Label: "v", Text: "0 committed, 1 waiting", Groups: []fleet.RolloutGroup{{State: fleet.Waiting, Count: 1, Sites: []string{"pump-12"}}}}
	}
	var b strings.Builder
	showRollouts(&b, colors{}, all, false)
	expectLines(t, b.String(), "    waiting: pump-12\nand 2 earlier changes, 2 with sites waiting: --wide lists all\n")
}
