package site

import (
	"slices"
	"sync"
	"time"

	"cistern/gossip"
)

// contact tracks when this gateway was connected to its site.
type contact struct {
	mu             sync.Mutex
	observedAt     time.Time
	disconnectedAt time.Time // when it was last disconnected
}

// observe records whether the gateway is connected. It is called every checkInterval, so a longer gap means that
// the process hung, which counts as being disconnected.
func (c *contact) observe(now time.Time, connected bool) {
	disconnected := !connected || c.wasDisconnected(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.observedAt = now
	if disconnected {
		c.disconnectedAt = now
	}
}

func (c *contact) wasDisconnected(since time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.disconnectedAt.After(since) || time.Since(c.observedAt) > 2*checkInterval
}

// seesMajority reports whether gossip reaches a majority of the site's voters. Gossip detects a network
// partition earlier than Raft.
func (s *ReplicatedSite) seesMajority() bool {
	_, voters := s.Voters()
	alive := slices.DeleteFunc(s.Gossip.Members(), func(m gossip.Member) bool {
		return m.State != gossip.Alive || !slices.Contains(voters, m.Name)
	})
	return 2*len(alive) > len(voters)
}

// WasDisconnected implements mqtt.Site.
func (s *ReplicatedSite) WasDisconnected(since time.Time) bool {
	return s.contact.wasDisconnected(since)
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
