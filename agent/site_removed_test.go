package agent

import (
	"errors"
	"net"
	"path/filepath"
	"slices"
	"testing"

	"cistern/agent/status"
	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore/batch"
)

// TestRemovedGatewayRefusesDevices: devices can't connect to a gateway that was removed, also after a restart, and there is
// a warning. After the gateway has forgotten the site and joined it again, they can.
func TestRemovedGatewayRefusesDevices(t *testing.T) {
	g := startSite(t)
	defer g.g0.removeG1(t)
	address := g.mqtt.Load().Addrs()[0].String()
	if err := dial(address); err != nil {
		t.Fatal(err)
	}
	g.g0.removeG1(t)
	await.True(t, func() bool { return dial(address) != nil }, "devices to be refused")
	g.awaitRemoved()

	g.stop()
	g.Agent = New(g.config, "test", testLog(t))
	g.stop = run(t, g.Agent)
	g.awaitRemoved()
	if g.mqtt.Load() != nil {
		t.Error("devices can connect after a restart")
	}

	g.stop()
	if err := quorum.Forget(filepath.Join(g.config.Gateway.Data, "quorum")); err != nil {
		t.Fatal(err)
	}
	g.Agent = New(g.config, "test", testLog(t))
	g.stop = run(t, g.Agent)
	g.awaitRegistration(0, 2)
	if d := g.Status(); slices.ContainsFunc(d.Health, isRemoved) || len(d.MQTT.Listeners) != 1 {
		t.Errorf("after it has joined again: got warnings %+v, listeners %+v; want no warning for a removal, 1 listener", d.Health, d.MQTT.Listeners)
	}
}

// TestOldImageIsNoRemoval: site.run may still work with an image from before the registration, when the registrar has
// seen a newer one.
func TestOldImageIsNoRemoval(t *testing.T) {
	g := startSite(t)
	defer g.g0.removeG1(t)
	s := g.site
	s.mustAnnounce(s.quorum.Image())
	s.mustAnnounce(metadata.NewImage())
	if s.removal.isRemoved() {
		t.Error("a member counts as removed")
	}
}

// TestRemovalSurvivesRestart: a gateway counts as removed at each start until it has forgotten the site.
func TestRemovalSurvivesRestart(t *testing.T) {
	state := open(t, "").store.State()
	for i, start := range []struct {
		site string
		want bool
	}{{"x", false}, {"x", true}, {"y", false}, {"x", true}, {"", false}, {"x", false}} {
		r, err := newRemoval(state, start.site)
		if err != nil || r.isRemoved() != start.want {
			t.Errorf("start %d with site %q: got removed %v (%v), want %v", i, start.site, r.isRemoved(), err, start.want)
		}
		if i == 0 && !isNewRemoval(t, r, false) {
			t.Error("the first removal from site x: got false, want true")
		}
	}
}

// A removed gateway drains its unconfirmed records only if the site may lack them.
func TestRemovedGatewayTruncatesUnconfirmedRecords(t *testing.T) {
	for isClean, want := range map[bool]int64{true: 2, false: 3} {
		a := open(t, "")
		p := metadata.PartitionID{Stream: "mqtt"}
		for range 3 {
			a.append(t, p, batch.Record{Value: []byte("v")})
		}
		log, state := a.store.Log(p), a.store.State()
		state.Put("replica/mqtt/0", []byte{1, 0, 0, 0, 0, 0, 0, 0, 2}) // the checkpoint: version, high watermark
		r, err := newRemoval(state, "x")
		if err != nil {
			t.Fatal(err)
		}
		isNewRemoval(t, r, isClean)
		owner := logOwner{IsSite: true, Site: "x"}
		if err := errors.Join(owner.save(state), a.claimLogsWithoutSite()); err != nil {
			t.Fatal(err)
		}
		if !metadata.IsForeign(log.Partition().Stream) || log.EndOffset() != want {
			t.Errorf("clean removal %v: %s ends at %d, want a log that is set aside and ends at %d", isClean, log.Partition(), log.EndOffset(), want)
		}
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
		d, err := status.NewClient(socket).Status(g.t.Context())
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

// isNewRemoval lets site x remove the gateway.
func isNewRemoval(t *testing.T, r *removal, isClean bool) bool {
	t.Helper()
	isNew, err := r.remove("x", isClean)
	if err != nil {
		t.Fatal(err)
	}
	return isNew
}
