package site

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"cistern/gossip"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
)

// joinState describes a gateway that is not registered with its site yet.
type joinState struct {
	rejected    error    // of the last registration; nil if there was no answer yet
	site        string   // id of the site in the quorum's file; "" before the gateway has joined one
	members     []string // members of a site that gossip sees
	forming     string   // why it can't form a site
	noMajority  bool     // none of them has a majority
	leader      string   // of the quorum; "" if none is known
	seesLeader  bool     // by gossip
	siteAddress string   // of this gateway
	gossip      string   // address on which this gateway listens for gossip

	inTouch, expect int // gateways that gossip reaches, and that form a site; expect is 0 if this one was invited to a site
	search          gossip.DiscoveryStatus
	advertised      string   // gossip address of this gateway, for the others
	remembered      []string // gossip addresses of other gateways
}

// joinState returns nil if the gateway is registered, or was removed.
func (s *Site) joinState(q quorum.Status) *joinState {
	s.mu.Lock()
	rejected, incarnation := s.rejected, s.registered.incarnation
	s.mu.Unlock()
	if s.removal.isRemoved() || incarnation > 0 && rejected == nil {
		return nil
	}
	j := &joinState{rejected: rejected, site: q.Site, forming: q.Forming, leader: q.Leader, seesLeader: s.seesLeader(), siteAddress: s.Address, gossip: s.config.Site.Gossip}
	j.inTouch, j.expect, j.search, j.advertised, j.remembered = s.inTouch(), s.expect(), s.Gossip.DiscoveryStatus(), s.Gossip.Addr(), s.memory.Load().addresses()
	j.noMajority = true
	for _, m := range s.Gossip.Members() {
		if m.State == gossip.Alive && m.Meta.SiteID != "" && m.Name != s.name {
			j.members = append(j.members, m.Name)
			j.noMajority = j.noMajority && m.Meta.NoMajority
		}
	}
	return j
}

const membersNamed = 3

// reason returns the reason why the gateway is not registered yet, with a cure. It returns "" if there is another warning
// for that: the site is not formed yet, or has no majority.
func (j *joinState) reason() string {
	if j == nil {
		return ""
	}
	unanswered := errors.Is(j.rejected, quorum.ErrUnknownOutcome) || errors.Is(j.rejected, quorum.ErrNoLeader)
	switch {
	case j.rejected != nil && !unanswered:
		return j.rejected.Error() // it has the cure
	case j.site == "" && len(j.members) >= metadata.MaxMembers:
		return fmt.Sprintf("the site has %d gateways, and %d is the limit; remove one that is gone for good: `cistern site remove NAME`", len(j.members), metadata.MaxMembers)
	case j.site == "" && len(j.members) > 0 && j.noMajority:
		return fmt.Sprintf("the site of %s has no majority, so no gateway can join it. Bring its other gateways back. If they are gone for good, or have lost the site's metadata: run `cistern site remove NAME...` with their names at one that has it", j.names())
	case j.site == "" && len(j.members) > 0:
		return fmt.Sprintf("it sees %s, but has not joined their site yet. If this lasts: they need TCP to this gateway at %s; check the firewall, and listen and advertise in [site]", j.names(), j.siteAddress)
	case j.site == "":
		return cmp.Or(j.forming, j.tooFewReason())
	case j.leader == "":
		return ""
	case !j.seesLeader:
		return fmt.Sprintf("gossip does not see %s, which leads the quorum: allow UDP and TCP to %s, there and here", j.leader, j.gossip)
	case unanswered:
		return fmt.Sprintf("%s, which leads the quorum, gets no majority for it now: check that most gateways are in touch, and that no card is slow or full (%v)", j.leader, j.rejected)
	}
	return fmt.Sprintf("%s, which leads the quorum, has not answered yet", j.leader)
}

// tooFewReason returns the reason why too few gateways are in touch, with a cure. It returns "" if only their number is known.
func (j *joinState) tooFewReason() string {
	count := fmt.Sprintf("%d of %d gateways in touch", j.inTouch, j.expect)
	switch {
	case j.expect == 0 && len(j.remembered) > 0:
		return fmt.Sprintf("it was invited to a site, and can't reach %s: allow UDP and TCP to that port, and to %s", strings.Join(j.remembered, ", "), j.advertised)
	case !j.search.Enabled || j.inTouch >= j.expect:
		return ""
	case len(j.search.Absent) > 0:
		return fmt.Sprintf("%s. mDNS has found %s, which is no member: it needs a name of its own, and UDP and TCP to that port", count, strings.Join(j.search.Absent, ", "))
	case j.search.Err != nil:
		return fmt.Sprintf("%s, and mDNS can't search. %s", count, joinHint(j.advertised))
	}
	return fmt.Sprintf("%s. mDNS has found no more: they don't run yet, or are in another network, or multicast is blocked. %s", count, joinHint(j.advertised))
}

// joinHint returns the line that replaces mDNS. address is this gateway's.
func joinHint(address string) string {
	return fmt.Sprintf("Instead of mDNS, write `join = [%q]` in [site] of all gateways, and restart them", address)
}

// names returns the names of the first members.
func (j *joinState) names() string {
	return strings.Join(j.members[:min(len(j.members), membersNamed)], ", ")
}
