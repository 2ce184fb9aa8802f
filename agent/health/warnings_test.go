package health

import (
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/health/warn"
	"cistern/agent/host/clock"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/quota"
)

func TestWarningsOfGateway(t *testing.T) {
	for name, test := range map[string]struct {
		doc  api.Document
		want api.Code // "" for none
	}{
		"no problem":       {api.Document{}, ""},
		"full, drained":    {api.Document{Storage: api.Storage{StoreStats: api.StoreStats{UsedBytes: 90, MaxBytes: 100}, CapacityBytes: 90, BacklogBytes: 9}}, ""},
		"store failed":     {api.Document{Storage: api.Storage{StoreStats: api.StoreStats{Failed: true}}}, api.StoreFailed},
		"uplink down":      {api.Document{Uplink: status.Uplink{State: status.UplinkDown}}, api.UplinkDown},
		"uplink connects":  {api.Document{Uplink: status.Uplink{State: status.UplinkConnecting, Since: time.Now()}}, ""},
		"upstream too old": {api.Document{Uplink: status.Uplink{State: status.UplinkUp, TooOld: "the brokers lack Fetch"}}, api.UpstreamAdvice},
		"fallbacks":        {api.Document{Uplink: status.Uplink{State: status.UplinkUp, Fallbacks: []status.Fallback{{Name: drain.NoLeases}}}}, api.UpstreamAdvice},
		"upstream drops":   {api.Document{Uplink: status.Uplink{State: status.UplinkUp, Drops: "3 records"}}, api.UpstreamAdvice},
		"clock not set":    {api.Document{Gateway: api.Gateway{Clock: clock.Unset}}, api.ClockWrong},
		"broker down":      {api.Document{Sources: []api.Source{{MQTTSource: status.MQTTSource{Error: "refused"}}}}, api.SourceDown},
		"topic rejected":   {api.Document{Sources: []api.Source{{MQTTSource: status.MQTTSource{Connected: true, Subscriptions: []status.SourceSubscription{{Error: "refused"}}}}}}, api.SourceDown},
		"broker connects":  {api.Document{Sources: []api.Source{{}}}, ""},
		"disk full":        {api.Document{Sources: []api.Source{{MQTTSource: status.MQTTSource{Connected: true, Error: "the disk is full"}}}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := config.Default()
			a := New(Config{File: &c, Health: new(warn.Health), Metrics: metrics.NewSet(), DiskQuota: quota.NewDisk(0, nil)})
			a.updateGatewayWarnings(&test.doc)
			active := a.health.Active()
			switch {
			case test.want == "" && len(active) > 0, test.want != "" && (len(active) != 1 || active[0].Code != test.want):
				t.Errorf("got %+v, want %q", active, test.want)
			}
			a.updateGatewayWarnings(&api.Document{})
			if left := a.health.Active(); len(left) > 0 {
				t.Errorf("afterwards: got warnings %+v, want none", left)
			}
			a.config.MQTT.Listeners = nil
			a.updateGatewayWarnings(&api.Document{})
			if active := a.health.Active(); len(active) != 1 || active[0].Code != api.SourceDown {
				t.Errorf("without a listener and a source: got warnings %+v, want %s", active, api.SourceDown)
			}
		})
	}
}
