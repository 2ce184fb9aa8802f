package warn

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/health/digest"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// This file has the conditions that exist only in a site of several gateways. They follow three rules:
//
//   - A normal failover raises nothing. Whatever an election or a restart causes for a moment (no quorum, no leader, a
//     replica out of sync, a gateway that is not registered) is shown only after api.ElectionGrace.
//   - Metadata that is known to be stale is ignored. A gateway's copy stops changing if the gateway is removed, or
//     can't write it (api.Site.HasHandedOver).
//   - A warning whose subject is one gateway names it with about, because several gateways may raise it. Package
//     fleet then knows whose problem it is, and Health.HasOwn that it may be hearsay.

const (
	// linkGrace allows for a second probe of a link, since a single one may fail by chance.
	linkGrace = 5 * time.Second
	// unassignedAfter is how long the virtual IP may be unassigned. A failover takes less time, even after startup.
	unassignedAfter = 5 * time.Second
	// maxRoundTrip is the longest round trip between gateways at which a site works well, plus a margin: see
	// docs/reference/limits.md.
	maxRoundTrip = 600 * time.Millisecond
)

// checkSite must be called only if the gateway has a site.
func (c *check) checkSite() {
	s := c.Site
	c.checkSiteSetup()
	c.checkStreams()
	if s.Quorum.Removed { // it no longer learns about the site
		c.raise(api.ListenerDown, "The gateway was removed from its site. Turn it off, or have it rejoin with its records: stop it, run `cistern site remove` on it, and start it.")
		return
	}
	c.checkQuorum()
	c.checkParticipation()
	c.checkVirtualIP()
	c.checkRepairs()
	c.checkPartitions()
	for i := range s.Members {
		c.checkMember(&s.Members[i])
		c.checkLinks(&s.Members[i])
		c.checkReplicas(&s.Members[i])
	}
}

// checkSiteSetup covers mistakes in the site's setup. No election causes those, so they have no grace period.
func (c *check) checkSiteSetup() {
	s := c.Site
	c.when(s.NameConflict != "", api.SiteConflict, "The gateways at %s. To rename one, run `sudo hostnamectl set-hostname NAME` on it, or set name in [gateway].", s.NameConflict)
	c.when(s.Conflict != "", api.SiteConflict, "Two sites have the same key: %s. To merge them, stop the gateways of one, run `cistern site remove` on each, and start them.", s.Conflict)
	c.when(len(s.KeyMismatch) > 0, api.SiteConflict, "Another site key is in use at %s. Copy the site's key file there, unless that may be a stolen disk: see docs/guides/secure.md.", human.Names(s.KeyMismatch))
	c.when(len(s.ConfigDiffs) > 0, api.ConfigInvalid, "The local config and the site disagree about the options of %s. Correct the former, or run `cistern config set stream.NAME.OPTION=VALUE`.", human.Names(s.ConfigDiffs))
	c.when(len(s.UsersIgnored) > 0, api.ConfigInvalid, "Without an operator's signature, %s can't log in. Sign a user whom you know with `cistern user sign NAME`. Otherwise suspect a stolen disk, and rotate the site key.", human.Names(s.UsersIgnored))
	c.when(len(s.UsersUnsigned) > 0, api.ConfigInvalid, "Until an operator runs `cistern user sign`, %s can't log in at a new gateway.", human.Names(s.UsersUnsigned))
	isExposed := !admission.IsLoopback(cmp.Or(s.Self(), new(api.Member)).Address) // otherwise no other host can use the site key
	c.when(s.NoOperators && isExposed, api.SetupAdvice, "The site has no operators, so a stolen disk gives control of it. Create a key with `cistern operator` on your workstation.")
	c.when(s.NoMDNS != "", api.SetupAdvice, "mDNS can't discover gateways: %s.", s.NoMDNS)
}

