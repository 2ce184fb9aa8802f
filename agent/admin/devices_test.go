package admin

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/problem"
	"cistern/bridge/status"
)

// Every gateway lists the offline devices. The merged list has each of them once, and not as offline if some
// gateway is rejecting it.
func TestMergeDevices(t *testing.T) {
	list := func(problems []problem.Problem, all ...status.Device) *api.DeviceList {
		return ListDevices(slices.Values(all), problems, api.DeviceQuery{})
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

// 100 brief connections to three gateways are listed as one device if a script made them, and otherwise as many.
func TestRunsOfAScript(t *testing.T) {
	for name, test := range map[string]struct {
		id, topic, address, user string // # stands for the number of the connection
		returns                  bool
		want, wantTopics         int
	}{
		"no client ID":                {id: "auto-#", topic: "a", want: 1, wantTopics: 1},
		"MQTT 3.1, many topics":       {id: "mosq-#", topic: "a/#", want: 1, wantTopics: status.MaxDeviceTopics},
		"a UUID":                      {id: "9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb#", topic: "a", want: 1, wantTopics: 1},
		"a process ID":                {id: "cron-471#", topic: "a", want: 1, wantTopics: 1},
		"many hosts":                  {id: "auto-#", topic: "a", address: "10.0.0.#", want: 100, wantTopics: 1},
		"many users":                  {id: "auto-#", topic: "a", user: "u#", want: 100, wantTopics: 1},
		"names, one topic":            {id: "line2-feeder#", topic: "a", want: 100, wantTopics: 1},
		"serial numbers, many topics": {id: "esp-3fa9#", topic: "a/#", want: 100, wantTopics: 1},
		"serial numbers that return":  {id: "esp-3fa9#", topic: "a", returns: true, want: 100, wantTopics: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rosters := []*roster.Roster{roster.New("a"), roster.New("b"), roster.New("c")}
				run := func(n int) {
					r, expand := rosters[n%len(rosters)], strings.NewReplacer("#", fmt.Sprint(n)).Replace
					e := r.Connect(roster.Client{ID: expand(test.id), Address: expand(test.address), User: expand(test.user)})
					r.Publish(e, []byte(expand(test.topic)))
					r.Disconnect(e, roster.End{Expected: true})
					time.Sleep(time.Second)
				}
				for n := range 100 {
					run(n)
					if test.returns {
						run(n)
					}
				}
				var replies []api.Reply[*api.DeviceList]
				for _, r := range rosters {
					replies = append(replies, api.Reply[*api.DeviceList]{Response: ListDevices(slices.Values(r.Offline()), nil, api.DeviceQuery{})})
				}
				l := mergeDevices(time.Now(), replies)
				if got := [3]int{len(l.Devices), l.Total, l.Offline}; got != [3]int{test.want, test.want, test.want} {
					t.Fatalf("listed, total and offline are %v, want %d", got, test.want)
				}
				if last := l.Devices[test.want-1]; !strings.HasSuffix(last.Client, "99") || len(last.Topics) != test.wantTopics {
					t.Errorf("got %s with the topics %q, want the last client with %d", last.Client, last.Topics, test.wantTopics)
				}
			})
		})
	}
}
