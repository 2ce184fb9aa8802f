package digest

import (
	"testing"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// In TestDurability, gateway a leads a partition with a backlog of 100 records, and b and c are its other
// replicas.
func TestDurability(t *testing.T) {
	kill := func(d *api.Document, names ...string) {
		for _, name := range names {
			d.Site.Member(name).State = api.MemberDead
		}
	}
	orphan := func(d *api.Document, p *api.Partition, owner string) {
		d.Streams[0].Origin, p.Leader, p.ISR, p.Followers = "mqtt", owner, []string{owner}, nil
	}
	for name, test := range map[string]struct {
		change func(*api.Document, *api.Partition)
		want   api.Durability
	}{
		"in sync":                        {func(*api.Document, *api.Partition) {}, api.Durability{}},
		"one dead, but still in the ISR": {func(d *api.Document, _ *api.Partition) { kill(d, "c") }, api.Durability{FewCopies: 100}},
		"two dead":                       {func(d *api.Document, _ *api.Partition) { kill(d, "b", "c") }, api.Durability{FewCopies: 100, OneCopy: 100}},
		"two dead, all drained": {func(d *api.Document, p *api.Partition) {
			kill(d, "b", "c")
			p.Backlog.Records = 0
		}, api.Durability{}},
		"followers catch up": {func(_ *api.Document, p *api.Partition) {
			p.ISR, p.Followers = []string{"a"}, []api.Follower{{Name: "b", Lag: 35}, {Name: "c", Lag: 900}} // 5 records are not acknowledged
		}, api.Durability{FewCopies: 100, OneCopy: 30}},
		"a new leader's high watermark is old": {func(d *api.Document, p *api.Partition) {
			kill(d, "b", "c")
			p.Backlog.Records, p.MaybeAcked = 105, 5
		}, api.Durability{FewCopies: 105, OneCopy: 105}},
		"one copy is configured": {func(_ *api.Document, p *api.Partition) { p.ISR, p.WantedCopies = []string{"a"}, 1 }, api.Durability{}},
		"another leader counts":  {func(_ *api.Document, p *api.Partition) { p.Leader, p.ISR = "b", []string{"b"} }, api.Durability{UnderReplicated: 1}},
		"the leader is dead, and this replica lags behind": {func(d *api.Document, p *api.Partition) {
			kill(d, "b")
			p.Leader, p.ISR = "b", []string{"b", "c"}
		}, api.Durability{UnderReplicated: 1}},
		"the leader is dead, and the first replica lags behind": {func(d *api.Document, p *api.Partition) {
			kill(d, "b")
			p.Leader, p.Replicas, p.ISR, p.Followers = "b", []string{"b", "c", "a"}, []string{"b", "a"}, nil
		}, api.Durability{FewCopies: 100, OneCopy: 100}},
		"the last in-sync replica is dead": {func(d *api.Document, p *api.Partition) {
			kill(d, "c")
			p.Leader, p.ISR = "", []string{"c"}
		}, api.Durability{Unavailable: api.Bound{Unknown: true}}},
		"an orphan before it is copied": {func(d *api.Document, p *api.Partition) { orphan(d, p, "a") }, api.Durability{FewCopies: 100, OneCopy: 100}},
		"its high watermark is old": {func(d *api.Document, p *api.Partition) {
			orphan(d, p, "a")
			p.Backlog.Records, p.MaybeAcked = 5, 5
		}, api.Durability{FewCopies: 5, OneCopy: 5}},
		"its gateway is dead": {func(d *api.Document, p *api.Partition) {
			orphan(d, p, "c")
			kill(d, "c")
		}, api.Durability{Unavailable: api.Bound{Records: 100}}},
		"its disk was replaced": {func(d *api.Document, p *api.Partition) {
			orphan(d, p, "c")
			p.Leader, p.ISR = "", nil
		}, api.Durability{MaybeLost: api.Bound{Records: 100}}},
		"kept records that are not replicated yet": {func(d *api.Document, _ *api.Partition) {
			d.DLQ = &api.DLQ{Records: 5, Unreplicated: 3}
			d.Rejected = &api.Rejected{Messages: 7, Unreplicated: 1}
		}, api.Durability{FewCopies: 4, OneCopy: 4}},
		"rejected messages, and two dead": {func(d *api.Document, _ *api.Partition) {
			kill(d, "b", "c")
			d.Streams[0].Name, d.Streams[0].SiteOnly = metadata.KeptMessagesStream, true
			d.Rejected = &api.Rejected{Messages: 7}
		}, api.Durability{FewCopies: 7, OneCopy: 7}},
		"dead-lettered on a dead gateway": {func(d *api.Document, _ *api.Partition) {
			kill(d, "c")
			d.Site.Member("c").Unreplicated = 5
		}, api.Durability{FewCopies: 100, Unavailable: api.Bound{Records: 5}}},
		"a replica has diverged": {func(_ *api.Document, p *api.Partition) { p.Leader, p.ISR, p.Diverged = "b", []string{"b", "c"}, 40 },
			api.Durability{FewCopies: 40, OneCopy: 40, UnderReplicated: 1}},
		"the same records lost on two disks": {func(d *api.Document, _ *api.Partition) {
			d.Storage.Lost = []api.Loss{{Records: 4}, {Records: 50, Dismissed: true}}
			d.Site.Losses = []metadata.Loss{{Cause: metadata.LossDamaged, Gateway: "b", Records: 4}, {Cause: metadata.LossDropped, Gateway: "b", Records: 10}}
		}, api.Durability{Lost: 14}},
	} {
		all := []string{"a", "b", "c"}
		d := &api.Document{
			Gateway: api.Gateway{Name: "a"},
			Site:    &api.Site{Members: []api.Member{{Name: "a", Self: true, State: api.MemberAlive}, {Name: "b", State: api.MemberAlive}, {Name: "c", State: api.MemberAlive}}},
			Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{{HighWatermark: 500, EndOffset: 505, Backlog: api.Backlog{Records: 100},
				Replication: api.Replication{Leader: "a", Replicas: all, ISR: all, WantedCopies: 3}}}}},
		}
		test.change(d, &d.Streams[0].Partitions[0])
		if got := Durability(d).WithoutCounted(); got != test.want {
			t.Errorf("%s: got %+v, want %+v", name, got, test.want)
		}
	}
}
