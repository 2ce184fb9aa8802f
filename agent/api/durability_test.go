package api

import (
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// TestDurability: gateway a leads a partition with a backlog of 100 records, of which b and c have replicas.
func TestDurability(t *testing.T) {
	kill := func(d *Document, names ...string) {
		for _, name := range names {
			d.Site.Member(name).State = MemberDead
		}
	}
	orphan := func(d *Document, p *Partition, holder string) {
		d.Streams[0].Origin, p.Leader, p.ISR, p.Followers = "mqtt", holder, []string{holder}, nil
	}
	for name, test := range map[string]struct {
		change func(*Document, *Partition)
		want   Durability
	}{
		"in sync":                        {func(*Document, *Partition) {}, Durability{}},
		"one dead, but still in the ISR": {func(d *Document, _ *Partition) { kill(d, "c") }, Durability{FewCopies: 100}},
		"two dead":                       {func(d *Document, _ *Partition) { kill(d, "b", "c") }, Durability{FewCopies: 100, OneCopy: 100}},
		"two dead, all drained": {func(d *Document, p *Partition) {
			kill(d, "b", "c")
			p.Backlog.Records = 0
		}, Durability{}},
		"followers catch up": {func(_ *Document, p *Partition) {
			p.ISR, p.Followers = []string{"a"}, []Follower{{Name: "b", Lag: 35}, {Name: "c", Lag: 900}} // 5 records are not acknowledged
		}, Durability{FewCopies: 100, OneCopy: 30}},
		"a new leader's high watermark is old": {func(d *Document, p *Partition) {
			kill(d, "b", "c")
			p.MaybeAcked = 5
		}, Durability{FewCopies: 105, OneCopy: 105}},
		"one copy is configured": {func(_ *Document, p *Partition) { p.ISR, p.WantedCopies = []string{"a"}, 1 }, Durability{}},
		"another leader counts":  {func(_ *Document, p *Partition) { p.Leader, p.ISR = "b", []string{"b"} }, Durability{UnderReplicated: 1}},
		"the leader is dead, and this replica lags behind": {func(d *Document, p *Partition) {
			kill(d, "b")
			p.Leader, p.ISR = "b", []string{"b", "c"}
		}, Durability{UnderReplicated: 1}},
		"the leader is dead, and the first replica lags behind": {func(d *Document, p *Partition) {
			kill(d, "b")
			p.Leader, p.Replicas, p.ISR, p.Followers = "b", []string{"b", "c", "a"}, []string{"b", "a"}, nil
		}, Durability{FewCopies: 100, OneCopy: 100}},
		"parked": {func(d *Document, _ *Partition) { d.Streams[0].Parked = &Parked{Records: 7} }, Durability{FewCopies: 7, OneCopy: 7}},
		"a dead gateway may have parked records": {func(d *Document, _ *Partition) {
			kill(d, "c")
			d.Site.MayPark = true
		}, Durability{FewCopies: 100, MayBeAway: true}},
		"the last in-sync replica is dead": {func(d *Document, p *Partition) {
			kill(d, "c")
			p.Leader, p.ISR = "", []string{"c"}
		}, Durability{OutOfReach: Bound{IsUnknown: true}}},
		"an orphan before it is copied": {func(d *Document, p *Partition) { orphan(d, p, "a") }, Durability{FewCopies: 100, OneCopy: 100}},
		"its gateway is dead": {func(d *Document, p *Partition) {
			orphan(d, p, "c")
			kill(d, "c")
		}, Durability{OutOfReach: Bound{Records: 100}}},
		"its disk was replaced": {func(d *Document, p *Partition) {
			orphan(d, p, "c")
			p.Leader, p.ISR = "", nil
		}, Durability{MaybeLost: Bound{Records: 100}}},
		"dead-lettered here": {func(d *Document, _ *Partition) { d.Quarantine = &Quarantine{Records: 5} }, Durability{FewCopies: 5, OneCopy: 5}},
		"dead-lettered on a dead gateway": {func(d *Document, _ *Partition) {
			kill(d, "c")
			d.Site.Member("c").Unreplicated = 5
		}, Durability{FewCopies: 100, OutOfReach: Bound{Records: 5}}},
		"a replica has diverged": {func(_ *Document, p *Partition) { p.Leader, p.ISR, p.Diverged = "b", []string{"b", "c"}, 40 },
			Durability{FewCopies: 40, OneCopy: 40, UnderReplicated: 1}},
		"the same records lost on two disks": {func(d *Document, _ *Partition) {
			d.Storage.Lost = []segstore.Loss{{Records: 4}, {Records: 50, Dismissed: true}}
			d.Site.Losses = []metadata.Loss{{Cause: metadata.LossDamaged, Records: 4}, {Cause: metadata.LossDropped, Records: 10}}
		}, Durability{Lost: 14}},
	} {
		all := []string{"a", "b", "c"}
		d := &Document{
			Gateway: Gateway{Name: "a"},
			Site:    &Site{Members: []Member{{Name: "a", Self: true, State: MemberAlive}, {Name: "b", State: MemberAlive}, {Name: "c", State: MemberAlive}}},
			Streams: []Stream{{Name: "mqtt", Partitions: []Partition{{HighWatermark: 500, EndOffset: 505, Backlog: Backlog{Records: 100},
				Replication: Replication{Leader: "a", Replicas: all, ISR: all, WantedCopies: 3}}}}},
		}
		test.change(d, &d.Streams[0].Partitions[0])
		if got := d.Durability().WithoutCounted(); got != test.want {
			t.Errorf("%s: got %+v, want %+v", name, got, test.want)
		}
	}
}
