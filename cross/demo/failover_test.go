package main

import (
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
)

// view returns a view with one partition for each name in leaders. A question mark after a name means that
// the gateway does not yet know that it is the leader.
func view(quorum string, isr int, leaders ...string) *rig.View {
	v := &rig.View{Quorum: quorum, Partitions: map[metadata.PartitionID]*api.Partition{}}
	for i, name := range leaders {
		p := api.Partition{Partition: int32(i)}
		p.Role, p.Leader, p.ISR = api.RoleLeader, name, make([]string, isr)
		if name[len(name)-1] == '?' {
			p.Role, p.Leader = api.RoleFollower, name[:len(name)-1]
		}
		v.Partitions[metadata.PartitionID{Stream: metadata.DefaultStream, Partition: p.Partition}] = &p
	}
	return v
}

func TestBusiestLeader(t *testing.T) {
	d := &demo{site: &rig.Site{Gateways: []*rig.Gateway{{Name: "a"}, {Name: "b"}, {Name: "c"}}}}
	for i, c := range []struct {
		view *rig.View
		want string
	}{
		{view("a", 3, "a", "b", "b", "c"), "b"},
		{view("c", 3, "a", "b", "c"), "c"},
		{view("", 3, "c", "c", "b"), "c"},
		{view("c", 3, "a", "a", "b", "c"), "a"},
	} {
		if got := d.busiestLeader(c.view).Name; got != c.want {
			t.Errorf("case %d: got %s, want %s", i, got, c.want)
		}
	}
}

func TestAllHaveLeaders(t *testing.T) {
	killed := &rig.Gateway{Name: "a"}
	for i, c := range []struct {
		view *rig.View
		want bool
	}{
		{view("", 2, "b", "c"), true},
		{view("", 2, "b", "a"), false},
		{view("", 2, "b", "c?"), false},
	} {
		if got := allHaveLeaders(c.view, killed); got != c.want {
			t.Errorf("case %d: got %v, want %v", i, got, c.want)
		}
	}
}

func TestInSync(t *testing.T) {
	if inSync(view("", gateways-1, "b", "c")) {
		t.Error("inSync = true with a replica missing, want false")
	}
	if inSync(view("", gateways, "b", "c?")) {
		t.Error("inSync = true without a response from the leader, want false")
	}
	if !inSync(view("", gateways, "b", "c")) {
		t.Error("inSync = false with all replicas in the ISR, want true")
	}
}

// The table of retained messages is created after a few MiB of writes, which can be during the failover.
func TestTableCreatedDuringFailover(t *testing.T) {
	before := view("", 0, "a", "b", "c", "b", "c", "b")
	after := view("", 0, "c", "b", "c", "b", "c", "b")
	after.Partitions[metadata.PartitionID{Stream: metadata.TablePrefix + "retained"}] = &api.Partition{Replication: api.Replication{Leader: "b"}}

	var out strings.Builder
	d := &demo{screen: &screen{out: &out}}
	d.showLeaders(before, after)
	if got, want := strings.TrimSpace(out.String()), "mqtt/0   a → c   epoch 0, in sync:"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := countLed(after, &rig.Gateway{Name: "b"}); got != 3 {
		t.Errorf("b leads %d partitions, want 3", got)
	}
}
