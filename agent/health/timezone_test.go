package health

import (
	"testing"
	"time"

	"cistern/agent/config"
)

func TestZoneWarning(t *testing.T) {
	for name, known := range map[string]bool{
		"": true, "UTC": true, "UTC0": true, "Australia/Brisbane": true, ":Europe/Berlin": true,
		"Europe/Berlim": false, "CET-1CEST": false, "UTC+2": false, "CET-1CEST,M3.5.0,M10.5.0/3": false, "/no/such/file": false,
	} {
		t.Setenv("TZ", name)
		if got := zoneWarning(&config.Uplink{DailyBytes: 1}); (got == "") != known {
			t.Errorf("TZ=%s: got warning %q, want known = %t", name, got, known)
		}
		if got := zoneWarning(&config.Uplink{}); got != "" {
			t.Errorf("TZ=%s without a limit in local time: got warning %q", name, got)
		}
	}
}

func TestZoneText(t *testing.T) {
	zone, err := time.LoadLocation("Australia/Brisbane")
	if err != nil {
		t.Fatal(err)
	}
	if got := zoneText(time.Now().In(zone)); got != "Australia/Brisbane, UTC+10:00" {
		t.Errorf("got %q, want the name and UTC+10:00", got)
	}
}

func TestGatewayWithoutInput(t *testing.T) {
	c := config.Default()
	if got := ConfigFaults(&c); got != nil {
		t.Errorf("the defaults: got %q", got)
	}
	c.MQTT.Listeners = nil
	if got := ConfigFaults(&c); len(got) != 1 {
		t.Errorf("without a listener: got %q, want one fault", got)
	}
}
