package warn

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/agent/health/digest"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// checkSite sets and clears the warnings about the site and this gateway's part in it.
func checkSite(h *Health, d *api.Document) {
	s := d.Site
	self := s.Self()
	checkRegistration(h, s)
	behind := behindReason(s)
	h.Update(api.GatewayBehind, behind != "", "%s", behind)
	h.Update(api.SiteForming, !s.Formed, "%s", cmp.Or(s.WaitsFor, human.Plural(len(s.Alive()), "gateway")+" connected"))
	noMajority := s.NoMajority()
	if noMajority != "" && s.Primary() != "" {
		noMajority += fmt.Sprintf("; to promote the standby, run `cistern site remove %s` on it", s.Primary())
	}
	h.Update(api.SiteNoQuorum, noMajority != "", "%s", noMajority)
	dead := s.Dead()
	h.Update(api.GatewayDown, len(dead) > 0, "%s", human.Names(dead))
	h.Update(api.GatewayRemoved, s.Quorum.Removed, "")
	h.Update(api.SiteKeyMismatch, len(s.KeyMismatch) > 0, "at %s", human.Names(s.KeyMismatch))
	h.Update(api.MDNSFailing, s.NoMDNS != "", "%s", s.NoMDNS)
	h.Update(api.SiteConflict, s.Conflict != "", "%s", s.Conflict)
	undrained := undrainedOrphanTexts(d)
	h.Update(api.OrphansUndrained, len(undrained) > 0, "%s", human.Names(undrained))
	h.Update(api.NameConflict, s.NameConflict != "", "%s", s.NameConflict)
	h.Update(api.GatewayFenced, self != nil && self.Fenced, "")
	h.Update(api.GatewayEvacuated, self != nil && self.Evacuated, "")
	h.Update(api.ConfigMismatch, len(s.ConfigDiffs) > 0, "%s", human.Names(s.ConfigDiffs))
	h.Update(api.NoOperators, s.NoOperators, "")
	h.Update(api.UsersIgnored, len(s.UsersIgnored) > 0, "%s", human.Names(s.UsersIgnored))
	h.Update(api.UsersUnsigned, len(s.UsersUnsigned) > 0, "%s", human.Names(s.UsersUnsigned))
	checkLinks(h, s, d.Gateway.Name)
	checkVirtualIP(h, s.VirtualIP)
	checkUnacked(h, d)
	checkReplicas(h, d)
	orphans := digest.UnreplicatedOrphans(d)
	h.Update(api.OrphansUnreplicated, len(orphans) > 0, "%s", human.Names(orphans))
	h.Update(api.RepairPending, len(s.Repairing) > 0, "%s", human.Names(repairTexts(s)))
	h.Update(api.RecordsRepaired, s.Repaired > 0, "%s since the start", human.Plural(s.Repaired, "record"))
}

// unassignedAfter is how long the virtual IP may be unassigned. A failover takes less time, even after startup.
const unassignedAfter = 5 * time.Second

// checkVirtualIP sets and clears the warnings about the virtual IP. a is nil if the site has none.
func checkVirtualIP(h *Health, a *api.VirtualIP) {
	a = cmp.Or(a, &api.VirtualIP{})
	h.Update(api.VIPUnassigned, a.UnassignedSeconds >= unassignedAfter.Seconds(), "%s: %s", a.Address, cmp.Or(a.Failure, "another gateway is trying to acquire it"))
	h.Update(api.VIPConflict, a.Conflict != "", "%s responds for %s, which %s holds", a.Conflict, a.Address, a.Owner)
	h.Update(api.VIPUnusable, a.Unusable != "", "%s", a.Unusable)
}

// unackedAfter is how long a message may wait for its acknowledgment. A leader election takes less time.
const unackedAfter = 10 * time.Second

// checkUnacked sets and clears the warning about records that are waiting for their partition's leader.
func checkUnacked(h *Health, d *api.Document) {
	var texts []string
	for _, s := range d.Streams {
		u := s.Unacked
		if u == nil || u.OldestSeconds < unackedAfter.Seconds() {
			continue
		}
		text := human.Plural(u.Records, "record") + " of " + s.Name
		if u.Reason != "" {
			text += ": " + u.Reason
		}
		texts = append(texts, text)
	}
	h.Update(api.MessagesUnacked, len(texts) > 0, "%s", strings.Join(texts, "; "))
}