// checkQuorum covers a site that has too few gateways to change its metadata.
func (c *check) checkQuorum() {
	s := c.Site
	switch {
	case !s.Formed:
		c.raise(api.SiteForming, "%s", s.FormingDetail()).after(api.ElectionGrace)
	case s.NoMajority() == "": // there is a majority, or it is too early to tell
	case s.Primary() != "": // the standby has no vote, so it never takes over by itself
		c.raise(api.SiteNoQuorum, "The primary is missing. To promote the standby, run `cistern site remove %s` on it.", s.Primary()).after(api.ElectionGrace)
	default:
		c.raise(api.SiteNoQuorum, "Too few voters are left (%s).", s.NoMajority()).after(api.ElectionGrace)
	}
}

// checkParticipation covers the reasons why this gateway takes no part in its site's work. One fault makes several of
// the cases true, so only the first is reported: the gateway's own faults, then what explains a missing Raft leader, and
// last its registration and its fence, which follow from any of those.
func (c *check) checkParticipation() {
	s := c.Site
	self := cmp.Or(s.Self(), new(api.Member))
	inactive := func(format string, args ...any) {
		c.raise(api.GatewayInactive, format, args...).about(c.Gateway.Name).after(api.ElectionGrace)
	}
	slowVoters := s.Names(func(m *api.Member) bool {
		isSlow := m.FlushSeconds > 0 || m.FlushStalls
		return isSlow && m.Voter && m.State == api.MemberAlive
	})
	needsSlowVoter := 2*(s.ReachableVoters()-len(slowVoters)) <= len(s.Quorum.Voters) // the fast ones are no majority
	failedVoters := s.OthersAlive(func(m *api.Member) bool { return m.Voter && m.DiskFailed })
	switch {
	case s.Behind != "":
		inactive("The other gateways have a newer version, so upgrade this one: %s.", s.Behind)
	case s.Failure != "":
		inactive("The site's metadata can't be written: %s. Free up space, or replace the disk.", s.Failure)
	case s.HasNoQuorum() && s.Quorum.PendingFlush >= diskGrace: // Raft waits for the write, so it looks as if the others were silent
		c.raise(api.DiskFailing, "A write of the site's metadata has been hanging for %s.", human.Age(s.Quorum.PendingFlush)).about(c.Gateway.Name).after(diskGrace)
	case s.HasNoQuorum() && len(failedVoters) > 0: // they are alive in gossip, so they seem to count toward a majority
		c.raise(api.SiteNoQuorum, "A gateway whose disk has failed can't vote. Stop it before you replace or remove it.").after(api.ElectionGrace)
	case s.HasNoQuorum() && s.IsMajorityReachable() && needsSlowVoter: // a vote has to be flushed before it is sent
		c.raise(api.SiteNoQuorum, "An election is in progress, and is waiting for slow flushes on %s.", human.Names(slowVoters)).after(api.ElectionGrace)
	case s.HasNoQuorum() && s.IsMajorityReachable(): // the voters are there and their disks work, which leaves the site port
		inactive("The others are reachable by gossip, but not by TCP. Allow TCP to and from %s, and check advertise in [site].", self.Address)
	case s.Formed && s.WaitsFor != "": // before the site has formed, SiteForming shows WaitsFor
		inactive("The gateway is not registered yet: %s.", s.WaitsFor)
	case self.Fenced && s.NoMajority() == "": // without a majority no fence can end, and checkQuorum reports that
		inactive("The site considers the gateway dead. Check the network between the gateways.")
	}
	c.when(self.Evacuated, api.Maintenance, "The gateway is evacuated. To let it lead partitions again, run `cistern site evacuate %s --undo`.", self.Name)
}

// checkMember covers what gossip says about a gateway.
func (c *check) checkMember(m *api.Member) {
	c.when(m.IsDead(), api.GatewayDown, "%s does not respond.", m.Name).about(m.Name)
	if m.State != api.MemberAlive {
		return // what it last gossiped may no longer be true
	}
	shortestFlush := float64(m.FlushSeconds) - 0.5 // gossip rounds it
	c.when(m.FlushSeconds > 0, api.DiskFailing, "A flush on %s takes at least %.1f s.", m.Name, shortestFlush).about(m.Name).after(diskGrace)
	if m.Self {
		return // other checks report the rest at first hand, with the reasons
	}
	isRegistered := c.Site.Formed && c.Site.WaitsFor == "" // otherwise this gateway's member list may be out of date
	c.when(isRegistered && m.ID == 0, api.GatewayInactive, "%s is not registered yet.", m.Name).about(m.Name).after(api.ElectionGrace)
	c.when(m.DrainStopped, api.DrainStopped, "The status of %s has the reason.", m.Name).about(m.Name)
	c.when(m.HasDeadLetters, api.DeadLettersQueued, "They are in the dead-letter queue of %s.", m.Name).about(m.Name)
}

