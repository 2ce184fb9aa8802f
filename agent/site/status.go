package site

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/gossip/transport/sitekey"
)

// Describe adds the state of the site to d. addStreams must add the streams with their offsets.
func (s *ReplicatedSite) Describe(d *api.Document, addStreams func(*api.Document)) {
	f := s.Forward.Status() // read first, so that a record that reaches its leader meanwhile is counted twice rather than missed
	addStreams(d)
	image := s.Image()
	d.Gateway.SiteKey = s.fingerprint[:sitekey.ShortFingerprintLen]
	d.Site = s.status(image)
	d.Site.HealthScore = s.Gossip.HealthScore()
	d.Site.NameConflict = s.nameConflict()
	d.Site.KeyMismatch = s.Gossip.KeyMismatches()
	d.Site.ConfigDiffs = s.configDiffs()
	d.Site.ReplicaStats = s.Replicas.Stats()
	d.Site.ReplicaError = s.lastReplicaError()
	d.Site.Resent = f.Resent
	d.Site.Repairing = s.repairing(image)
	if err := s.Gossip.DiscoveryStatus().Err; err != nil {
		d.Site.NoMDNS = fmt.Sprintf("%v. %s", err, joinHint(s.Gossip.Addr()))
	}
	d.Site.VirtualIP = s.vipStatus()
	d.Site.NoOperators = len(s.config.Site.Operators) == 0
	if d.Site.Quorum.Removed {
		d.MQTT.Listeners = []api.Listener{} // closed: see WhileMember
	}
	s.describeCopies(d, image, f.Partitions)
	if l, ok := s.pendingRollback(); ok && !slices.Contains(d.Site.Losses, l) {
		d.Site.Losses = append(d.Site.Losses, l)
	}
}

// status returns the site's members, and the state of the quorum.
func (s *ReplicatedSite) status(image *metadata.Image) *api.Site {
	q := s.raft.Status()
	q.Removed = s.removal.isRemoved()
	return &api.Site{Name: s.config.Gateway.Site, ID: image.Site, Formed: image.Site != "", Quorum: q, Members: s.members(image, q),
		Conflict: q.Conflict, Behind: q.Behind, Failure: q.Failure, WaitsFor: s.joinState(q).reason(),
		ReplaceSeconds: s.keeper.Policy.ReplaceAfter.Seconds()}
}

// repairing returns the ranges of records that were lost on this disk and could not be fetched on the first
// attempt.
func (s *ReplicatedSite) repairing(image *metadata.Image) []api.PendingRepair {
	all := []api.PendingRepair{}
	for _, r := range s.Replicas.Repairer().Pending() {
		if r.Reason == "" {
			continue // the first attempt is in progress
		}
		m := api.PendingRepair{Stream: r.Partition.Stream, Partition: r.Partition.Partition, First: r.First, Last: r.Last,
			Seconds: s.Replicas.Since(r.Since).Seconds(), Awaits: image.NamesOf(r.WaitingFor), Unverified: image.NamesOf(r.Unverified), Reason: human.OneLine(r.Reason)}
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b api.PendingRepair) int {
		return cmp.Or(cmp.Compare(a.Stream, b.Stream), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.First, b.First))
	})
	return all
}

// nameConflict describes two gateways that both have this one's name. It returns "" if there is only one.
func (s *ReplicatedSite) nameConflict() string {
	_, incarnation := s.Registration()
	for _, c := range s.Gossip.Conflicts() {
		// A gateway that restarts with a new address conflicts with its previous one until the others notice. A real
		// conflict is reported again within a minute.
		wasAtStart := c.At.Sub(s.cfg.Started) < time.Minute && time.Since(c.At) > api.ElectionGrace
		isOver := wasAtStart && incarnation != 0
		if c.Name == s.name && !isOver {
			return fmt.Sprintf("%s and %s both have the name %s", c.Addr, c.Other, c.Name)
		}
	}
	return ""
}

// Members returns the site's gateways by name, with their states from gossip.
func (s *ReplicatedSite) Members() []api.Member { return s.members(s.Image(), s.raft.Status()) }

func (s *ReplicatedSite) members(image *metadata.Image, q quorum.Status) []api.Member {
	byName := map[string]*api.Member{}
	leaders, replicas := countReplicas(image)
	for _, m := range image.Members {
		byName[m.Name] = &api.Member{Name: m.Name, State: api.MemberUnknown, Since: s.cfg.Started, ID: m.ID, Incarnation: m.Incarnation, Fenced: m.Fenced, Evacuated: m.Evacuated,
			Leads: leaders[m.ID], Replicas: replicas[m.ID], Meta: api.Meta{Address: m.Address, Zone: m.Zone, Version: m.Version}}
	}
	for _, g := range s.Gossip.Members() {
		m := byName[g.Name]
		outsideSite := m == nil && image.Site != "" && !slices.Contains(q.Voters, g.Name)
		if outsideSite && !g.State.Present() {
			continue // it was removed, or has never joined
		}
		if m == nil {
			m = &api.Member{Name: g.Name}
			byName[g.Name] = m
		}
		m.State = g.State.String()
		m.Since = g.Since
		m.Meta = g.Meta
		m.RoundTripSeconds = g.RoundTrip.Seconds()
		m.UDPBlocked = g.UDPBlocked
	}
	all := make([]api.Member, 0, len(byName))
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		m := byName[name]
		m.Self = m.Name == s.name
		m.Voter = slices.Contains(q.Voters, m.Name)
		m.QuorumLeader = m.Name == q.Leader
		all = append(all, *m)
	}
	return all
}

// countReplicas returns the numbers of leaders and of replicas on each gateway.
func countReplicas(image *metadata.Image) (leaders, replicas map[metadata.NodeID]int) {
	leaders = map[metadata.NodeID]int{}
	replicas = map[metadata.NodeID]int{}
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
