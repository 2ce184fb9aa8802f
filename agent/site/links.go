package site

import (
	"context"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"cistern/gossip"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/gossip/transport"
)

// linkTimeout is the timeout for probing another gateway's site port. It allows TCP to retransmit a lost SYN
// twice.
const linkTimeout = 3500 * time.Millisecond

// reportLinks probes the site ports of gateways that gossip considers alive but whose links are suspect. It
// publishes the results through gossip, which may be the only channel that still works, so that the Raft
// leader can move partition leadership away from a gateway that is cut off.
func (s *ReplicatedSite) reportLinks(ctx context.Context) error {
	for retry.Sleep(ctx, retry.UntilNext(checkInterval)) == nil {
		targets := s.membersToProbe()
		links := make([]transport.Link, len(targets))
		var probes sync.WaitGroup
		for i, m := range targets {
			probes.Go(func() { links[i] = s.Port.Probe(ctx, m.Meta.Address, quorum.ProtocolQuorum, linkTimeout+2*m.RoundTrip) })
		}
		probes.Wait()
		var unreached, dropsLarge gossip.Names
		var reached []string
		present := s.presentMembers()
		for i, m := range targets {
			if ctx.Err() != nil || !slices.ContainsFunc(present, func(o gossip.Member) bool { return o.Name == m.Name }) {
				continue // the failure says nothing about the link
			}
			if links[i].Broken {
				unreached = unreached.With(m.Name)
			} else {
				reached = append(reached, m.Name)
			}
			if links[i].DropsLargePackets {
				dropsLarge = dropsLarge.With(m.Name)
			}
		}
		s.reached.Store(&reached)
		if err := s.Gossip.UpdateMeta(func(m *gossip.Meta) {
			m.Unreachable = unreached
			m.DropsLargePackets = dropsLarge
		}); err != nil {
			s.log.Warn("broken links can't be reported to the site", "unreachable", unreached, "error", err)
		}
	}
	return nil
}

// cannotLead reports whether this gateway can't connect to another one that is alive, or that one's writes fail.
func (s *ReplicatedSite) cannotLead(n metadata.NodeID) bool {
	name := s.Quorum.Image().NameOf(n)
	return slices.ContainsFunc(s.Gossip.Members(), func(m gossip.Member) bool {
		isUnreachable := m.Name == s.name && slices.Contains(m.Meta.Unreachable.List(), name)
		return isUnreachable || (m.Name == name && m.Meta.DiskFailed)
	})
}

// PeerSends reports whether a gateway is alive, and is sending records of an orphaned stream according to gossip.
func (s *ReplicatedSite) PeerSends(n metadata.NodeID, orphaned string) bool {
	name := s.Quorum.Image().NameOf(n)
	return slices.ContainsFunc(s.presentMembers(), func(m gossip.Member) bool {
		return m.Name == name && m.Meta.SendingOrphans&streamBits(orphaned) != 0
	})
}

// streamBits returns the value for gossip.Meta.SendingOrphans, where the names would not fit. If two streams share a bit,
// newer records may wait until both are drained.
func streamBits(streams ...string) (bits uint64) {
	for _, name := range streams {
		bits |= 1 << (crc32.ChecksumIEEE([]byte(name)) % 64)
	}
	return bits
}

// presentMembers returns the gateways that gossip considers alive, including this one.
func (s *ReplicatedSite) presentMembers() []gossip.Member {
	return slices.DeleteFunc(s.Gossip.Members(), func(m gossip.Member) bool { return !m.State.Present() || m.Meta.Leaving })
}

// membersToProbe returns the gateways to probe: those that don't respond to dials, those that local records
// are waiting for, and those at either end of a link that any gateway reports as faulty. A healthy site sends
// no probes.
func (s *ReplicatedSite) membersToProbe() []gossip.Member {
	present := s.presentMembers()
	image := s.Image()
	var names []string
	for _, p := range s.Forward.Status().Partitions {
		if state := image.Partition(p.Partition); state != nil {
			names = append(names, image.NamesOf(state.ISR)...)
		}
	}
	for _, m := range present {
		if reported := slices.Concat(m.Meta.Unreachable.List(), m.Meta.DropsLargePackets.List()); len(reported) > 0 {
			names = append(append(names, m.Name), reported...)
		}
	}
	return slices.DeleteFunc(present, func(m gossip.Member) bool {
		return m.Name == s.name || (!slices.Contains(names, m.Name) && !s.Port.NeedsProbe(m.Meta.Address))
	})
}

// stallsInterval is how often reportStalls runs. It is short, because the whole site waits for a stalled
// disk.
const stallsInterval = 250 * time.Millisecond

// slowFlush implements replica.Options.SlowFlush.
func (s *ReplicatedSite) slowFlush(n metadata.NodeID) time.Duration {
	name := s.Quorum.Image().NameOf(n)
	for _, m := range s.presentMembers() {
		if m.Name == name {
			return time.Duration(m.Meta.FlushSeconds) * time.Second
		}
	}
	return 0
}

// reportStalls publishes through gossip whether this gateway's disk is slow, stalled, failing or full, so that
// other gateways take over as leaders. It has its own goroutine, because run may block on the disk.
func (s *ReplicatedSite) reportStalls(ctx context.Context) error {
	for {
		stalls := s.Replicas.IsUnfitToLead(s.config.Internal.RebalanceAfter) || s.raft.FlushStalls()
		flush := max(s.store.FlushTime(), s.raft.FlushTime())
		_ = s.Gossip.UpdateMeta(func(m *gossip.Meta) { // errors are logged by run
			m.FlushSeconds = int(flush.Round(time.Second).Seconds())
			m.FlushStalls = stalls
			m.RaftFailing = s.raft.IsStuck()
			m.FullLanes = s.store.FullLanes()
			m.DiskLow = s.cfg.DiskQuota.IsLow()
		})
		s.updateFullDisks()
		if retry.Sleep(ctx, retry.UntilNext(stallsInterval)) != nil {
			return nil
		}
	}
}

// isLeftBehind reports whether this gateway can't store the site's metadata while another gateway can. In
// that state it won't learn of new leaders or assignments, so it must step down without being told to.
func (s *ReplicatedSite) isLeftBehind() bool {
	present := s.presentMembers()
	stuck := slices.ContainsFunc(present, func(m gossip.Member) bool { return m.Name == s.name && m.Meta.RaftFailing })
	return stuck && slices.ContainsFunc(present, func(m gossip.Member) bool { return !m.Meta.RaftFailing })
}

// PeersWithUplink returns how many other gateways are alive and say that their uplink has the given state.
func (s *ReplicatedSite) PeersWithUplink(state string) (n int) {
	for _, m := range s.Gossip.Members() {
		if m.Name != s.name && m.State == gossip.Alive && m.Meta.Uplink == state {
			n++
		}
	}
	return n
}