// checkLinks covers the network between m and the other gateways. It leaves out those that are down, which would look
// like faulty links, but not the suspected ones, since a faulty link causes suspicion.
func (c *check) checkLinks(m *api.Member) {
	if !m.IsPresent() {
		return
	}
	c.when(m.UDPBlocked, api.LinkFaulty, "UDP to %s is blocked, so failures are detected later.", m.Name)
	c.when(m.RoundTripSeconds > maxRoundTrip.Seconds(), api.LinkFaulty, "The round trip to %s takes %.1f s, which is too long for one site.", m.Name, m.RoundTripSeconds).after(linkGrace)
	for _, to := range c.Site.Members {
		if to.IsPresent() {
			c.when(slices.Contains(m.Unreachable.List(), to.Name), api.LinkFaulty, "Connections from %s to %s fail at %s.", m.Name, to.Name, to.Address).after(linkGrace)
			c.when(slices.Contains(m.DropsLargePackets.List(), to.Name), api.LinkFaulty, "Large packets from %s to %s are dropped, so check the MTU.", m.Name, to.Name).after(linkGrace)
		}
	}
}

// checkReplicas covers the replicas on m that are out of sync. It raises one finding per gateway rather than per
// partition, since a gateway that is down has all of them out of sync.
func (c *check) checkReplicas(m *api.Member) {
	count := 0
	hasSpare := false // a registered gateway could take over one of them
	fetchError := ""  // of this gateway's replicas, so it says nothing about another m
	for _, p := range c.Partitions() {
		isOutOfSync := p.UnderReplicated && slices.Contains(p.Replicas, m.Name) && !slices.Contains(p.ISR, m.Name)
		if !isOutOfSync || c.Site.HasHandedOver(p) {
			continue
		}
		count++
		fetchError = cmp.Or(fetchError, p.FetchError)
		hasSpare = hasSpare || slices.ContainsFunc(c.Site.Members, func(o api.Member) bool {
			return o.State == api.MemberAlive && o.ID != 0 && !slices.Contains(p.Replicas, o.Name)
		})
	}
	if count == 0 {
		return
	}
	var f *finding
	replicas := human.Plural(count, "replica")
	secondsToReplace := c.Site.ReplaceSeconds - c.now.Sub(m.Since).Seconds()
	switch {
	case m.Self && fetchError != "":
		f = c.raise(api.UnderReplicated, "%s has %s out of sync, and can't catch up: %s.", m.Name, replicas, fetchError)
	case !m.IsPresent() && hasSpare && secondsToReplace > 0:
		f = c.raise(api.UnderReplicated, "%s has %s out of sync, which other gateways take over in %s.", m.Name, replicas, human.Seconds(secondsToReplace))
	default:
		f = c.raise(api.UnderReplicated, "%s has %s out of sync.", m.Name, replicas)
	}
	f.about(m.Name).after(api.ElectionGrace)
}

func (c *check) checkVirtualIP() {
	a := cmp.Or(c.Site.VirtualIP, &api.VirtualIP{})
	c.when(a.UnassignedSeconds >= unassignedAfter.Seconds(), api.VIPFaulty, "No gateway holds %s: %s.", a.Address, cmp.Or(a.Failure, "another gateway is trying to acquire it"))
	c.when(a.Conflict != "", api.VIPFaulty, "The host with the MAC address %s also responds for %s. Turn it off, or change its address.", a.Conflict, a.Address)
	c.when(a.Unusable != "", api.VIPFaulty, "The gateway can't hold it: %s.", a.Unusable)
}

