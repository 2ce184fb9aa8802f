package health

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/fleet"
)

// A gateway samples every status while messages flow or wait, and only once per interval otherwise.
func TestSample(t *testing.T) {
	for name, test := range map[string]struct {
		gateways          int
		received, backlog int64 // received is per status
		want              int   // samples in two minutes
	}{
		"busy":       {3, 50, 0, 24},
		"backlog":    {3, 0, 9, 24},
		"idle":       {3, 0, 0, 1},
		"large site": {9, 50, 0, 12},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				file := config.Default()
				r := New(Config{File: &file, Metrics: metrics.NewSet()}).Reports
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				go r.sample(ctx)
				samples := 0
				for i := range int64(24) {
					time.Sleep(fleet.SiteStep)
					r.check(&api.Document{
						Gateway: api.Gateway{Site: file.Gateway.Site, Name: "g"}, Site: &api.Site{Members: make([]api.Member, test.gateways)},
						MQTT: api.MQTT{Received: i * test.received}, Streams: []api.Stream{{Backlog: api.Backlog{Records: test.backlog}}},
					})
					if synctest.Wait(); r.sinceCollected() == 0 {
						samples++
					}
				}
				if samples != test.want {
					t.Errorf("got %d samples, want %d", samples, test.want)
				}
			})
		})
	}
}
