package digest

import (
	"slices"

	"cistern/agent/api"
	"cistern/gossip/base/metric"
)

// AddForecastMetrics adds a forecast's metrics to e. It adds nothing unless f.HasTime is true.
func AddForecastMetrics(e *metric.Exposition, f api.Forecast, labels ...string) {
	if !f.HasTime() {
		return
	}
	e.Add("cistern_storage_time_until_full_seconds",
		"Time until the disk is full: at the backlog's growth while it is filling, otherwise in an outage that began now. Absent if unknown, or if no records arrive.", f.Seconds, labels...)
	e.Add("cistern_storage_filling", "1 while the backlog grows or the disk is full. Absent together with the time until full.", f.Filling(), labels...)
}

// KeyLabel is the label that holds api.Report.Key. A gateway has it only on cistern_info, and `cistern fleet` on every
// series that comes from a report. A query therefore counts each gateway once, whichever of the two Prometheus scrapes
// and whatever labels it adds, if it ends in
//
//	unless on (report_key) cistern_info{report_key!=""}
const KeyLabel = "report_key"

// AddBacklogMetrics adds the backlog in a report. Unlike the metrics of single partitions, it counts each partition
// on one gateway only.
func AddBacklogMetrics(e *metric.Exposition, r *api.Report, labels ...string) {
	labels = slices.Clip(labels)
	const backlog, backlogHelp = "cistern_report_backlog_records", "This gateway's share of the site's backlog. It can be summed over gateways."
	others := r.Backlog.Records
	for _, s := range r.Streams {
		e.Add(backlog, backlogHelp, s.Backlog.Records, append(labels, "stream", s.Name)...)
		others -= s.Backlog.Records
	}
	if others > 0 || len(r.Streams) == 0 {
		e.Add(backlog, backlogHelp, max(0, others), append(labels, "stream", "(others)")...)
	}
	e.Add("cistern_report_backlog_oldest_age_seconds", "Age of the oldest record in this gateway's share of the backlog; -1 if it is empty.", r.Backlog.OldestSeconds, labels...)
}

// AddReportMetrics adds the other figures of a report that a gateway and `cistern fleet` both export.
func AddReportMetrics(e *metric.Exposition, r *api.Report, labels ...string) {
	e.Add("cistern_report_leaderless_partitions", "This gateway's share of the site's partitions without a leader.", r.Leaderless, labels...)
	c := r.Counters
	e.Add("cistern_report_replicas_out_of_sync", "This gateway's share of the site's replicas that are out of sync.", r.OutOfSync, labels...)
	e.Add("cistern_report_received_total", "Messages from devices and bridges.", c.Received, labels...)
	e.Add("cistern_report_connects_rejected_total", "Rejected MQTT connections.", c.ConnectsRejected, labels...)
	e.Add("cistern_report_discarded_records_total", "Undrained records that this gateway's replicas lost or dropped. The gateways of a site share the id, and count the same records.",
		c.Discarded, append(slices.Clip(labels), "id", r.ID)...)
}