// checkStreams covers the records that only this gateway has: unacknowledged and orphaned ones.
func (c *check) checkStreams() {
	for _, s := range c.Streams {
		// Records wait during every election, so only old ones count.
		if u := s.Unacked; u != nil && u.OldestSeconds >= api.ElectionGrace.Seconds() && !metadata.IsReserved(s.Name) {
			c.raise(api.MessagesUnacked, "The gateway is holding %s of stream %s because %s.", human.Plural(u.Records, "message"), s.Name, cmp.Or(u.Reason, "the leader has not responded"))
		}
		if s.Origin == "" { // not orphaned
			continue
		}
		singleCopies := digest.SingleCopies(c.Document, &s)
		c.when(singleCopies > 0, api.UnderReplicated, "Keep this disk: it has the only copy of %s of %s, from before a change of site or an election.", records(singleCopies), s.Origin)
		// Unless the site has adopted the stream, the uplinks of the other gateways are of no use to it.
		c.when(metadata.IsGatewayLocal(s.Name) && c.Uplink.State == status.UplinkNone, api.ConfigInvalid,
			"Only this gateway can send %s of %s from its previous site. Give it an [uplink], or see docs/guides/carry.md.", records(s.Backlog.Records), s.Origin)
	}
}

// checkPartitions covers replicas that can't make progress, and partitions without a leader. The latter are grouped by
// what they wait for, because one dead gateway can leave many of them.
func (c *check) checkPartitions() {
	c.when(c.Site.ReplicaError != "", api.TaskFailed, "A replica can't be opened: %s.", c.Site.ReplicaError)
	var leaderless human.Groups
	for s, p := range c.Partitions() {
		if c.Site.HasHandedOver(p) {
			continue
		}
		c.when(p.Stopped != "", api.TaskFailed, "The replica of %s has stopped: %s.", s.ID(p), p.Stopped)
		if r := p.MissingRecords; r != nil {
			c.raise(api.RecordsUnreadable, "No gateway has offsets %d to %d of %s, so a replica is stuck until the drain has passed them.", r.First, r.Last, s.ID(p))
		}
		if p.Leader == "" {
			leaderless.Add(s.ID(p).String(), cmp.Or(p.Awaits, "an election"))
		}
	}
	for awaited, partitions := range leaderless.All() {
		c.raise(api.PartitionLeaderless, "There is no leader for %s. The site is waiting for %s.", human.Names(partitions), awaited).after(api.ElectionGrace)
	}
}

// checkRepairs covers the records that this gateway's disk has lost, and that other gateways may have. They don't count
// as lost while the repair is pending. The cases differ in what an operator can do about it.
func (c *check) checkRepairs() {
	for _, r := range c.Site.Repairing {
		id := metadata.PartitionID{Stream: r.Stream, Partition: r.Partition}
		switch {
		case len(r.Unverified) > 0:
			c.raise(api.RecordsUnreadable, "Offsets %d to %d of %s are damaged, and the gateway can't verify the copy on %s. Run `cistern site evacuate %s`, so that another gateway leads.",
				r.First, r.Last, id, strings.Join(r.Unverified, " or "), c.Gateway.Name)
		case len(r.Awaits) > 0:
			c.raise(api.RecordsUnreadable, "Offsets %d to %d of %s are damaged. Make sure that %s is running and reachable, since it may have a copy. Only if it is permanently gone, run `cistern site remove NAME`.",
				r.First, r.Last, id, strings.Join(r.Awaits, " or "))
		case c.ownsBacklog(): // an error, since the drain may depend on this disk
			c.raise(api.RecordsUnreadable, "Offsets %d to %d of %s can't be repaired: %s. Free up space, or replace the disk.", r.First, r.Last, id, r.Reason)
		case !c.Storage.Failed: // only a warning, and one that StoreFailed would make redundant
			c.raise(api.DiskFailing, "Offsets %d to %d of %s can't be repaired: %s.", r.First, r.Last, id, r.Reason)
		}
	}
}
