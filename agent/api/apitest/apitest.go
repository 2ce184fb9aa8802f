// Package apitest provides sample status documents for the tests of packages that read them.
package apitest

import (
	"cistern/agent/api"
	"cistern/bridge/status"
)

// SiteDocument returns the status of gateway a in a three-node site where gateway c is dead.
func SiteDocument() *api.Document {
	return &api.Document{
		Gateway: api.Gateway{Name: "a", Site: "plant-7"},
		Streams: []api.Stream{{
			Name: "mqtt", Unacked: &api.Unacked{},
			Partitions: []api.Partition{
				{Partition: 0, Replication: api.Replication{Role: api.RoleLeader, Leader: "a", LeaderEpoch: 4, Replicas: []string{"a", "b", "c"}, ISR: []string{"a", "b"},
					MinInsync: 2, UnderReplicated: true, Followers: []api.Follower{{Name: "b", Lag: 0, CaughtUp: 0.1}, {Name: "c", Lag: 17, CaughtUp: -1}}}},
				{Partition: 1, Replication: api.Replication{Leader: "b", Replicas: []string{"b"}, ISR: []string{"b"}}},
			},
		}},
		Site: &api.Site{
			Name: "plant-7", ID: "x", Formed: true, HealthScore: 2, Resent: 9,
			ReplicaStats: api.ReplicaStats{Elections: 5, ISRChanges: 3, Repaired: 12, Scrubbed: 9999},
			Members:      []api.Member{{Name: "a", ID: 1, Self: true, State: api.MemberAlive}, {Name: "b", ID: 2, State: api.MemberAlive}, {Name: "c", ID: 3, State: api.MemberDead, Fenced: true}},
			Quorum:       api.Quorum{Leader: "a", Term: 7, Voters: []string{"a", "b", "c"}, HasQuorum: true},
		},
	}
}

// PacedDocument returns the status of a gateway with pacing and a backlog.
func PacedDocument() *api.Document {
	return &api.Document{
		Uplink: status.Uplink{State: "up", Kind: "kafka", Mode: "sequence", Pacing: &status.Pacing{Open: true, Schedule: []string{"02:00-05:00"}, DailyBytes: 1000, BytesToday: 10}},
		Streams: []api.Stream{{Name: "mqtt", Backlog: api.Backlog{Records: 50, OldestSeconds: 3600}, Partitions: []api.Partition{
			{Partition: 0, PartitionDrain: status.PartitionDrain{Cursor: 7, Skipped: 3, Missed: 2, Flows: []status.FlowStatus{
				{Kind: status.Backfill, Lag: 20}, {Kind: status.Backfill, Lag: 20}, {Kind: status.Live, Lag: 10}}}},
			{Partition: 1, PartitionDrain: status.PartitionDrain{Cursor: -1}},
		}}},
	}
}
