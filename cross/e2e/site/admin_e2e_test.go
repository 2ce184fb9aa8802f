//go:build e2e

package site

import (
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// In TestOnlyReplicaIsLost, a partition has one replica, and its gateway is lost permanently. After an
// unclean election another gateway leads. That gateway used to have a replica, and drains those records. (20
// s)
func TestOnlyReplicaIsLost(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, "")
	a, lost := s.Gateways[0], s.Gateways[2]
	run := func(args ...string) {
		t.Helper()
		if out, err := a.Run(args...); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	awaitPartition := func(wanted func(p *api.Partition) bool) {
		t.Helper()
		must(t, a.AwaitStatus(await.Context(t), func(d *api.Document) bool {
			return len(Partitions(d)) > 0 && wanted(&Partitions(d)[0])
		}))
	}
	s.Uplink.Cut()
	f := s.StartFleet(t.Context(), 3, interval, devicesStay, a)
	awaitAcked(t, s, 100)
	must(t, f.Stop())

	run("site", "evacuate", a.Gateway.Name)
	run("site", "evacuate", s.Gateways[1].Gateway.Name)
	run("config", "set", "stream.mqtt.replicas=1", "--force") // the uplink is down
	awaitPartition(func(p *api.Partition) bool { return slices.Equal(p.Replicas, []string{lost.Gateway.Name}) })
	lost.Kill()
	awaitPartition(func(p *api.Partition) bool { return p.Leader == "" })
	run("partitions", "elect", "mqtt/0", "--unclean", "--yes")
	run("site", "remove", lost.Gateway.Name, "--yes")
	s.lasting = []api.Code{api.RecordsMaybeLost} // the site can't know that the lost disk had nothing more
	checkUpstream(t, s, f)
}

// TestAdminRequestsWithoutMajority leaves one of three gateways running. Admin requests that change the site fail
// with a hint instead of timing out.
func TestAdminRequestsWithoutMajority(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, "")
	last := s.Gateways[0]
	s.Gateways[1].Kill()
	s.Gateways[2].Kill()
	must(t, last.AwaitStatus(await.Context(t), func(d *api.Document) bool { return d.Site.NoMajority() != "" }))
	for _, command := range []string{
		"user add press-7 --generate", "config set log.level=warn", "drain pause", "site evacuate gateway-2",
	} {
		if _, err := last.Run(strings.Fields(command)...); err == nil || !strings.Contains(err.Error(), "the site has no raft leader, since it has no majority") {
			t.Errorf("%s: got %v, want that the site has no majority", command, err)
		}
	}
	must(t, last.AwaitStatus(await.Context(t), func(d *api.Document) bool { return len(d.Site.Alive()) == 1 }))
	if _, err := last.Run("site", "remove", "gateway-2", "--yes"); err == nil || !strings.Contains(err.Error(), "stop this gateway, and run `cistern site remove gateway-2 gateway-3`") {
		t.Errorf("site remove: got %v, want the steps of a recovery", err)
	}

	last.Kill()
	out, err := last.Run("site", "remove", "gateway-2", "gateway-3", "--yes")
	must(t, err)
	for _, want := range []string{"Only voter after this: gateway-1.", "Partitions in sync here, which stay available:", "Start the gateway, and run"} {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			t.Errorf("the recovery's output lacks %q:\n%s", want, out)
		}
	}
	must(t, last.Start(t.Context()))
	awaitState(t, last, "a quorum", func(d *api.Document) bool { return d.Site.Quorum.HasQuorum })
}
