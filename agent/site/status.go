package site

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/config"
	"cistern/agent/status"
	"cistern/bridge/drain"
	"cistern/gossip"
	"cistern/gossip/controller"
	"cistern/gossip/human"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// Describe adds the state of the site to a status. addStreams has to add the streams with their offsets.
func (s *Site) Describe(d *status.Document, addStreams func(*status.Document)) {
	f := s.Forward.Status() // first: a record that reaches its leader meanwhile is counted twice, rather than not at all
	addStreams(d)
	image := s.Image()
	d.Site = s.status(image)
	d.Site.HealthScore, d.Site.NameConflict, d.Site.OtherKey = s.Gossip.HealthScore(), s.nameConflict(), s.Gossip.OtherKey()
	d.Site.ConfigDiffs, d.Site.Stats, d.Site.ReplicaError = []string{}, s.Replicas.Stats(), s.ReplicaError()
	if !s.cfg.IsChanging() {
		d.Site.ConfigDiffs = s.configDiffs()
	}
	d.Site.Parking, d.Site.Mending = f.Counts, s.mending(image)
	if err := s.Gossip.Search().Err; err != nil {
		d.Site.NoMDNS = fmt.Sprintf("%v. %s", err, joinCure(s.Gossip.Addr()))
	}
	d.Site.MayPark = controller.MayPark(image)
	d.Site.Losses = slices.DeleteFunc(slices.Clone(image.Losses), func(l metadata.Loss) bool { return l.Store == s.diskID() })
	d.Site.Address = s.floatingStatus()
	d.Site.NoOperators = len(s.Users.operators) == 0
	d.Site.UsersUnsigned, d.Site.UsersIgnored = s.Users.unsigned()
	if d.Site.Quorum.Removed {
		d.MQTT.Listeners = []status.Listener{} // closed: see WhileMember
	}
	s.describeParked(d, f.Partitions, image)
	s.describePartitions(d, image)
	d.Site.Parked = d.ParkedTotal()
}

// status returns the site's members, and the state of the quorum.
func (s *Site) status(image *metadata.Image) *status.Site {
	q := s.raft.Status()
	q.Removed = s.removal.isRemoved()
	return &status.Site{Name: s.config.Gateway.Site, ID: image.Site, Formed: image.Site != "", Quorum: q, Members: s.members(image, q),
		Conflict: q.Conflict, Behind: q.Behind, Failure: q.Failure, WaitsFor: s.joinState(q).reason(),
		ReplaceSeconds: s.config.Site.ReplaceAfter.Seconds()}
}

// mending returns the ranges of records that flash has lost here, and that could not be fetched at the first attempt.
func (s *Site) mending(image *metadata.Image) []status.Mending {
	all := []status.Mending{}
	for _, r := range s.Replicas.Repairer().Pending() {
		if r.Reason == "" {
			continue // the first attempt is under way
		}
		m := status.Mending{Stream: r.Partition.Stream, Partition: r.Partition.Partition, First: r.First, Last: r.Last,
			Seconds: s.Replicas.Since(r.Since).Seconds(), Awaits: image.NamesOf(r.Awaits), Unproven: image.NamesOf(r.Unproven), Reason: human.OneLine(r.Reason)}
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b status.Mending) int {
		return cmp.Or(cmp.Compare(a.Stream, b.Stream), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.First, b.First))
	})
	return all
}

// nameConflict describes two gateways that both have this one's name. It returns "" if there is only one.
func (s *Site) nameConflict() string {
	for _, c := range s.Gossip.Conflicts() {
		if c.Name == s.name {
			return fmt.Sprintf("%s and %s both have the name %s", c.Addr, c.Other, c.Name)
		}
	}
	return ""
}

// Members returns the site's gateways by name, with their states from gossip.
func (s *Site) Members() []status.Member { return s.members(s.Image(), s.raft.Status()) }

// WithQuarantine returns the names of the other gateways that have quarantined records.
func (s *Site) WithQuarantine() []string { return s.status(s.Image()).GatewaysWithQuarantine() }

