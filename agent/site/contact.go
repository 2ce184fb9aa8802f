package site

import (
	"slices"

	"cistern/gossip"
)

// seesMajority reports whether gossip reaches a majority of the site's voters. Gossip detects a network
// partition earlier than Raft.
func (s *ReplicatedSite) seesMajority() bool {
	_, voters := s.Voters()
	alive := slices.DeleteFunc(s.Gossip.Members(), func(m gossip.Member) bool {
		return m.State != gossip.Alive || !slices.Contains(voters, m.Name)
	})
	return 2*len(alive) > len(voters)
}

// anyNeedsSiteConfig reports whether a gateway of the site has a site config or waits for one. It asks
// gossip, because a site config from before the site is in none of its tables.
func (s *ReplicatedSite) anyNeedsSiteConfig() bool {
	for _, m := range s.Gossip.Members() {
		_, isMember := s.Image().Member(m.Name)
		isJoining := m.State == gossip.Alive && (m.Meta.SiteID == "" || m.Meta.SiteID == s.ID())
		if m.Meta.NeedsSiteConfig && (isMember || isJoining) {
			return true
		}
	}
	return false
}

// Alive returns the names of the gateways that gossip considers alive or suspect, including this one.
func (s *ReplicatedSite) Alive() (names []string) {
	for _, m := range s.Gossip.Members() {
		if m.State == gossip.Alive || m.State == gossip.Suspect {
			names = append(names, m.Name)
		}
	}
	return names
}
