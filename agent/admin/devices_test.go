package admin

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/health"
	"cistern/bridge/problem"
	"cistern/bridge/status"
)

// Every gateway lists the offline devices. The merged list has each of them once, and not as offline if some
// gateway is rejecting it.
func TestMergeDevices(t *testing.T) {
	list := func(problems []problem.Problem, all ...status.Device) *api.DeviceList {
		return health.ListDevices(slices.Values(all), problems, api.DeviceQuery{})
	}
	offline, rejected := status.Device{Client: "disconnected"}, status.Device{Client: "rejected"}
	l := mergeDevices(time.Now(), []api.Reply[*api.DeviceList]{
		{Gateway: "a", Response: list(nil, offline, rejected, status.Device{Client: "here", Connected: true})},
		{Gateway: "b", Response: list([]problem.Problem{{Kind: problem.DevicesRejected, Client: "rejected", Reason: "wrong password", Count: 1}}, offline, rejected)},
		{Gateway: "c", Err: api.ErrUnreachable},
	})
	got := fmt.Sprint(l.Total, l.Unreachable)
	for _, d := range l.Devices {
		got += " " + d.Client + "@" + d.Gateway
	}
	if want := "3 [c] rejected@b here@a disconnected@"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A client that uses the id of another user doesn't hide that user's session.
func TestMergeDevicesOfTwoUsers(t *testing.T) {
	l := mergeDevices(time.Now(), []api.Reply[*api.DeviceList]{{Gateway: "a", Response: &api.DeviceList{Total: 2, Offline: 1, Devices: []api.Device{
		{Device: status.Device{Client: "plc", User: "plant"}}, {Device: status.Device{Client: "plc", User: "display", Connected: true}},
	}}}})
	if l.Total != 2 || l.Offline != 1 {
		t.Errorf("got %+v, want both users", l)
	}
}

// A device that has just died is listed once, as its own gateway saw it, even if that gateway's clock is behind.
func TestMergeDevicesWithWrongClock(t *testing.T) {
	now := time.Now()
	reply := func(gateway string, clock time.Time, offlineFor time.Duration) api.Reply[*api.DeviceList] {
		d := api.Device{Device: status.Device{Client: "press", LastGateway: gateway, Seen: clock.Add(-offlineFor)}}
		return api.Reply[*api.DeviceList]{Gateway: gateway, Response: &api.DeviceList{Time: clock, Total: 1, Offline: 1, Devices: []api.Device{d}}}
	}
	l := mergeDevices(now, []api.Reply[*api.DeviceList]{reply("a", time.Unix(1000, 0), time.Second), reply("b", now, time.Hour)})
	if len(l.Devices) != 1 || l.Devices[0].LastGateway != "a" || now.Sub(l.Devices[0].Seen) != time.Second {
		t.Errorf("got %+v, want one device that went offline at a, 1s before %s", l.Devices, now)
	}
}