func (s *Site) members(image *metadata.Image, q quorum.Status) []status.Member {
	byName := map[string]*status.Member{}
	leaders, replicas := countReplicas(image)
	for _, m := range image.Members {
		byName[m.Name] = &status.Member{Name: m.Name, State: status.MemberUnknown, Since: s.cfg.Started, ID: m.ID, Incarnation: m.Incarnation, Fenced: m.Fenced, Evacuated: m.Evacuated,
			Leads: leaders[m.ID], Replicas: replicas[m.ID], Meta: gossip.Meta{Address: m.Address, Zone: m.Zone, Version: m.Version}}
	}
	for _, g := range s.Gossip.Members() {
		m := byName[g.Name]
		if m == nil && image.Site != "" && !g.State.Present() && !slices.Contains(q.Voters, g.Name) {
			continue // it was removed, or has never joined
		}
		if m == nil {
			m = &status.Member{Name: g.Name}
			byName[g.Name] = m
		}
		m.State, m.Since, m.Meta = g.State.String(), g.Since, g.Meta
		m.RoundTripSeconds, m.UDPBlocked = g.RoundTrip.Seconds(), g.UDPBlocked
	}
	all := make([]status.Member, 0, len(byName))
	for _, m := range byName {
		m.Self = m.Name == s.name
		m.Voter, m.QuorumLeader = slices.Contains(q.Voters, m.Name), m.Name == q.Leader
		all = append(all, *m)
	}
	slices.SortFunc(all, func(a, b status.Member) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// countReplicas returns the numbers of leaders and of replicas on each gateway.
func countReplicas(image *metadata.Image) (leaders, replicas map[metadata.NodeID]int) {
	leaders, replicas = map[metadata.NodeID]int{}, map[metadata.NodeID]int{}
	for _, st := range image.Streams {
		for i := range st.Partitions {
			leaders[st.Partitions[i].Leader]++
			for _, n := range st.Partitions[i].Replicas {
				replicas[n]++
			}
		}
	}
	return leaders, replicas
}

// describeParked adds the records that are parked here.
func (s *Site) describeParked(d *status.Document, parked []forward.PartitionStatus, image *metadata.Image) {
	for i := range d.Streams {
		sum := &status.Parked{OldestSeconds: -1}
		for _, p := range parked {
			if p.Partition.Stream != d.Streams[i].Name {
				continue
			}
			one := status.Parked{Records: p.Parked, Bytes: s.parkedBytes(&p), Held: p.Held, OldestSeconds: -1, Reason: whyParked(&p, image, d.Site)}
			if p.Parked+p.Held > 0 {
				one.OldestSeconds = time.Since(p.Since).Seconds()
			}
			sum.Add(one)
		}
		d.Streams[i].Parked = sum
	}
}

// parkedBytes estimates the size of a partition's parked records.
func (s *Site) parkedBytes(p *forward.PartitionStatus) int64 {
	log := s.store.Log(metadata.PartitionID{Stream: metadata.ParkedPrefix + p.Partition.Stream, Partition: p.Partition.Partition})
	if log == nil || p.Parked == 0 {
		return 0
	}
	return int64(float64(log.Bytes()) * float64(p.Parked) / float64(max(p.Parked, log.EndOffset()-log.StartOffset())))
}

// whyParked returns the reason why records of a partition are parked: the gateways that are not in touch, or the leader's
// error.
func whyParked(p *forward.PartitionStatus, image *metadata.Image, site *status.Site) string {
	state := image.Partition(p.Partition)
	if state == nil || state.Leader == metadata.NoNode {
		return fmt.Sprintf("%s has no leader", p.Partition)
	}
	leader := image.NameOf(state.Leader)
	away := slices.DeleteFunc(image.NamesOf(state.ISR), func(name string) bool {
		m := site.Member(name)
		return m != nil && m.State == status.MemberAlive
	})
	switch {
	case slices.Contains(away, leader):
		return fmt.Sprintf("%s is led by %s, which is not in touch", p.Partition, leader)
	case len(away) > 0:
		return fmt.Sprintf("%s, led by %s, waits for %s: not in touch", p.Partition, leader, strings.Join(away, ", "))
	case site.NoMajority() != "":
		return "the site has no majority"
	case p.Cause != "":
		cause := p.Cause // without the prefixes that the leader and this gateway have added
		for _, known := range []string{p.Partition.String(), "gateway " + leader, p.Partition.String()} {
			cause = strings.TrimPrefix(cause, known+": ")
		}
		return fmt.Sprintf("%s, led by %s: %s", p.Partition, leader, human.OneLine(cause))
	}
	return ""
}

// describePartitions adds the replicas of each partition.
func (s *Site) describePartitions(d *status.Document, image *metadata.Image) {
	views := map[metadata.PartitionID]replica.View{}
	for _, v := range s.Replicas.Views() {
		views[v.Partition] = v
	}
	for i := range d.Streams {
		stream := &d.Streams[i]
		for k := range stream.Partitions {
			p := &stream.Partitions[k]
			id := metadata.PartitionID{Stream: stream.Name, Partition: p.Partition}
			isAdopted := metadata.IsAdopted(stream.Name) && image.Partition(id) != nil
			if stream.Origin != "" && !isAdopted {
				c, _ := s.store.Stream(stream.Name)
				p.Replication = s.asideReplication()
				p.WantedCopies = controller.Replicas(c, max(len(image.Members), s.expect()))
				continue
			}
			if state := image.Partition(id); state != nil {
				p.Replication = replication(state, image)
				p.WantedCopies = controller.Replicas(image.Streams[stream.Name].Config, len(image.Members))
				p.MinInsync = controller.MinInsync(image.Streams[stream.Name].Config, state.Settled())
			}
			if by, _, epoch := image.Drainer(id); by != metadata.NoNode && !stream.SiteOnly {
				p.Drainer, p.DrainEpoch = image.NameOf(by), epoch
			}
			if p.State == "" && !stream.SiteOnly && drain.IsPaused(image.Drains[id].Cursor) { // at another gateway
				p.State, p.Paused = drain.StatePaused, true
			}
			if v, ok := views[id]; ok {
				s.describeView(&p.Replication, &v, image)
				p.Reason = cmp.Or(v.Broken, p.Reason)
			}
		}
	}
}

// asideReplication describes a partition that was set aside: this gateway has the only replica.
func (s *Site) asideReplication() status.Replication {
	name := s.name
	r := status.Replication{Role: status.RoleLeader, Leader: name, Replicas: []string{name}, ISR: []string{name}, MinInsync: 1}
	if s.config.Uplink.Centre() != config.CentreNone {
		r.Drainer = name
	}
	return r
}

// replication returns the site's metadata of a partition.
func replication(p *metadata.PartitionState, image *metadata.Image) status.Replication {
	r := status.Replication{LeaderEpoch: p.LeaderEpoch, Replicas: image.NamesOf(p.Replicas), ISR: image.NamesOf(p.ISR),
		ELR: image.NamesOf(p.ELR), UnderReplicated: len(p.ISR) < len(p.Replicas), Unclean: p.Unclean}
	if p.Leader != metadata.NoNode {
		r.Leader = image.NameOf(p.Leader)
	} else {
		r.Awaits = awaited(p, image)
	}
	return r
}

// awaited returns the gateways, the card or the records that a partition without a leader waits for.
func awaited(p *metadata.PartitionState, image *metadata.Image) string {
	return strings.Join(append(image.NamesOf(p.ELR), awaitedLast(p, image)), " or ")
}

// awaitedLast is like awaited, for the last in-sync replica alone.
func awaitedLast(p *metadata.PartitionState, image *metadata.Image) string {
	nodes, logs := p.ISR, image.CompleteLogs(p)
	switch {
	case logs.Store == "":
		return "records that the flash of " + strings.Join(image.NamesOf(p.LastISR), ", ") + " lost"
	case image.IsSetAside(logs): // replicas that are not in touch may have more records than the others
		nodes = slices.DeleteFunc(slices.Clone(p.Replicas), func(n metadata.NodeID) bool { return !image.Members[n].Fenced })
		return strings.Join(image.NamesOf(nodes), ", ") + ", or until `cistern site remove NAME`"
	case len(p.ISR) == 0:
		return "the former card of " + strings.Join(image.NamesOf(p.LastISR), ", ")
	}
	return strings.Join(image.NamesOf(nodes), ", ")
}

// describeView adds the state of this gateway's replica.
func (s *Site) describeView(r *status.Replication, v *replica.View, image *metadata.Image) {
	if v.Role != replica.RoleIdle {
		r.Role = v.Role.String()
	}
	r.Truncated, r.FetchError, r.Starved, r.Stopped = v.Truncated, v.FetchError, v.Starved, v.Broken
	for _, f := range v.Followers {
		one := status.Follower{Name: image.NameOf(f.Node), Lag: f.Lag, CaughtUp: -1}
		if f.CaughtUp > 0 {
			one.CaughtUp = max(0, s.Replicas.Since(f.CaughtUp).Seconds())
		}
		r.Followers = append(r.Followers, one)
	}
}