// undrainedOrphanTexts lists the orphaned streams that the site has not adopted, if this gateway has no uplink. No
// other gateway can drain them.
func undrainedOrphanTexts(d *api.Document) (all []string) {
	for _, s := range d.Streams {
		if metadata.IsGatewayLocal(s.Name) && s.Origin != "" && d.Uplink.State == status.UplinkNone {
			all = append(all, fmt.Sprintf("%s of %s, kept as %s", human.Plural(s.Backlog.Records, "record"), s.Origin, s.Name))
		}
	}
	return all
}

// checkPartitions sets and clears the warnings about leaders and stopped replicas.
func checkPartitions(h *Health, d *api.Document) {
	var leaderless, missing, stopped []string
	if d.Site.ReplicaError != "" {
		stopped = append(stopped, d.Site.ReplicaError)
	}
	for s, p := range d.Partitions() {
		if d.Site.Quorum.Removed { // its metadata is out of date
			break
		}
		name := s.ID(p).String()
		if p.Stopped != "" {
			stopped = append(stopped, name+": "+p.Stopped)
		}
		if s := p.MissingRecords; s != nil {
			missing = append(missing, fmt.Sprintf("%s offsets %d to %d", name, s.First, s.Last))
		}
		if p.Leader == "" && p.Awaits != "" {
			name += " waits for " + p.Awaits
		}
		if p.Leader == "" {
			leaderless = append(leaderless, name)
		}
	}
	h.Update(api.ReplicaStopped, len(stopped) > 0, "%s", human.Names(stopped))
	h.Update(api.ReplicaMissingRecords, len(missing) > 0, "%s", human.Names(missing))
	h.Update(api.PartitionLeaderless, len(leaderless) > 0, "%s", human.Names(leaderless))
}

// checkReplicas sets and clears the warning about replicas that are out of sync.
func checkReplicas(h *Health, d *api.Document) {
	var texts, gateways []string
	for i := range d.Site.Members {
		m := &d.Site.Members[i]
		if text := outOfSync(d, m, h.now()); text != "" && !d.Site.Quorum.Removed {
			texts, gateways = append(texts, text), append(gateways, m.Name)
		}
	}
	h.Update(api.UnderReplicated, len(texts) > 0, "%s", strings.Join(texts, "; "))
	h.SetSubject(api.UnderReplicated, api.Subject{About: gateways})
}

// outOfSync describes how many of a gateway's replicas are out of sync, and what will happen to them. It
// returns "" if there are none.
func outOfSync(d *api.Document, m *api.Member, now time.Time) string {
	replicas, hasSpare, reason := 0, false, ""
	for _, p := range d.Partitions() {
		if !p.UnderReplicated || !slices.Contains(p.Replicas, m.Name) || slices.Contains(p.ISR, m.Name) {
			continue
		}
		replicas++
		reason = cmp.Or(reason, p.FetchError)
		hasSpare = hasSpare || slices.ContainsFunc(d.Site.Members, func(o api.Member) bool {
			return o.State == api.MemberAlive && o.ID != 0 && !slices.Contains(p.Replicas, o.Name)
		})
	}
	text := fmt.Sprintf("%s on %s", human.Count(replicas), m.Name)
	switch left := d.Site.ReplaceSeconds - now.Sub(m.Since).Seconds(); {
	case replicas == 0:
		return ""
	case m.Self && reason != "":
		return text + " (" + reason + ")"
	case m.IsPresent():
		return text
	case hasSpare && left > 0:
		return text + ", which other gateways take over in " + human.Seconds(left)
	}
	return text + ", until it is back or replaced"
}

// behindReason explains why this gateway's site metadata is out of date, and how to fix it. It returns "" if
// the metadata is up to date.
func behindReason(s *api.Site) string {
	self := s.Self()
	switch {
	case s.Behind != "":
		return "the other gateways have a newer version, install it here: " + s.Behind
	case s.Failure != "":
		return "the metadata can't be written, free up space on the disk or replace it: " + s.Failure
	case s.HasNoQuorum() && s.IsMajorityReachable() && self != nil:
		return fmt.Sprintf("%s are reachable by gossip but not by TCP: allow TCP to and from %s, and check advertise in [site]", human.Names(s.Alive()), self.Address)
	}
	return ""
}

