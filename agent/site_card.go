package agent

import (
	"context"
	"slices"
	"time"

	"cistern/gossip"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
)

// stallsInterval is the interval of reportStalls. It is short, since the whole site waits for a card that stalls.
const stallsInterval = 250 * time.Millisecond

// isSlow reports whether a gateway's card takes seconds for each flush.
func (s *site) isSlow(n metadata.NodeID) bool {
	name := s.quorum.Image().NameOf(n)
	return slices.ContainsFunc(s.gossip.Members(), func(m gossip.Member) bool { return m.Name == name && m.Meta.FlushSeconds > 0 })
}

// reportStalls reports by gossip whether this gateway's card stalls or fails, so that other gateways lead in its place. It
// has its own goroutine, since run may wait for the card.
func (s *site) reportStalls(ctx context.Context) error {
	for {
		stalls := s.a.store.FlushStalls() || s.quorum.FlushStalls() || s.replicas.GaveUpLead(s.a.config.Site.RebalanceAfter)
		_ = s.gossip.UpdateMeta(func(m *gossip.Meta) { m.FlushStalls = stalls }) // run logs an error
		if retry.Sleep(ctx, retry.UntilNext(stallsInterval)) != nil {
			return nil
		}
	}
}
