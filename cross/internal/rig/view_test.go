package rig

import (
	"slices"
	"testing"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// statusOf returns the status of a gateway with one stream.
func statusOf(name string, unacked int64, partitions ...api.Partition) *api.Document {
	d := &api.Document{Site: &api.Site{}, Streams: []api.Stream{{Name: "mqtt", Unacked: &api.Unacked{Records: unacked}}}}
	for i, p := range partitions {
		p.Partition = int32(i)
		p.Backlog.Records = p.HighWatermark
		if p.Role == api.RoleLeader {
			p.Leader, p.Backlog.Records = name, p.HighWatermark-p.Cursor
		}
		d.Streams[0].Partitions = append(d.Streams[0].Partitions, p)
	}
	return d
}

func partition(role, leader string, epoch int32, hw, drained int64) api.Partition {
	p := api.Partition{HighWatermark: hw, EndOffset: hw, PartitionDrain: status.PartitionDrain{Cursor: drained}}
	p.Role, p.Leader, p.LeaderEpoch = role, leader, epoch
	return p
}

// The view takes each partition from the leader with the highest epoch. A partition
// without a leader is taken from the replica with the highest high watermark.
func TestViewPrefersLeader(t *testing.T) {
	v := newView()
	v.add(statusOf("a", 2, partition(api.RoleLeader, "", 1, 90, 90), partition(api.RoleFollower, "b", 3, 50, -1), partition(api.RoleFollower, "", 4, 7, -1)))
	v.add(statusOf("b", 3, partition(api.RoleLeader, "", 2, 100, 40), partition(api.RoleLeader, "", 3, 50, 50), partition(api.RoleFollower, "", 4, 9, -1)))
	for i, want := range []struct {
		leader  string
		backlog int64
	}{{"b", 60}, {"b", 0}, {"", 9}} {
		p := v.Partitions[metadata.PartitionID{Stream: "mqtt", Partition: int32(i)}]
		if p.Leader != want.leader || p.Backlog.Records != want.backlog {
			t.Errorf("partition %d: got leader %q and backlog %d, want %+v", i, p.Leader, p.Backlog.Records, want)
		}
	}
	if v.Running != 2 || v.Backlog() != 69 || v.Unacked != 5 {
		t.Errorf("got %d running, backlog %d, unacked %v; want 2, 69, 5", v.Running, v.Backlog(), v.Unacked)
	}
	if v.Drained() {
		t.Error("drained with a backlog and a partition without a leader, want not drained")
	}
}

// A table that only one gateway knows of so far must not hide the backlog of another partition.
func TestViewOfDifferentStreams(t *testing.T) {
	leader := statusOf("a", 0, partition(api.RoleLeader, "", 0, 9, 4))
	follower := statusOf("b", 0, partition(api.RoleFollower, "a", 0, 0, -1))
	table := api.Stream{Name: metadata.TablePrefix + "retained", Partitions: []api.Partition{partition(api.RoleLeader, "b", 1, 0, 0)}}
	follower.Streams = slices.Insert(follower.Streams, 0, table)

	v := newView()
	v.add(leader)
	v.add(follower)
	if len(v.Partitions) != 2 || v.Backlog() != 5 {
		t.Errorf("got %s; want 2 partitions and a backlog of 5", v.summary())
	}
}

func TestDrained(t *testing.T) {
	for _, c := range []struct {
		unacked, drained, end int64
		want                  bool
	}{{0, 9, 9, true}, {1, 9, 9, false}, {0, 8, 9, false}, {0, 9, 10, false}} {
		p := partition(api.RoleLeader, "", 1, 9, c.drained)
		p.EndOffset = c.end
		v := newView()
		v.add(statusOf("a", c.unacked, p))
		if v.Drained() != c.want {
			t.Errorf("unacked %d, cursor %d of 9, log end %d: drained %v, want %v", c.unacked, c.drained, c.end, !c.want, c.want)
		}
	}
}
