package api

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/gossip/vip"
)

// warnOfSite sets and clears the warnings about the site and this gateway's part in it.
func warnOfSite(h *Health, d *Document) {
	s := d.Site
	self := s.Self()
	warnOfRegistration(h, s)
	behind := s.whyBehind()
	h.Update(GatewayBehind, behind != "", "%s", behind)
	h.Update(SiteForming, !s.Formed, "%s", cmp.Or(s.WaitsFor, human.Plural(len(s.Alive()), "gateway")+" in touch"))
	noMajority := s.NoMajority()
	h.Update(SiteNoQuorum, noMajority != "", "%s", noMajority)
	dead := s.Dead()
	h.Update(GatewayDead, len(dead) > 0, "%s", joinNames(dead))
	h.Update(GatewayRemoved, s.Quorum.Removed, "")
	h.Update(SiteKeyDiffers, len(s.OtherKey) > 0, "at %s", joinNames(s.OtherKey))
	h.Update(MDNSFails, s.NoMDNS != "", "%s", s.NoMDNS)
	h.Update(SiteConflict, s.Conflict != "", "%s", s.Conflict)
	stranded := d.stranded()
	h.Update(RecordsStranded, len(stranded) > 0, "%s", joinNames(stranded))
	h.Update(NameConflict, s.NameConflict != "", "%s", s.NameConflict)
	h.Update(GatewayFenced, self != nil && self.Fenced, "")
	h.Update(GatewayEvacuated, self != nil && self.Evacuated, "")
	h.Update(ConfigDiffers, len(s.ConfigDiffs) > 0, "%s", joinNames(s.ConfigDiffs))
	h.Update(NoOperators, s.NoOperators, "")
	h.Update(UsersIgnored, len(s.UsersIgnored) > 0, "%s", joinNames(s.UsersIgnored))
	h.Update(UsersUnsigned, len(s.UsersUnsigned) > 0, "%s", joinNames(s.UsersUnsigned))
	warnOfLinks(h, s, d.Gateway.Name)
	warnOfAddress(h, s.Address)
	warnOfParked(h, d)
	warnOfReplicas(h, d)
	orphans := d.unreplicatedOrphans()
	h.Update(OrphansUnreplicated, len(orphans) > 0, "%s", joinNames(orphans))
	h.Update(MendingWaits, len(s.Mending) > 0, "%s", joinNames(s.mendingTexts()))
	h.Update(RecordsMended, s.Mended > 0, "%s since the start", human.Plural(s.Mended, "record"))
}

// vacantAfter is how long the site's address may have no holder. A move takes less time, also after a start.
const vacantAfter = 5 * time.Second

// warnOfAddress sets and clears the warnings about the site's address. a is nil if the site has none.
func warnOfAddress(h *Health, a *vip.Status) {
	a = cmp.Or(a, &vip.Status{})
	h.Update(AddressVacant, a.VacantSeconds >= vacantAfter.Seconds(), "%s: %s", a.Address, cmp.Or(a.Failure, "another gateway tries to take it"))
	h.Update(AddressConflict, a.Conflict != "", "%s answers for %s, which %s holds", a.Conflict, a.Address, a.Holder)
	h.Update(AddressUnusable, a.Unusable != "", "%s", a.Unusable)
}

// unconfirmedAfter is how long a message may wait for its confirmation. A partition gets another leader in less time.
const unconfirmedAfter = 10 * time.Second

// warnOfParked sets and clears the warnings about records that wait on this gateway for the leader of their
// partition: those on flash, which are confirmed, and those in memory, which are not.
func warnOfParked(h *Health, d *Document) {
	var parked, unconfirmed []string
	for _, s := range d.Streams {
		p := s.Parked
		switch {
		case p == nil:
		case p.Records > 0:
			parked = append(parked, p.text(s.Name, p.Records))
		case p.Held > 0 && p.OldestSeconds >= unconfirmedAfter.Seconds():
			unconfirmed = append(unconfirmed, p.text(s.Name, p.Held))
		}
	}
	h.Update(RecordsParked, len(parked) > 0, "%s", strings.Join(parked, "; "))
	h.Update(MessagesUnconfirmed, len(unconfirmed) > 0, "%s", strings.Join(unconfirmed, "; "))
}

