//go:build e2e

package agent

import (
	"reflect"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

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
		find("valve", "clean disconnect")
		want := &status.Session{Subscriptions: []status.Subscription{{Filter: "valve/#", QoS: 1}}, Queued: 4}
		if !reflect.DeepEqual(got.Session, want) {
			t.Errorf("%s: the session of valve is %+v, want %+v", a.config.Gateway.Name, got.Session, want)
		}
	}
}
