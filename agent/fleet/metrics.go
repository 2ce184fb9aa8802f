package fleet

import (
	"io"

	"cistern/agent/health/digest"
	"cistern/gossip/base/metric"
)

// WriteMetrics writes the view in the Prometheus text format. Metrics that a gateway also exposes at /metrics
// have the same meaning here.
func (v *View) WriteMetrics(w io.Writer) {
	var e metric.Exposition
	count := map[string]int{}
	for i := range v.Gateways {
		g := &v.Gateways[i]
		count[g.Condition]++
		e.Add("cistern_report_age_seconds", "Time since the gateway's last report.", g.SeenSeconds, "site", g.Site, "gateway", g.Name)
		digest.AddForecastMetrics(&e, g.Buffer.Forecast, "site", g.Site, "gateway", g.Name)
	}
	for _, c := range conditions {
		e.Add("cistern_gateways", "Gateways by their condition.", count[c], "condition", c)
	}
	for p := range withConsequences(v.Problems) {
		for _, a := range p.Gateways {
			e.Add("cistern_warning", "1 while the warning with this code is active.", 1,
				"code", string(p.Code), "severity", string(p.Severity), "site", a.Site, "gateway", a.Name)
		}
	}
	for i := range v.Sites {
		s := &v.Sites[i]
		e.Add("cistern_backlog_records", "Records that are acknowledged but not yet sent upstream.", s.Backlog.Records, "site", s.Name)
		e.Add("cistern_backlog_bytes", "Size of the backlog's record batches. This is not its disk space: see cistern_storage_backlog_bytes.", s.Backlog.Bytes, "site", s.Name)
		e.Add("cistern_backlog_oldest_age_seconds", "Age of the oldest record in the backlog; -1 if it is empty.", s.Backlog.OldestSeconds, "site", s.Name)
	}
	e.Write(w)
}
