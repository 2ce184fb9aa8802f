package fleet

import (
	"io"
	"slices"

	"cistern/agent/api"
	"cistern/agent/health/digest"
	"cistern/bridge/status"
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
		g.addMetrics(&e)
	}
	for _, c := range conditions {
		e.Add("cistern_gateways", "Gateways by their condition.", count[c], "condition", c)
	}
	for p := range withConsequences(v.Problems) {
		def := p.Code.Definition() // its severity is the same as on a gateway, whatever its consequences are
		for _, a := range p.Gateways {
			e.Add("cistern_warning", "1 while the warning with this code is active.", 1,
				"code", string(p.Code), "severity", string(def.Severity), "area", string(def.Area), "site", a.Site, "gateway", a.Name, digest.KeyLabel, reportKey(a.source))
		}
	}
	for i := range v.Sites {
		s := &v.Sites[i]
		labels := withLastKnown([]string{"site", s.Name}, s.LastKnown.Gateways > 0)
		e.Add("cistern_backlog_records", "Records that are acknowledged but not yet sent upstream.", s.Backlog.Records, labels...)
		e.Add("cistern_backlog_bytes", "Size of the backlog's record batches. This is not its disk space: see cistern_storage_backlog_bytes.", s.Backlog.Bytes, labels...)
		e.Add("cistern_backlog_oldest_age_seconds", "Age of the oldest record in the backlog; -1 if it is empty.", s.Backlog.OldestSeconds, labels...)
		e.Add("cistern_complete_up_to_timestamp_seconds", "Unix time before which all of the site's acknowledged records are drained; 0 if unknown.", max(0, s.UpTo.Unix()), "site", s.Name)
	}
	e.Write(w)
}

// addMetrics adds the gateway's metrics. Those that describe the present are absent unless it is alive. Its backlog
// remains, unless other gateways have taken over its partitions.
func (g *Gateway) addMetrics(e *metric.Exposition) {
	r := g.Report
	labels := []string{"site", g.Site, "gateway", g.Name, digest.KeyLabel, reportKey(r)}
	e.Add("cistern_report_age_seconds", "Time since the gateway's last report.", g.SeenSeconds, labels...)
	e.Add("cistern_report_alive", "1 unless the gateway is unresponsive, down or stopped.", g.State == Alive, labels...)
	digest.AddForecastMetrics(e, g.Buffer.Forecast, labels...)
	if r == nil || g.State == Dead {
		return
	}
	digest.AddBacklogMetrics(e, r, withLastKnown(labels, g.State == Unresponsive)...)
	if g.State != Alive {
		return
	}
	digest.AddReportMetrics(e, r, labels...)
	e.Add("cistern_report_devices", "Open connections of MQTT clients.", r.Devices, labels...)
	e.Add("cistern_report_uplink_up", "1 while the uplink is connected.", r.Uplink == status.UplinkUp, labels...)
	e.Add("cistern_report_received_per_second", "Messages from devices and bridges, in the 30 seconds before the report.", r.Rates.Received, labels...)
	e.Add("cistern_report_drained_per_second", "Records that the upstream acknowledged in the 30 seconds before the report.", r.Rates.Drained, labels...)
	e.Add("cistern_report_drained_bytes_per_second", "Stored bytes that the upstream acknowledged in the 30 seconds before the report.", r.Rates.DrainedBytes, labels...)
	e.Add("cistern_report_backlog_disk_ratio", "Fraction in use of the disk space that a backlog can take.", r.BacklogPercent/100, labels...)
	e.Add("cistern_report_memory_bytes", "RSS of the gateway's process.", r.MemoryBytes, labels...)
	if r.DailyWrittenBytes > 0 {
		e.Add("cistern_report_disk_daily_written_bytes", "Bytes written per day to the disk with the data directory.", r.DailyWrittenBytes, labels...)
	}
	if r.DiskLifeUsed != nil {
		e.Add("cistern_report_disk_life_used_ratio", "Fraction of that disk's life that is used, if it is an eMMC.", *r.DiskLifeUsed/100, labels...)
	}
	if r.Celsius != nil {
		e.Add("cistern_report_temperature_celsius", "Temperature of the hottest sensor.", *r.Celsius, labels...)
	}
}

// withLastKnown returns labels, with a mark if they are for a last known value.
func withLastKnown(labels []string, isLastKnown bool) []string {
	if isLastKnown {
		return append(slices.Clip(labels), "last_known", "true")
	}
	return labels
}

// reportKey returns the key of a report, or "" for nil.
func reportKey(r *api.Report) string {
	if r == nil {
		return ""
	}
	return r.Key()
}
