//go:build e2e

package agent

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

// wantLatest waits until a gateway shows the last message of a device, and these values, as "TOPIC=VALUE".
func (a *Agent) wantLatest(t *testing.T, id string, want ...string) (d api.Device) {
	t.Helper()
	var got []string
	isShown := func() bool {
		list, err := api.NewClient(a.status.Socket).Devices(t.Context(), api.DeviceQuery{Client: id, Values: true})
		if err != nil || len(list.Devices) != 1 {
			return false
		}
		d, got = list.Devices[0], nil
		for _, v := range d.Latest {
			got = append(got, v.Topic+"="+v.Text)
		}
		slices.Sort(got)
		return !d.Published.IsZero() && slices.Equal(got, want)
	}
	if !await.Until(isShown) {
		t.Fatalf("%s shows %+v with the values %q, want %q", a.config.Gateway.Name, d, got, want)
	}
	return d
}

// A gateway knows a device's last message after a restart. It has saved an operator's command by the time it responds.
func TestDevicesAfterRestart(t *testing.T) {
	t.Parallel()
	a := newAgent(t, "")
	stop := run(t, a)
	for _, id := range []string{"boiler", "retired"} {
		c := dialMQTT(a.awaitMQTT(t), "hall", id, true)
		defer c.close()
		c.publish(id+"/temp", []byte("71"), false)
		await.NoError(t, c.err)
	}
	before := a.wantLatest(t, "boiler", "boiler/temp=71")
	stop()

	a = New(a.config, "test", testLog(t))
	run(t, a)
	pinging := dialMQTT(a.awaitMQTT(t), "hall", "boiler", true)
	defer pinging.close()
	if after := a.wantLatest(t, "boiler", "boiler/temp=71"); !after.Published.Before(after.Since) {
		t.Errorf("got the last message at %s, want %s", after.Published, before.Published)
	}
	await.NoError(t, api.ForgetDevice.Send(t.Context(), api.NewClient(a.status.Socket), api.DeviceRequest{Client: "retired"}))
	afterPowerCut := roster.New("")
	roster.OpenFile(afterPowerCut, a.config.Gateway.Data, a.log)
	if got := afterPowerCut.Offline(); len(got) != 1 || got[0].Client != "boiler" {
		t.Errorf("the file has %+v, want only boiler", got)
	}
}

// Every gateway of a site lists a device that has died at another one, and counts the queue of its session.
func TestOfflineDevicesInSite(t *testing.T) {
	t.Parallel()
	gateways := runTwo(t, func(int, *config.Config) {})
	address := gateways[0].awaitMQTT(t)
	gateways[1].awaitMQTT(t)

	valve := dialMQTT(address, "hall", "valve", false)
	valve.subscribe("valve/#")
	await.NoError(t, valve.leave())
	press := dialMQTT(address, "hall", "press", true)
	for _, topic := range []string{"valve/a", "other", "valve/b", "valve/c"} {
		press.publish(topic, []byte("1"), false)
	}
	press.send((&packet.Publish{Topic: []byte("valve/a")}).AppendTo(nil, packet.V311)) // QoS 0 is not queued
	press.publish("valve/a", []byte("2"), false)
	await.NoError(t, press.err)
	for _, a := range gateways {
		a.wantLatest(t, "press", "other=1", "valve/a=2", "valve/b=1", "valve/c=1")
	}
	press.close()

	for _, a := range gateways {
		var got api.Device
		find := func(id, reason string) {
			t.Helper()
			isListed := func() bool {
				list := a.reporter.Devices(t.Context(), api.DeviceQuery{Client: id})
				if len(list.Devices) != 1 {
					return false
				}
				got = list.Devices[0]
				isCounted := got.Session != nil && !got.Session.Unknown && !got.Session.Incomplete
				return isCounted && got.LastGateway == "g0" && strings.HasPrefix(got.LastDisconnect.Reason, reason)
			}
			if !await.Until(isListed) {
				t.Fatalf("%s lists %+v, want %s with the reason %q", a.config.Gateway.Name, got, id, reason)
			}
		}
		find("press", "connection lost")
		if got.Published.IsZero() || len(got.Topics) != 4 {
			t.Errorf("%s knows the last message at %s and the topics %q, want a time and 4", a.config.Gateway.Name, got.Published, got.Topics)
		}
		find("valve", "clean disconnect")
		want := &status.Session{Subscriptions: []status.Subscription{{Filter: "valve/#", QoS: 1}}, Queued: 4}
		if !reflect.DeepEqual(got.Session, want) {
			t.Errorf("%s: the session of valve is %+v, want %+v", a.config.Gateway.Name, got.Session, want)
		}
	}
}
