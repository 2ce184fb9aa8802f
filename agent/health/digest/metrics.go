package digest

import (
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
