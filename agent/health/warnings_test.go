package health

import (
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/agent/config"
	"cistern/agent/host/clock"
	status "cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/bridge/mqtt/source"
	share "cistern/gossip/base/quota"
	"cistern/segstore"
)

func TestWarningsOfGateway(t *testing.T) {
	for name, test := range map[string]struct {
		doc  status.Document
		want status.Code // "" for none
	}{
		"no problem":      {status.Document{}, ""},
		"full, drained":   {status.Document{Storage: status.Storage{Stats: segstore.Stats{UsedBytes: 90, MaxBytes: 100}, CapacityBytes: 90, BacklogBytes: 9}}, ""},
		"latched":         {status.Document{Storage: status.Storage{Stats: segstore.Stats{Latched: true}}}, status.StoreLatched},
		"uplink down":     {status.Document{Uplink: drain.Uplink{State: drain.UplinkDown}}, status.UplinkDown},
		"uplink connects": {status.Document{Uplink: drain.Uplink{State: drain.UplinkConnecting, Since: time.Now()}}, ""},
		"centre too old":  {status.Document{Uplink: drain.Uplink{State: drain.UplinkUp, TooOld: "the brokers lack Fetch"}}, status.CentreTooOld},
		"fallbacks":       {status.Document{Uplink: drain.Uplink{State: drain.UplinkUp, Fallbacks: []drain.Fallback{{Name: drain.NoLeases}}}}, status.UpstreamLimited},
		"centre drops":    {status.Document{Uplink: drain.Uplink{State: drain.UplinkUp, Drops: "3 records"}}, status.CentreDrops},
		"clock not set":   {status.Document{Gateway: status.Gateway{Clock: clock.Unset}}, status.ClockUnset},
		"broker down":     {status.Document{Sources: []status.Source{{Status: source.Status{Error: "refused"}}}}, status.SourceDown},
		"topic refused":   {status.Document{Sources: []status.Source{{Status: source.Status{Connected: true, Subscriptions: []source.Subscription{{Error: "refused"}}}}}}, status.SourceDown},
		"broker connects": {status.Document{Sources: []status.Source{{}}}, ""},
		"flash full":      {status.Document{Sources: []status.Source{{Status: source.Status{Connected: true, Error: "flash is full"}}}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := config.Default()
			a := New(Config{File: &c, Health: new(status.Health), Metrics: metrics.NewSet(), Flash: share.NewFlash(0, nil)})
			a.warnOfGateway(&test.doc)
			active := a.health.Active()
			switch {
			case test.want == "" && len(active) > 0, test.want != "" && (len(active) != 1 || active[0].Code != test.want):
				t.Errorf("got %+v, want %q", active, test.want)
			}
			a.warnOfGateway(&status.Document{})
			if left := a.health.Active(); len(left) > 0 {
				t.Errorf("afterwards: got warnings %+v, want none", left)
			}
			a.config.MQTT.Listeners = nil
			a.warnOfGateway(&status.Document{})
			if active := a.health.Active(); len(active) != 1 || active[0].Code != status.SourceDown {
				t.Errorf("without a listener and a source: got warnings %+v, want %s", active, status.SourceDown)
			}
		})
	}
}
