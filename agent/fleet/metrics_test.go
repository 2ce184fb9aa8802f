package fleet

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

func TestWriteMetrics(t *testing.T) {
	worn := report("a", "g1", 5)
	worn.Warnings = []api.ActiveWarning{{Warning: api.DiskFailing.Warning()}}
	worn.DiskLifeUsed, worn.Celsius, worn.DailyWrittenBytes = new(90.0), new(50.0), 1e9
	worn.Forecast = api.Forecast{State: api.ForecastFilling, Seconds: 900}
	v := NewView(start, "", []Gateway{
		{Site: "a", Name: "g1", State: Alive, SeenSeconds: 2.5, Report: worn},
		{Site: "a", Name: "g2", State: Alive, Report: report("a", "g2", 7)},
		{Site: "b", Name: "g1", State: Unresponsive, SeenSeconds: 600, Report: report("b", "g1", 9)},
	}, allUnresponsive(start))
	var b strings.Builder
	v.WriteMetrics(&b)
	for _, want := range []string{
		`cistern_gateways{condition="warning"} 1`,
		`cistern_gateways{condition="alive"} 1`,
		`cistern_gateways{condition="dead"} 0`,
		`cistern_warning{code="DISK_FAILING",severity="warning",area="disk",site="a",gateway="g1",report_key="a/g1"} 1`,
		`cistern_warning{code="GATEWAY_UNRESPONSIVE",severity="error",area="site",site="b",gateway="g1",report_key="b/g1"} 1`,
		`cistern_warning{code="CLOCK_UNSYNCED",severity="info",area="gateway",site="",gateway="",report_key=""} 1`,
		`cistern_report_age_seconds{site="a",gateway="g1",report_key="a/g1"} 2.5`,
		`cistern_backlog_records{site="a"} 12`,
		`cistern_storage_time_until_full_seconds{site="a",gateway="g1",report_key="a/g1"} 900`,
		`cistern_storage_filling{site="a",gateway="g1",report_key="a/g1"} 1`,
	} {
		if !strings.Contains(b.String(), "\n"+want+"\n") {
			t.Errorf("there is no line %s in\n%s", want, b.String())
		}
	}
	docs, err := os.ReadFile("../../docs/reference/metrics.md")
	await.NoError(t, err)
	for _, m := range regexp.MustCompile(`(?m)^# HELP (\w+)`).FindAllStringSubmatch(b.String(), -1) {
		if !strings.Contains(string(docs), "`"+m[1]+"`") {
			t.Errorf("docs/reference/metrics.md lacks %s", m[1])
		}
	}
}
