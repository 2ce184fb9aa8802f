package site

import (
	"errors"
	"fmt"
	"strings"

	"cistern/gossip"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
)

// joinState describes a gateway that is not registered with its site yet.
type joinState struct {
	registerErr error    // error of the last registration; nil if there was no response yet
	site        string   // site ID in the quorum's file; "" until the gateway has joined a site
	members     []string // members of a site that gossip sees
	forming     string   // the reason that it can't form a site
	noMajority  bool     // none of them has a majority
	leader      string   // quorum leader; "" if unknown
	seesLeader  bool     // gossip sees the leader
	siteAddress string   // address of this gateway's site port
	gossip      string   // address on which this gateway listens for gossip

	reachable, expect int // gateways that gossip reaches, and that are needed to form a site (0 if it only joins one)
	search            gossip.DiscoveryStatus
	advertised        string   // the gossip address that this gateway advertises
	remembered        []string // gossip addresses of other gateways
}

// joinState returns nil if the gateway is registered, or was removed.
func (s *ReplicatedSite) joinState(q quorum.Status) *joinState {
	s.mu.Lock()
	registerErr := s.registerErr
	incarnation := s.registered.incarnation
	s.mu.Unlock()
	if s.removal.isRemoved() || (incarnation > 0 && registerErr == nil) {
		return nil
	}
	j := &joinState{registerErr: registerErr, site: q.Site, forming: q.Forming, leader: q.Leader, seesLeader: s.seesLeader(), siteAddress: s.Address, gossip: s.config.Site.Gossip}
	j.reachable = s.numReachable()
	j.expect = s.expect()
	j.search = s.Gossip.DiscoveryStatus()
	j.advertised = s.Gossip.Addr()
	j.remembered = s.addressBook.Load().addresses()
	j.noMajority = true
	for _, m := range s.Gossip.Members() {
		if m.State == gossip.Alive && m.Meta.SiteID != "" && m.Name != s.name {
			j.members = append(j.members, m.Name)
			j.noMajority = j.noMajority && m.Meta.NoMajority
		}
	}
	return j
}

const maxNamesListed = 3

// reason explains why the gateway is not registered yet, and includes a hint. It returns "" if another
// warning covers the case: the site has not formed yet, or has no majority.
func (j *joinState) reason() string {
	if j == nil {
		return ""
	}
	noResponse := errors.Is(j.registerErr, quorum.ErrUnknownOutcome) || errors.Is(j.registerErr, quorum.ErrNoLeader)
	switch {
	case j.registerErr != nil && !noResponse:
		return j.registerErr.Error() // already includes a hint
	case j.site == "" && len(j.members) >= metadata.MaxMembers:
		return fmt.Sprintf("the site has %d gateways, and %d is the limit; remove one that is permanently gone: `cistern site remove NAME`", len(j.members), metadata.MaxMembers)
	case j.site == "" && len(j.members) > 0 && j.noMajority:
		return fmt.Sprintf("the site of %s has no majority, so no gateway can join it. Bring its other gateways back. If they are permanently gone, or have lost the site's metadata: run `cistern site remove NAME...` on a gateway that has it", j.names())
	case j.site == "" && j.forming != "": // a site does not add a gateway that has begun to form another one
		return j.forming
	case j.site == "" && len(j.members) > 0:
		return fmt.Sprintf("it sees %s, but has not joined their site yet. If this lasts: they need TCP to this gateway at %s; check the firewall, and listen and advertise in [site]", j.names(), j.siteAddress)
	case j.site == "":
		return j.tooFewReason()
	case j.leader == "":
		return ""
	case !j.seesLeader:
		return fmt.Sprintf("gossip does not see %s, which leads the quorum: allow UDP and TCP to %s, there and here", j.leader, j.gossip)
	case noResponse:
		return fmt.Sprintf("%s, which leads the quorum, can't get a majority for it now: check that most gateways are reachable, and that no disk is slow or full (%v)", j.leader, j.registerErr)
	}
	return fmt.Sprintf("%s, which leads the quorum, has not responded yet", j.leader)
}

// tooFewReason explains why too few gateways are reachable, and includes a hint. It returns "" if nothing but
// their number is known.
func (j *joinState) tooFewReason() string {
	count := fmt.Sprintf("%d of %d gateways reachable", j.reachable, j.expect)
	switch {
	case j.expect == 0 && j.reachable == 1 && len(j.remembered) > 0:
		return fmt.Sprintf("it was invited to a site, and can't reach %s: allow UDP and TCP to that port, and to %s", strings.Join(j.remembered, ", "), j.advertised)
	case j.expect == 0:
		return "it only joins a site, and has found none. Start the site's other gateways. Across routers, or if multicast is blocked, list them in `join` in [site]. " +
			"If none of them has the site's data any more, start a new site: see docs/guides/install.md#replace-a-gateway"
	case !j.search.Enabled || j.reachable >= j.expect:
		return ""
	case len(j.search.Absent) > 0:
		return fmt.Sprintf("%s. mDNS has found %s, which is not a member: it needs a unique name, and UDP and TCP to that port", count, strings.Join(j.search.Absent, ", "))
	case j.search.Err != nil:
		return fmt.Sprintf("%s, and mDNS can't search. %s", count, joinHint(j.advertised))
	}
	return fmt.Sprintf("%s. mDNS has found no more: they are not running yet, or are on another network, or multicast is blocked. %s", count, joinHint(j.advertised))
}

// joinHint returns a hint to use the join option instead of mDNS. address is this gateway's gossip address.
func joinHint(address string) string {
	return fmt.Sprintf("Instead of mDNS, set `join = [%q]` in [site] of all gateways, and restart them", address)
}

// names returns the names of the first members.
func (j *joinState) names() string {
	return strings.Join(j.members[:min(len(j.members), maxNamesListed)], ", ")
}