// stranded lists the orphaned streams that the site has not adopted, if this gateway has no uplink. No other one
// can drain them.
func (d *Document) stranded() (all []string) {
	for _, s := range d.Streams {
		if metadata.IsOfGateway(s.Name) && s.Origin != "" && d.Uplink.State == drain.UplinkNone {
			all = append(all, fmt.Sprintf("%s of %s, kept as %s", human.Plural(s.Backlog.Records, "record"), s.Origin, s.Name))
		}
	}
	return all
}

// warnOfPartitions sets and clears the warnings about leaders and stopped replicas.
func warnOfPartitions(h *Health, d *Document) {
	var leaderless, starved, stopped []string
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
		if s := p.Starved; s != nil {
			starved = append(starved, fmt.Sprintf("%s offsets %d to %d", name, s.First, s.Last))
		}
		if p.Leader == "" && p.Awaits != "" {
			name += " waits for " + p.Awaits
		}
		if p.Leader == "" {
			leaderless = append(leaderless, name)
		}
	}
	h.Update(ReplicaStopped, len(stopped) > 0, "%s", joinNames(stopped))
	h.Update(ReplicaStarved, len(starved) > 0, "%s", joinNames(starved))
	h.Update(PartitionLeaderless, len(leaderless) > 0, "%s", joinNames(leaderless))
}

// AwaitsElection is the end of Partition.Awaits if the last in-sync log was orphaned. Only an operator can end that wait.
const AwaitsElection = "`cistern partitions elect --unclean` (its last in-sync log was orphaned)"

// warnOfReplicas sets and clears the warning about replicas that are out of sync.
func warnOfReplicas(h *Health, d *Document) {
	var texts, gateways []string
	for i := range d.Site.Members {
		m := &d.Site.Members[i]
		if text := d.outOfSync(m, h.now()); text != "" && !d.Site.Quorum.Removed {
			texts, gateways = append(texts, text), append(gateways, m.Name)
		}
	}
	h.Update(UnderReplicated, len(texts) > 0, "%s", strings.Join(texts, "; "))
	h.SetSubject(UnderReplicated, Subject{About: gateways})
}

// outOfSync returns the number of a gateway's replicas that are out of sync, and what becomes of them. It returns "" without any.
func (d *Document) outOfSync(m *Member, now time.Time) string {
	replicas, hasSpare, why := 0, false, ""
	for _, p := range d.Partitions() {
		if !p.UnderReplicated || !slices.Contains(p.Replicas, m.Name) || slices.Contains(p.ISR, m.Name) {
			continue
		}
		replicas++
		why = cmp.Or(why, p.FetchError)
		hasSpare = hasSpare || slices.ContainsFunc(d.Site.Members, func(o Member) bool {
			return o.State == MemberAlive && o.ID != 0 && !slices.Contains(p.Replicas, o.Name)
		})
	}
	text := fmt.Sprintf("%s on %s", human.Count(replicas), m.Name)
	switch left := d.Site.ReplaceSeconds - now.Sub(m.Since).Seconds(); {
	case replicas == 0:
		return ""
	case m.Self && why != "":
		return text + " (" + why + ")"
	case m.isPresent():
		return text
	case hasSpare && left > 0:
		return text + ", which other gateways take over in " + human.Seconds(left)
	}
	return text + ", until it is back or replaced"
}

// HasUplink reports whether the uplink of any gateway works. That gateway also drains for
// the others, if it has a replica.
func (s *Site) HasUplink() bool {
	return slices.ContainsFunc(s.Members, func(m Member) bool { return m.State == MemberAlive && m.Uplink == "up" })
}

// VotersInTouch returns the number of voters that are alive and can vote. A voter that has lost its
// data about the site can't. It is recognised by its site ID. A gateway without a site ID counts all.
func (s *Site) VotersInTouch() (n int) {
	self := s.Self()
	hasSiteIDs := self != nil && self.Formed != ""
	for _, name := range s.Quorum.Voters {
		if m := s.Member(name); m != nil && m.State == MemberAlive && (m.Formed == s.ID || !hasSiteIDs) {
			n++
		}
	}
	return n
}

func (s *Site) isMajorityInTouch() bool { return 2*s.VotersInTouch() > len(s.Quorum.Voters) }

// inTouch names the gateways that are alive, and those of them that can't vote any more.
func (s *Site) inTouch() string {
	withoutVote := s.Names(func(m *Member) bool { return m.State == MemberAlive && m.Formed != s.ID })
	if len(withoutVote) == 0 {
		return joinNames(s.Alive())
	}
	return fmt.Sprintf("%s (without a vote, since their data about the site is lost: %s)", joinNames(s.Alive()), joinNames(withoutVote))
}

