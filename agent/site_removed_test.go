//go:build e2e

package agent

import (
	"net"
	"path/filepath"
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/quorum"
)

// TestRemovedGatewayRejectsDevices checks that a removed gateway raises a warning and rejects devices, even
// after a restart. It accepts them again once it has forgotten the site and rejoined.
func TestRemovedGatewayRejectsDevices(t *testing.T) {
	g := startSite(t)
	defer g.g0.removeG1(t)
	address := g.servers.MQTT().Addrs()[0].String()
	if err := dial(address); err != nil {
		t.Fatal(err)
	}
	g.g0.removeG1(t)
	await.True(t, func() bool { return dial(address) != nil }, "devices to be rejected")
	g.awaitRemoved()

	g.stop()
	g.Agent = New(g.config, "test", testLog(t))
	g.stop = run(t, g.Agent)
	g.awaitRemoved()
	if g.isReady.Load() {
		t.Error("devices can connect after a restart")
	}

	g.stop()
	if err := quorum.Forget(filepath.Join(g.config.Gateway.Data, "quorum")); err != nil {
		t.Fatal(err)
	}
	g.Agent = New(g.config, "test", testLog(t))
	g.stop = run(t, g.Agent)
	await.True(t, func() bool {
		_, leads, inSync := g.metadata()
		return leads > 0 && inSync == 4 // its share of the leaderships may include the audit log
	}, "g1 to lead again")
	g.awaitMQTT(t)
	if d := g.Status(); slices.ContainsFunc(d.Health, isRemoved) || len(d.MQTT.Listeners) != 1 {
		t.Errorf("after it has joined again: got warnings %+v, listeners %+v; want no warning for a removal, 1 listener", d.Health, d.MQTT.Listeners)
	}
}

// awaitRemoved waits until the status has the warning for a removed gateway.
func (g *restartedGateway) awaitRemoved() {
	g.t.Helper()
	socket, err := g.config.SocketPath()
	if err != nil {
		g.t.Fatal(err)
	}
	await.True(g.t, func() bool {
		d, err := api.NewClient(socket).Status(g.t.Context())
		return err == nil && slices.ContainsFunc(d.Health, isRemoved) && len(d.MQTT.Listeners) == 0
	}, "the warning that g1 was removed")
}

func dial(address string) error {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	return c.Close()
}

func isRemoved(w api.ActiveWarning) bool { return w.Code == api.ListenerDown }
