package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"cistern/gossip"
	"cistern/gossip/metadata"
	"cistern/gossip/port"
	"cistern/gossip/quorum"
	"cistern/gossip/retry"
)

// linkTimeout is the time for a probe of another gateway's site port. TCP repeats a lost SYN twice within it.
const linkTimeout = 3500 * time.Millisecond

// reportLinks probes the site ports of gateways that gossip calls alive, if there is a doubt. It reports the results by
// gossip, since that may be the only way left. Then the raft leader moves leaders away from a gateway that is cut off.
func (s *site) reportLinks(ctx context.Context) error {
	for retry.Sleep(ctx, retry.UntilNext(siteInterval)) == nil {
		doubtful := s.doubtfulMembers()
		links := make([]port.Link, len(doubtful))
		var probes sync.WaitGroup
		for i, m := range doubtful {
			probes.Go(func() { links[i] = s.port.Probe(ctx, m.Meta.Address, quorum.ProtocolQuorum, linkTimeout+2*m.RoundTrip) })
		}
		probes.Wait()
		var unreached, losesLarge gossip.Names
		present := s.presentMembers()
		for i, m := range doubtful {
			if ctx.Err() != nil || !slices.ContainsFunc(present, func(o gossip.Member) bool { return o.Name == m.Name }) {
				continue // the failure says nothing about the link
			}
			if links[i].IsBroken {
				unreached = unreached.With(m.Name)
			}
			if links[i].LosesLarge {
				losesLarge = losesLarge.With(m.Name)
			}
		}
		if err := s.gossip.UpdateMeta(func(m *gossip.Meta) { m.Unreached, m.LosesLarge = unreached, losesLarge }); err != nil {
			s.a.log.Warn("links that don't work can't be reported to the site", "unreached", unreached, "error", err)
		}
	}
	return nil
}

// isUnreached reports whether this gateway can't connect to another one that is alive.
func (s *site) isUnreached(n metadata.NodeID) bool {
	name := s.quorum.Image().NameOf(n)
	return slices.ContainsFunc(s.gossip.Members(), func(m gossip.Member) bool {
		return m.Name == s.a.config.Gateway.Name && slices.Contains(m.Meta.Unreached.List(), name)
	})
}

// presentMembers returns the gateways that gossip calls alive, with this one.
func (s *site) presentMembers() []gossip.Member {
	return slices.DeleteFunc(s.gossip.Members(), func(m gossip.Member) bool { return !m.State.Present() || m.Meta.Leaving })
}

// doubtfulMembers returns the gateways to probe: dials to them get no answer, records wait here for them, or they are
// at an end of a link that any gateway reports. A site without faults sends no probes.
func (s *site) doubtfulMembers() []gossip.Member {
	present, image := s.presentMembers(), s.image()
	var names []string
	for _, p := range s.forward.Status().Partitions {
		if state := image.Partition(p.Partition); state != nil && p.Held+p.Parked > 0 {
			names = append(names, image.NamesOf(state.ISR)...)
		}
	}
	for _, m := range present {
		if reported := slices.Concat(m.Meta.Unreached.List(), m.Meta.LosesLarge.List()); len(reported) > 0 {
			names = append(append(names, m.Name), reported...)
		}
	}
	return slices.DeleteFunc(present, func(m gossip.Member) bool {
		return m.Name == s.a.config.Gateway.Name || !slices.Contains(names, m.Name) && !s.port.NeedsProbe(m.Meta.Address)
	})
}