// checkRegistration sets and clears the warning about gateways that are not registered.
func checkRegistration(h *Health, s *api.Site) {
	var own, others []string
	switch {
	case !s.Formed: // SiteForming reports the reason
	case s.WaitsFor != "":
		own = []string{s.WaitsFor}
	case !s.Quorum.Removed:
		others = s.OthersAlive(func(m *api.Member) bool { return m.ID == 0 })
	}
	updateSiteWide(h, api.GatewayUnregistered, own, others)
}

// slowDisks describes the disks that take seconds to flush, and the partitions that they slow down. In a
// site, it also returns their gateways.
func slowDisks(d *api.Document) (all, gateways []string) {
	if d.Site == nil {
		if d.Storage.FlushSeconds >= 1 {
			all = append(all, fmt.Sprintf("%.0f s", d.Storage.FlushSeconds))
		}
		return all, nil
	}
	for _, m := range d.Site.Members {
		if m.State != api.MemberAlive || m.FlushSeconds == 0 {
			continue
		}
		one := fmt.Sprintf("the disk of %s takes %d s to flush", m.Name, m.FlushSeconds)
		leads := human.Plural(m.Leads, "partition")
		if m.QuorumLeader {
			leads = "the quorum and " + leads
		}
		if m.QuorumLeader || m.Leads > 0 {
			one += ", and it leads " + leads
		}
		all, gateways = append(all, one), append(gateways, m.Name)
	}
	return all, gateways
}

// maxRoundTrip is the longest round trip between gateways at which a site works well, plus a margin: see
// docs/reference/limits.md.
const maxRoundTrip = 600 * time.Millisecond

// checkLinks sets and clears the warnings about the network between gateways that are alive.
func checkLinks(h *Health, s *api.Site, self string) {
	var broken, small, noUDP, slow []string
	for _, m := range s.Members {
		if !m.IsPresent() {
			continue
		}
		if m.UDPBlocked {
			noUDP = append(noUDP, fmt.Sprintf("%s and %s", self, m.Name))
		}
		if m.RoundTripSeconds > maxRoundTrip.Seconds() {
			slow = append(slow, fmt.Sprintf("the round trip from %s to %s takes %.1f s", self, m.Name, m.RoundTripSeconds))
		}
		for _, to := range s.Members {
			isBroken, losesLarge := slices.Contains(m.Unreachable.List(), to.Name), slices.Contains(m.DropsLargePackets.List(), to.Name)
			link := fmt.Sprintf("from %s to %s (%s)", m.Name, to.Name, to.Address)
			switch {
			case !to.IsPresent():
			case isBroken && losesLarge:
				broken = append(broken, link+": large packets are dropped")
			case isBroken:
				broken = append(broken, link)
			case losesLarge:
				small = append(small, link)
			}
		}
	}
	h.Update(api.LinkBroken, len(broken) > 0, "%s", human.Names(broken))
	h.Update(api.LargePacketsLost, len(small) > 0, "%s", human.Names(small))
	h.Update(api.UDPBlocked, len(noUDP) > 0, "between %s", human.Names(noUDP))
	h.Update(api.LinkSlow, len(slow) > 0, "%s", human.Names(slow))
}

// repairTexts describes each range that is being repaired, with a hint.
func repairTexts(s *api.Site) (all []string) {
	for _, m := range s.Repairing {
		all = append(all, fmt.Sprintf("%s/%d offsets %d to %d: %s", m.Stream, m.Partition, m.First, m.Last, repairHint(&m, s)))
	}
	return all
}

// repairHint returns the steps needed to recover the records. If no other gateway can help, the cause is this
// gateway's disk.
func repairHint(m *api.PendingRepair, s *api.Site) string {
	var all, offline, alive []string
	for _, name := range m.Awaits {
		if member := s.Member(name); member != nil && member.State == api.MemberAlive {
			alive = append(alive, name)
		} else {
			offline = append(offline, name)
		}
	}
	if len(offline) > 0 {
		all = append(all, "bring "+strings.Join(offline, " or ")+" back; `cistern site remove NAME` if one is permanently gone")
	}
	if len(alive) > 0 {
		all = append(all, "waiting for "+strings.Join(alive, " or ")+", which is up but has not sent them ("+m.Reason+")")
	}
	if len(m.Unverified) > 0 {
		all = append(all, "let "+strings.Join(m.Unverified, " or ")+" lead (`cistern site evacuate` with this gateway's name): this gateway can't verify that their records are identical")
	}
	if len(all) == 0 {
		return m.Reason + ": replace the disk, or free up space"
	}
	return strings.Join(all, "; ")
}
