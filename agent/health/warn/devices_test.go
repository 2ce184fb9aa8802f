package warn

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/problem"
)

func TestDeviceWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		for want, p := range map[string]problem.Problem{
			`press-7 (user "press7", 10.0.0.17): unknown user or wrong password, 12 times`: {
				Kind: problem.DevicesRejected, Client: "press-7", User: "press7", Address: "10.0.0.17", Reason: "unknown user or wrong password", Count: 12, Last: now},
			`10.0.0.66: no CONNECT, 1 time, last 5m ago`: {
				Kind: problem.DevicesRejected, Address: "10.0.0.66", Reason: "no CONNECT", Count: 1, Last: now.Add(-5 * time.Minute)},
			`users:3: expected name:hash`: {
				Kind: problem.DevicesRejected, Reason: "users:3: expected name:hash"},
			`max_connections = 1000 in [mqtt] is reached, 2,014 rejected`: {
				Kind: problem.DevicesLimited, Reason: "max_connections = 1000 in [mqtt] is reached", Count: 2014, Last: now},
			`ESP8266Client: devices at 10.0.0.5 and 10.0.0.9, 14 times`: {
				Kind: problem.ClientIDShared, Client: "ESP8266Client", Reason: "devices at 10.0.0.5 and 10.0.0.9", Count: 14, Last: now},
			`logger (10.0.0.4), topic $SYS/state: never stored, 3 times`: {
				Kind: problem.MessagesRejected, Client: "logger", Address: "10.0.0.4", Topic: "$SYS/state", Reason: "never stored", Count: 3, Last: now},
			`panel (10.0.0.8), topic press/#: no permission, 2 times`: {
				Kind: problem.SubscriptionsRejected, Client: "panel", Address: "10.0.0.8", Topic: "press/#", Reason: "no permission", Count: 2, Last: now},
		} {
			var h Health
			CheckDevices(&h, &api.MQTT{Problems: []problem.Problem{p}})
			if all := h.Active(); len(all) != 1 || all[0].Code != api.Code(p.Kind) || all[0].Detail != want {
				t.Errorf("got %+v\nwant %s", all, want)
			}
			CheckDevices(&h, &api.MQTT{})
			if all := h.Active(); len(all) != 0 {
				t.Errorf("got %+v after the end of the problem, want no warning", all)
			}
		}
	})
}

// The detail lists problemsShown devices and counts the rest.
func TestDeviceWarningWithManyDevices(t *testing.T) {
	var m api.MQTT
	for _, id := range []string{"press-0", "press-1", "press-2", "press-3", "press-4"} {
		m.Problems = append(m.Problems, problem.Problem{Kind: problem.DevicesRejected, Client: id})
	}
	var h Health
	CheckDevices(&h, &m)
	detail := h.Active()[0].Detail
	if !strings.Contains(detail, "press-2") || strings.Contains(detail, "press-3") || !strings.HasSuffix(detail, "; and 2 more in `cistern status --json`") {
		t.Errorf("got %q, want three devices and the number of the others", detail)
	}
}

func TestDevicesThatHaveStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, h := roster.New("g1"), &Health{}
		check := func(offline int64, want ...string) {
			t.Helper()
			var m api.MQTT
			CheckRoster(h, &m, r)
			var got []string
			for _, w := range h.Active() {
				got = append(got, string(w.Code)+" "+w.Detail)
			}
			if !slices.Equal(got, want) || m.DevicesOffline != offline {
				t.Errorf("got %d offline and %q, want %d and %q", m.DevicesOffline, got, offline, want)
			}
		}
		press := r.Connect(roster.Client{ID: "press-7"})
		r.Publish(press, []byte("temp"))
		for i := range int64(10) {
			time.Sleep(5 * time.Second)
			r.Poll(i)
		}
		check(0)
		r.Disconnect(press, roster.End{Reason: "connection lost: more"})
		time.Sleep(2 * time.Minute)
		check(1, "DEVICES_OFFLINE press-7 (connection lost)", "DEVICES_OFFLINE none for 2m, although this site rarely pauses for more than 5s")
		r.Dismiss()
		check(0)
	})
}
