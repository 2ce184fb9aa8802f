package admin

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/problem"
	"cistern/bridge/status"
)

func TestListDevices(t *testing.T) {
	all := func(yield func(status.Device) bool) {
		for _, d := range []status.Device{
			{Client: "press-2", User: "Hall-1", Address: "10.0.0.2", Connected: true}, {Client: "press-1", Address: "10.0.0.1", Connected: true},
			{Client: "valve"}, {Client: "meter", Address: "10.0.0.4", Connected: true},
		} {
			if !yield(d) {
				return
			}
		}
	}
	problems := []problem.Problem{
		{Kind: problem.MessagesRejected, Client: "press-2", Address: "10.0.0.2", Reason: "no permission", Count: 3},
		{Kind: problem.SubscriptionsRejected, Client: "press-2", Address: "10.0.0.2", Reason: "no topics", Count: 1},
		{Kind: problem.DevicesRejected, Client: "valve", Address: "10.0.0.3", Reason: "wrong password", Count: 9},
		{Kind: problem.DevicesRejected, Client: "meter", Address: "10.0.0.9", Reason: "wrong password", Count: 2}, // not the connected one
		{Kind: problem.DevicesRejected, Address: "10.0.0.7", Reason: "it speaks HTTP", Count: 1},
		{Kind: problem.DevicesLimited, Reason: "max_connections is reached", Count: 1},
		{Kind: problem.CertificateExpiring, Address: ":8883", Reason: "soon"},
	}
	for filter, want := range map[string]string{
		"":         " 10.0.0.7 1, meter 10.0.0.9 2, press-2 10.0.0.2 4, valve  9, meter 10.0.0.4 0, press-1 10.0.0.1 0",
		"PRESS":    "press-2 10.0.0.2 4, press-1 10.0.0.1 0",
		"hall":     "press-2 10.0.0.2 4",
		"password": "meter 10.0.0.9 2, valve  9",
		"0.0.4":    "meter 10.0.0.4 0",
		"none":     "",
	} {
		list := ListDevices(all, problems, api.DeviceQuery{Filter: filter})
		var got []string
		for _, d := range list.Devices {
			got = append(got, fmt.Sprintf("%s %s %d", d.Client, d.Address, d.RejectedCount))
		}
		if text := strings.Join(got, ", "); text != want || list.Total != len(got) {
			t.Errorf("filter %q: got %d: %q\nwant %q", filter, list.Total, text, want)
		}
	}
}

// A truncated list keeps the first devices by name.
func TestLongListOfDevices(t *testing.T) {
	const n = 5*api.MaxDevices + 7
	list := ListDevices(func(yield func(status.Device) bool) {
		for i := range n {
			yield(status.Device{Client: fmt.Sprintf("d%05d", i*7919%n), Seen: time.Now()})
		}
	}, nil, api.DeviceQuery{})
	if len(list.Devices) != api.MaxDevices || list.Total != n {
		t.Fatalf("got %d devices of %d, want %d of %d", len(list.Devices), list.Total, api.MaxDevices, n)
	}
	for i, d := range list.Devices {
		if want := fmt.Sprintf("d%05d", i); d.Client != want {
			t.Fatalf("device %d is %s, want %s", i, d.Client, want)
		}
	}
}

// Neither transient clients nor a flood of dead ones push a real device out of the list.
func TestDevicesWithProblemsComeFirst(t *testing.T) {
	now := time.Now()
	all := []status.Device{
		{Client: "x-left", Absence: status.AbsenceExpected}, {Client: "y-connected", Connected: true},
		{Client: "z-dead", Absence: status.AbsenceUnexpected, Since: now.Add(-time.Hour)}, {Client: "a-flood", Absence: status.AbsenceUnexpected, Since: now},
	}
	for i := range 3 * api.MaxDevices {
		all = append(all, status.Device{Client: fmt.Sprint("auto-", i), Absence: status.AbsenceTransient})
	}
	var got []string
	for _, d := range ListDevices(slices.Values(all), nil, api.DeviceQuery{}).Devices[:5] {
		got = append(got, d.Client)
	}
	if want := []string{"z-dead", "a-flood", "y-connected", "x-left", "auto-0"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
