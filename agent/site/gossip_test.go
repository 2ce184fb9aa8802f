package site

import (
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// The drills in cross/sim/fullstack cover the other fields of gossip.Meta.
func TestGossipedState(t *testing.T) {
	orphaned := metadata.AdoptedName(1, 1, "mqtt")
	busy := runSiteOfOne(t, fakeGateway{siteConfig: "[uplink]\nlinger = '2s'\n", sendingOrphans: []string{orphaned}, deadLetters: 1})
	plain := runSiteOfOne(t, fakeGateway{})
	for field, isSeen := range map[string]func(s *ReplicatedSite) bool{
		"HasDeadLetters":  func(s *ReplicatedSite) bool { return s.Gossip.Members()[0].Meta.HasDeadLetters },
		"NeedsSiteConfig": (*ReplicatedSite).NeedsSiteConfig,
		"SendingOrphans": func(s *ReplicatedSite) bool {
			self, _ := s.Registration()
			return s.PeerSends(self, orphaned)
		},
	} {
		await.True(t, func() bool { return isSeen(busy) }, "%s to be gossiped", field)
		if isSeen(plain) {
			t.Errorf("%s is gossiped without a cause", field)
		}
	}
}
