package site

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// describeCopies adds replicas, waiting records and the site's losses to d, which must already contain the streams
// and the site's members. The health summary is computed from this description.
func (s *ReplicatedSite) describeCopies(d *api.Document, image *metadata.Image, waiting []forward.PartitionStatus) {
	describeUnacked(d, waiting, image)
	s.describePartitions(d, image)
	for i := range d.Site.Members {
		d.Site.Members[i].Unreplicated = image.Members[d.Site.Members[i].ID].Unreplicated
	}
	isInStorage := func(l metadata.Loss) bool { return l.Store == diskID(s.store) && l.Cause != metadata.LossRolledBack }
	d.Site.Losses = slices.DeleteFunc(lossesForOperator(image), isInStorage)
}

// describeUnacked adds the records that wait here for their leader.
func describeUnacked(d *api.Document, waiting []forward.PartitionStatus, image *metadata.Image) {
	for i := range d.Streams {
		sum := new(api.Unacked)
		for _, p := range waiting {
			if p.Partition.Stream == d.Streams[i].Name {
				sum.Add(api.Unacked{Records: p.Held, OldestSeconds: time.Since(p.Since).Seconds(), Reason: unackedReason(&p, image, d.Site)})
			}
		}
		d.Streams[i].Unacked = sum
	}
}

// unackedReason explains why a partition's records are waiting: it names the unreachable gateways, or gives the
// leader's error.
func unackedReason(p *forward.PartitionStatus, image *metadata.Image, site *api.Site) string {
	state := image.Partition(p.Partition)
	if state == nil || state.Leader == metadata.NoNode {
		return fmt.Sprintf("%s has no leader", p.Partition)
	}
	leader := image.NameOf(state.Leader)
	unreachable := slices.DeleteFunc(image.NamesOf(state.ISR), func(name string) bool {
		m := site.Member(name)
		return m != nil && m.State == api.MemberAlive
	})
	switch {
	case slices.Contains(unreachable, leader):
		return fmt.Sprintf("%s is led by %s, which is unreachable", p.Partition, leader)
	case len(unreachable) > 0:
		return fmt.Sprintf("the leader of %s can't reach %s", p.Partition, strings.Join(unreachable, ", "))
	case site.NoMajority() != "":
		return "the site has no majority"
	case p.Cause != "":
		cause := p.Cause // without the prefixes that the leader and this gateway have added
		for _, known := range []string{p.Partition.String(), "gateway " + leader, p.Partition.String()} {
			cause = strings.TrimPrefix(cause, known+": ")
		}
		return fmt.Sprintf("%s, which leads %s, has a problem: %s", leader, p.Partition, human.OneLine(cause))
	}
	return ""
}

// describePartitions adds the replicas of each partition.
func (s *ReplicatedSite) describePartitions(d *api.Document, image *metadata.Image) {
	views := map[metadata.PartitionID]replica.View{}
	for _, v := range s.Replicas.Views() {
		views[v.Partition] = v
	}
	for stream, p := range d.Partitions() {
		id := stream.ID(p)
		adopted := metadata.IsAdopted(stream.Name) && image.Partition(id) != nil
		if stream.Origin != "" && !adopted {
			c, _ := s.store.Stream(stream.Name)
			p.Replication = s.orphanReplication()
			p.WantedCopies = controller.Replicas(c, max(len(image.Members), s.expect()))
			continue
		}
		if state := image.Partition(id); state != nil {
			p.Replication = replication(state, image)
			p.WantedCopies = controller.Replicas(image.Streams[stream.Name].Config, len(image.Members))
			p.MinInsync = controller.MinInsync(image.Streams[stream.Name].Config, state.Settled())
		}
		if by, _, epoch := image.Drainer(id); by != metadata.NoNode && !stream.SiteOnly {
			p.Drainer = image.NameOf(by)
			p.DrainEpoch = epoch
		}
		if p.State == "" && !stream.SiteOnly && drain.IsPaused(image.Drains[id].Cursor) { // paused on another gateway
			p.State = status.DrainPaused
			p.Paused = true
		}
		if v, ok := views[id]; ok {
			s.describeView(p, &v, image)
			p.Reason = cmp.Or(v.Broken, p.Reason)
		}
	}
}

// orphanReplication describes an orphaned partition, whose only replica is on this gateway.
func (s *ReplicatedSite) orphanReplication() api.Replication {
	name := s.name
	r := api.Replication{Role: api.RoleLeader, Leader: name, Replicas: []string{name}, ISR: []string{name}, MinInsync: 1}
	if s.config.Uplink.Upstream() != config.UpstreamNone {
		r.Drainer = name
	}
	return r
}

// replication converts a partition's metadata for the status.
func replication(p *metadata.PartitionState, image *metadata.Image) api.Replication {
	r := api.Replication{LeaderEpoch: p.LeaderEpoch, Replicas: image.NamesOf(p.Replicas), ISR: image.NamesOf(p.ISR),
		ELR: image.NamesOf(p.ELR), UnderReplicated: len(p.ISR) < len(p.Replicas), Unclean: p.Unclean}
	if p.Leader != metadata.NoNode {
		r.Leader = image.NameOf(p.Leader)
	} else {
		r.Awaits = awaited(p, image)
	}
	return r
}

// awaited describes what a leaderless partition is waiting for: gateways, a disk, records or a command.
func awaited(p *metadata.PartitionState, image *metadata.Image) string {
	return strings.Join(append(image.NamesOf(p.ELR), awaitedLast(p, image)), " or ")
}

// awaitedLast is like awaited, but only for the last in-sync replica.
func awaitedLast(p *metadata.PartitionState, image *metadata.Image) string {
	logs := image.CompleteLogs(p)
	switch {
	case logs.Store == "":
		return "records that the disk of " + strings.Join(image.NamesOf(p.LastISR), ", ") + " lost"
	case image.IsOrphaned(logs):
		return "`cistern partitions elect --unclean` (its last in-sync log was orphaned)"
	case len(p.ISR) == 0:
		return "the previous disk of " + strings.Join(image.NamesOf(p.LastISR), ", ")
	}
	return strings.Join(image.NamesOf(p.ISR), ", ")
}

// describeView adds the state of this gateway's replica.
func (s *ReplicatedSite) describeView(p *api.Partition, v *replica.View, image *metadata.Image) {
	r := &p.Replication
	if v.Role != replica.RoleIdle {
		r.Role = v.Role.String()
	}
	r.Diverged = v.Diverged
	r.Truncated = v.Truncated
	r.FetchError = v.FetchError
	r.MissingRecords = v.Starved
	r.Stopped = v.Broken
	for _, f := range v.Followers {
		one := api.Follower{Name: image.NameOf(f.Node), Lag: f.Lag, LagIsBound: f.LagIsBound, CaughtUp: -1}
		if f.Incarnation < image.Incarnation(f.Node) { // it has restarted, perhaps with an empty disk
			one.Lag = -1
			one.LagIsBound = false
		}
		if f.CaughtUp > 0 {
			one.CaughtUp = max(0, s.Replicas.Since(f.CaughtUp).Seconds())
		}
		r.Followers = append(r.Followers, one)
	}
}
