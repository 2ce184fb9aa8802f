package api

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/quorum"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// siteDocument is the state of gateway a. Its site has three gateways, of which c is dead.
func siteDocument() *Document {
	return &Document{
		Gateway: Gateway{Name: "a", Site: "plant-7"},
		Streams: []Stream{{
			Name: "mqtt", Parked: &Parked{OldestSeconds: -1},
			Partitions: []Partition{
				{Partition: 0, Replication: Replication{Role: RoleLeader, Leader: "a", LeaderEpoch: 4, Replicas: []string{"a", "b", "c"}, ISR: []string{"a", "b"},
					MinInsync: 2, UnderReplicated: true, Followers: []Follower{{"b", 0, 0.1}, {"c", 17, -1}}}},
				{Partition: 1, Replication: Replication{Leader: "b", Replicas: []string{"b"}, ISR: []string{"b"}}},
			},
		}},
		Site: &Site{
			Name: "plant-7", ID: "x", Formed: true, HealthScore: 2, Parking: forward.Counts{HandedOver: 9},
			Stats:   replica.Stats{Elections: 5, ISRChanges: 3, Mended: 12, Scrubbed: 9999},
			Members: []Member{{Name: "a", ID: 1, Self: true, State: MemberAlive}, {Name: "b", ID: 2, State: MemberAlive}, {Name: "c", ID: 3, State: MemberDead, Fenced: true}},
			Quorum:  quorum.Status{Leader: "a", Term: 7, Voters: []string{"a", "b", "c"}, HasQuorum: true},
		},
	}
}

func TestSiteMetrics(t *testing.T) {
	d := siteDocument()
	d.Streams[0].Parked = &Parked{30, 300, 7, 1.5, ""}
	expectMetrics(t, metricsOf(t, d),
		`cistern_site_members{state="alive"} 2`, `cistern_site_members{state="dead"} 1`, `cistern_site_members{state="suspect"} 0`,
		`cistern_site_quorum 1`, `cistern_site_quorum_term 7`, `cistern_site_fenced 0`, `cistern_gossip_health_score 2`,
		`cistern_isr_changes_total 3`, `cistern_elections_total 5`, `cistern_scrubbed_bytes_total 9999`, `cistern_mended_records_total 12`, `cistern_mending_ranges 0`, `cistern_batches_handed_over_total 9`,
		`cistern_partition_leader{stream="mqtt",partition="0"} 1`, `cistern_partition_leader{stream="mqtt",partition="1"} 0`,
		`cistern_partition_leader_epoch{stream="mqtt",partition="0"} 4`, `cistern_partition_leaderless{stream="mqtt",partition="1"} 0`,
		`cistern_partition_replicas{stream="mqtt",partition="0"} 3`, `cistern_partition_isr{stream="mqtt",partition="0"} 2`,
		`cistern_partition_under_replicated{stream="mqtt",partition="0"} 1`, `cistern_follower_lag_records{stream="mqtt",partition="0",follower="c"} 17`,
		`cistern_parked_records{stream="mqtt"} 30`,
		`cistern_parked_held_records{stream="mqtt"} 7`, `cistern_parked_oldest_seconds{stream="mqtt"} 1.5`,
	)
	if out := metricsOf(t, &example().doc); strings.Contains(out, "\ncistern_partition_leader{") || strings.Contains(out, "\ncistern_site_") {
		t.Error("a gateway without a site has metrics of a site")
	}
}

func TestSiteJSONRoundTrip(t *testing.T) {
	d := siteDocument()
	b, err := json.Marshal(d)
	await.NoError(t, err)
	got := new(Document)
	if err := json.Unmarshal(b, got); err != nil || !reflect.DeepEqual(got, d) {
		t.Errorf("%v\n got %+v\nwant %+v", err, got, d)
	}
	if b, err = json.Marshal(Partition{}); err != nil || strings.Contains(string(b), "leader") || strings.Contains(string(b), "isr") {
		t.Errorf("partition without a site: got %s, %v; want no replication fields", b, err)
	}
}

func TestSiteHelpers(t *testing.T) {
	d := siteDocument()
	if m := d.Site.Self(); m == nil || m.Name != "a" {
		t.Errorf("Self: got %+v, want member a", m)
	}
	if d.Site.Member("c").State != MemberDead || d.Site.Member("x") != nil {
		t.Error("Member returned the wrong member")
	}
	if lag := d.Streams[0].Partitions[0].LagMax(); lag != 17 {
		t.Errorf("LagMax: got %d, want 17", lag)
	}
	if lag := d.Streams[0].Partitions[1].LagMax(); lag != -1 {
		t.Errorf("LagMax without followers: got %d, want -1", lag)
	}
	d.Streams = append(d.Streams, Stream{Parked: &Parked{2, 20, 4, 5, ""}}, Stream{Parked: &Parked{2, 20, 4, 6, "no leader"}}, Stream{})
	if got := d.ParkedTotal(); got != (Parked{4, 40, 8, 6, "no leader"}) {
		t.Errorf("ParkedTotal: got %+v, want the sum of both streams", got)
	}
}
