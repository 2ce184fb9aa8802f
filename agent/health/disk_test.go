package health

import (
	"slices"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/health/warn"
	"cistern/bridge/status"
	"cistern/segstore"
)

// TestDiskWarnings takes one gateway through a series of states. It receives a byte per second.
func TestDiskWarnings(t *testing.T) {
	c := config.Default()
	r := New(Config{File: &c, Health: new(warn.Health), Metrics: metrics.NewSet()})
	now, usage := time.Unix(0, 0), segstore.Usage{}
	r.health.Now = func() time.Time { return now }
	dropped := func(ago time.Duration) func(*api.Document) {
		return func(d *api.Document) {
			d.Streams = []api.Stream{{Partitions: []api.Partition{{Dropped: 9, DroppedSeconds: ago.Seconds(), Backlog: api.Backlog{OldestSeconds: 7200}}}}}
		}
	}
	const up, down = status.UplinkUp, status.UplinkDown
	for _, step := range []struct {
		name, uplink    string
		capacity, taken int64 // hours
		change          func(*api.Document)
		forecast        string
		warning         api.Code
	}{
		{"start", up, 100, 0, nil, "time until full is unknown", ""},
		{"healthy", up, 100, 0, nil, "could buffer about 4 days", ""},
		{"small disk", up, 20, 0, nil, "could buffer about 20 hours", ""},
		{"outage", down, 28, 0, nil, "disk full in about 28 hours", ""},
		{"less than a day", down, 20, 0, nil, "disk full in about 20 hours", api.DiskNearlyFull},
		{"a little more again", down, 28, 0, nil, "disk full in about 28 hours", api.DiskNearlyFull},
		{"no uplink", status.UplinkNone, 100, 0, nil, "disk full in about 4 days", ""},
		{"large backlog", down, 1000, 900, nil, "disk full in about 4 days", api.DiskNearlyFull},
		{"dropped in an earlier outage", down, 1000, 900, dropped(3 * time.Hour), "disk full in about 4 days", api.DiskNearlyFull},
		{"dropping", down, 1000, 900, dropped(time.Hour), "disk full", api.DiskNearlyFull},
		{"draining", up, 1000, 850, dropped(time.Hour), "could buffer about 6 days", api.DiskNearlyFull},
		{"dropped by retention", up, 1000, 100, dropped(0), "could buffer about 38 days", ""},
		{"in the reserve", down, 100, 105, nil, "disk full", api.DiskNearlyFull},
		{"rejecting", down, 100, 95, func(d *api.Document) { d.Storage.Full = true }, "disk full", api.DiskFull},
		{"repacking fails", up, 100, 0, func(d *api.Document) { d.Storage.RepackError = "I/O error" }, "time until full is unknown", api.TaskFailed},
		{"recovered", up, 100, 0, nil, "could buffer about 4 days", ""},
	} {
		now, usage.AddedBytes = now.Add(time.Minute), usage.AddedBytes+60
		usage.CapacityBytes, usage.BacklogBytes = step.capacity*3600, step.taken*3600
		r.forecaster.observe(now, usage)
		d := api.Document{Uplink: status.Uplink{State: step.uplink}, Storage: api.Storage{CapacityBytes: usage.CapacityBytes, BacklogBytes: usage.BacklogBytes}}
		if step.change != nil {
			step.change(&d)
		}
		d.Storage.Forecast = r.forecast(&d)
		r.health.Update(&warn.Facts{Document: &d, DiskFull: r.isFull(&d.Storage)})
		if got := d.Storage.Forecast.String(); got != step.forecast {
			t.Errorf("%s: got %q, want %q", step.name, got, step.forecast)
		}
		for _, code := range []api.Code{api.DiskNearlyFull, api.DiskFull, api.TaskFailed} {
			got := slices.ContainsFunc(r.health.Active(), func(w api.ActiveWarning) bool { return w.Code == code })
			if want := code == step.warning; got != want {
				t.Errorf("%s: %s is active: got %v, want %v", step.name, code, got, want)
			}
		}
	}
}
