package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/problem"
)

// Each gateway lists the devices that are away. The list of the site has them once, and not if they are refused somewhere.
func TestMergeDevices(t *testing.T) {
	list := func(problems []problem.Problem, all ...mqtt.Device) *DeviceList {
		return ListDevices(slices.Values(all), problems, "")
	}
	away, refused := mqtt.Device{Client: "away"}, mqtt.Device{Client: "refused"}
	l := mergeDevices([]Reply[*DeviceList]{
		{Gateway: "a", Answer: list(nil, away, refused, mqtt.Device{Client: "here", Connected: true})},
		{Gateway: "b", Answer: list([]problem.Problem{{Kind: problem.DevicesRefused, Client: "refused", Reason: "wrong password", Count: 1}}, away, refused)},
		{Gateway: "c", Err: ErrUnreachable},
	})
	got := fmt.Sprint(l.Total, l.Unasked)
	for _, d := range l.Devices {
		got += " " + d.Client + "@" + d.Gateway
	}
	if want := "3 [c] refused@b away@ here@a"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestListDevices(t *testing.T) {
	all := func(yield func(mqtt.Device) bool) {
		for _, d := range []mqtt.Device{
			{Client: "press-2", User: "Hall-1", Address: "10.0.0.2", Connected: true}, {Client: "press-1", Address: "10.0.0.1", Connected: true},
			{Client: "valve"}, {Client: "meter", Address: "10.0.0.4", Connected: true},
		} {
			if !yield(d) {
				return
			}
		}
	}
	problems := []problem.Problem{
		{Kind: problem.MessagesRefused, Client: "press-2", Address: "10.0.0.2", Reason: "no right", Count: 3},
		{Kind: problem.SubscriptionsRefused, Client: "press-2", Address: "10.0.0.2", Reason: "no topics", Count: 1},
		{Kind: problem.DevicesRefused, Client: "valve", Address: "10.0.0.3", Reason: "wrong password", Count: 9},
		{Kind: problem.DevicesRefused, Client: "meter", Address: "10.0.0.9", Reason: "wrong password", Count: 2}, // not the connected one
		{Kind: problem.DevicesRefused, Address: "10.0.0.7", Reason: "it speaks HTTP", Count: 1},
		{Kind: problem.DevicesLimited, Reason: "connections_max is reached", Count: 1},
		{Kind: problem.CertificateExpires, Address: ":8883", Reason: "soon"},
	}
	for filter, want := range map[string]string{
		"":         " 10.0.0.7 1, meter 10.0.0.9 2, press-2 10.0.0.2 4, valve  9, meter 10.0.0.4 0, press-1 10.0.0.1 0",
		"PRESS":    "press-2 10.0.0.2 4, press-1 10.0.0.1 0",
		"hall":     "press-2 10.0.0.2 4",
		"password": "meter 10.0.0.9 2, valve  9",
		"0.0.4":    "meter 10.0.0.4 0",
		"none":     "",
	} {
		list := ListDevices(all, problems, filter)
		var got []string
		for _, d := range list.Devices {
			got = append(got, fmt.Sprintf("%s %s %d", d.Client, d.Address, d.RefusedCount))
		}
		if text := strings.Join(got, ", "); text != want || list.Total != len(got) {
			t.Errorf("filter %q: got %d: %q\nwant %q", filter, list.Total, text, want)
		}
	}
}

// A long list has the first devices in the order of their names.
func TestLongListOfDevices(t *testing.T) {
	const n = 5*DevicesMax + 7
	list := ListDevices(func(yield func(mqtt.Device) bool) {
		for i := range n {
			yield(mqtt.Device{Client: fmt.Sprintf("d%05d", i*7919%n), Seen: time.Now()})
		}
	}, nil, "")
	if len(list.Devices) != DevicesMax || list.Total != n {
		t.Fatalf("got %d devices of %d, want %d of %d", len(list.Devices), list.Total, DevicesMax, n)
	}
	for i, d := range list.Devices {
		if want := fmt.Sprintf("d%05d", i); d.Client != want {
			t.Fatalf("device %d is %s, want %s", i, d.Client, want)
		}
	}
}

// A client that uses the id of another user doesn't hide that user's session.
func TestMergeDevicesOfTwoUsers(t *testing.T) {
	l := mergeDevices([]Reply[*DeviceList]{{Gateway: "a", Answer: &DeviceList{Total: 2, Away: 1, Devices: []Device{
		{Device: mqtt.Device{Client: "plc", User: "plant"}}, {Device: mqtt.Device{Client: "plc", User: "display", Connected: true}},
	}}}})
	if l.Total != 2 || l.Away != 1 {
		t.Errorf("got %+v, want both users", l)
	}
}