// knowsVoters returns false shortly after the start of this gateway, while raft or gossip has not found all voters yet.
func (s *Site) knowsVoters() bool {
	return len(s.Quorum.Voters) > 0 && !slices.ContainsFunc(s.Quorum.Voters, func(name string) bool {
		m := s.Member(name)
		return m != nil && m.State == MemberUnknown && !m.IsDead()
	})
}

// NoMajority returns the gateways in touch and all voters if the site has no majority. It returns "" if the site has one, or
// if that is not known yet.
func (s *Site) NoMajority() string {
	if !s.hasNoQuorum() || s.isMajorityInTouch() || !s.knowsVoters() {
		return ""
	}
	return fmt.Sprintf("in touch: %s; voters: %s", s.inTouch(), joinNames(s.Quorum.Voters))
}

func (s *Site) hasNoQuorum() bool { return s.Formed && !s.Quorum.HasQuorum && !s.Quorum.Removed }

// whyBehind returns the reason why this gateway's metadata of the site is out of date, and the
// cure. It returns "" if it is up to date.
func (s *Site) whyBehind() string {
	self := s.Self()
	switch {
	case s.Behind != "":
		return "the other gateways have a newer version, install it here: " + s.Behind
	case s.Failure != "":
		return "the metadata can't be written, make room on the card or replace it: " + s.Failure
	case s.hasNoQuorum() && s.isMajorityInTouch() && self != nil:
		return fmt.Sprintf("%s are in touch by gossip, but not by TCP: allow TCP to %s and back, and check advertise in [site]", joinNames(s.Alive()), self.Address)
	}
	return ""
}

// warnOfRegistration sets and clears the warning about gateways that are not registered.
func warnOfRegistration(h *Health, s *Site) {
	var own, others []string
	switch {
	case !s.Formed: // SiteForming has the reason
	case s.WaitsFor != "":
		own = []string{s.WaitsFor}
	case !s.Quorum.Removed:
		others = s.othersAlive(func(m *Member) bool { return m.ID == 0 })
	}
	warnOfOthers(h, GatewayUnregistered, own, others)
}

// slowCards describes the cards that need seconds for a flush, with the partitions that this slows down. On a site it also
// returns their gateways.
func (d *Document) slowCards() (all, gateways []string) {
	if d.Site == nil {
		if d.Storage.FlushSeconds >= 1 {
			all = append(all, fmt.Sprintf("%.0f s", d.Storage.FlushSeconds))
		}
		return all, nil
	}
	for _, m := range d.Site.Members {
		if m.State != MemberAlive || m.FlushSeconds == 0 {
			continue
		}
		one := fmt.Sprintf("the card of %s needs %d s for a flush", m.Name, m.FlushSeconds)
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

// roundTripMax is the longest round trip between gateways with which a site works well, and some margin: see
// docs/limits.md.
const roundTripMax = 600 * time.Millisecond

// warnOfLinks sets and clears the warnings about the network between gateways that are alive.
func warnOfLinks(h *Health, s *Site, self string) {
	var broken, small, noUDP, slow []string
	for _, m := range s.Members {
		if !m.isPresent() {
			continue
		}
		if m.UDPBlocked {
			noUDP = append(noUDP, fmt.Sprintf("%s and %s", self, m.Name))
		}
		if m.RoundTripSeconds > roundTripMax.Seconds() {
			slow = append(slow, fmt.Sprintf("the round trip from %s to %s takes %.1f s", self, m.Name, m.RoundTripSeconds))
		}
		for _, to := range s.Members {
			isBroken, losesLarge := slices.Contains(m.Unreached.List(), to.Name), slices.Contains(m.LosesLarge.List(), to.Name)
			link := fmt.Sprintf("from %s to %s (%s)", m.Name, to.Name, to.Address)
			switch {
			case !to.isPresent():
			case isBroken && losesLarge:
				broken = append(broken, link+": large packets vanish")
			case isBroken:
				broken = append(broken, link)
			case losesLarge:
				small = append(small, link)
			}
		}
	}
	h.Update(LinkBroken, len(broken) > 0, "%s", joinNames(broken))
	h.Update(LargePacketsLost, len(small) > 0, "%s", joinNames(small))
	h.Update(UDPBlocked, len(noUDP) > 0, "between %s", joinNames(noUDP))
	h.Update(LinkSlow, len(slow) > 0, "%s", joinNames(slow))
}

func (m *Member) isPresent() bool { return m.State == MemberAlive || m.State == MemberSuspect }
