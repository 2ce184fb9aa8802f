package site

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/agent/config"
	"cistern/agent/host/listen"
	"cistern/agent/part"
	"cistern/agent/site/invite"
	"cistern/bridge/kafka/peer"
	"cistern/gossip"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
	"cistern/gossip/vip"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
)

// ReplicatedSite is the [Membership] of a gateway with a [site] section. It replicates the metadata with Raft.
type ReplicatedSite struct {
	*Core

	// These don't change after Open.
	Port    *transport.Port
	Gossip  *gossip.Membership
	VIP     *vip.Manager // Start does not run it
	Address string       // address of the site port, for other gateways

	uplink      Uplink                                // see Start
	subscribers []func(before, image *metadata.Image) // see OnChange
	reloaded    chan struct{}                         // wakes run after ReloadStreams

	saltKey []byte
	raft    *quorum.Quorum // same as Quorum
	keeper  *quorum.Keeper
	peers   *peer.Peers
	server  *peer.Server
	removal *removal

	choice      *gossip.Choice // how the address was chosen; nil if it is set in the config
	fingerprint string         // of the site's newest key
	addressBook atomic.Pointer[AddressBook]
	firstExpect *int // the address book's Expect at startup
	invitations *invite.Host
	hasStandIn  bool // a listener started with a certificate that devices reject; see standInCertificate

	owner logOwner               // owner of the local logs; only used by run
	lost  []metadata.PartitionID // partitions with lost records not yet reported to the site; only used by registrar

	starts  uint64        // Dir.starts when this process started
	random  uint64        // part of the store incarnation; see storeIdentity
	skipped atomic.Uint64 // part of the store incarnation; see skipIncarnations

	mu          sync.Mutex
	registered  registration                 // the last one; zero before the first
	registerErr error                        // error of the last registration attempt; nil if it succeeded
	joined      bool                         // the site has had this process as a member
	lastArrival time.Time                    // see LastArrival
	probing     map[metadata.NodeID]struct{} // gateways that are being probed
	exited      map[metadata.NodeID]uint64   // incarnations whose exit has been logged

	savingCursors sync.Mutex // keeps an older cursor from overwriting a newer one

	refusesClients atomic.Bool
	isCatchingUp   atomic.Bool
	isAnyDiskLow   atomic.Bool
	fullDisks      atomic.Pointer[fullDisks]
	reached        atomic.Pointer[[]string] // gateways that responded to the latest probes of reportLinks
}

// registration identifies the logs and the process of this gateway in its site; see metadata.Register.
type registration struct {
	storeID          string
	storeIncarnation uint64
	node             metadata.NodeID
	incarnation      uint64 // assigned by the site
	at               time.Time
	backlog          metadata.BacklogPolicy
	streams          []string // see declaredStreams
	refusesClients   bool     // see RefuseClients
}

func openReplicated(core *Core) (*ReplicatedSite, error) {
	s := &ReplicatedSite{Core: core, starts: core.cfg.starts(), random: rand.Uint64N(1 << 12),
		probing: map[metadata.NodeID]struct{}{}, exited: map[metadata.NodeID]uint64{}, reloaded: make(chan struct{}, 1)}
	if err := s.open(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *ReplicatedSite) open() error {
	c := &s.config.Site
	keys, err := sitekey.LoadAll(c.KeyFile)
	if err != nil {
		return err
	}
	s.saltKey = keys[0].Salt()
	if s.Port, err = transport.Listen(c.Listen, keys[0], s.name, keys[1:]...); err != nil {
		return listen.Explain(listen.KeySitePort, err)
	}
	s.Port.Logger = s.log
	host, err := s.findAddresses(keys)
	if err != nil {
		return err
	}
	s.invitations = &invite.Host{Port: s.Port, Address: s.Address, Offer: s.offer, OnSend: s.auditInvited, Logger: s.log}
	s.hasStandIn = standInCertificate(s.config) != ""
	gossipProfile, raftProfile := profiles(s.config, host)
	if err := s.openQuorum(raftProfile); err != nil {
		return err
	}
	if s.Gossip, err = gossip.New(gossip.Config{
		Name: s.name, Bind: c.Gossip, Advertise: host, Key: keys[0], Older: keys[1:], Join: c.Join, MDNS: c.MDNS, Site: s.config.Gateway.Site,
		SiteHost: gossip.SiteHost{Name: s.config.VIPName(), VIP: c.VIP().Addr(), Serves: s.servesDevices},
		Profile:  gossipProfile, Logger: s.log, Busy: s.newActivity(), Remembered: func() []string { return s.addressBook.Load().addresses() },
		Meta: gossip.Meta{Address: s.Address, Zone: c.Zone, Version: s.cfg.Version, BootstrapExpect: s.expect(), SiteID: s.ID(), RareHeartbeats: s.allowsRareHeartbeats(),
			SegmentBytes: s.config.Internal.SegmentBytes, StoreBytes: s.storeBytes,
			NeedsSiteConfig: s.cfg.SiteConfig.State().Current.HasOptions() || s.NeedsSiteConfig()},
	}); err != nil {
		return listen.Explain(listen.KeyGossip, err)
	}
	policy := controller.DefaultPolicy()
	policy.RebalanceAfter = s.config.Internal.RebalanceAfter
	override(&policy.ReplaceAfter, s.config.Internal.ReplaceAfter)
	override(&policy.DrainAfter, s.config.Internal.DrainAfter)
	override(&policy.DrainBackAfter, s.config.Internal.DrainBackAfter)
	s.keeper = &quorum.Keeper{Quorum: s.raft, Members: s.Gossip.Members, Changed: s.Gossip.Watch, Policy: policy, Logger: s.log}
	s.VIP = vip.New(vip.Config{Name: s.name, Prefix: c.VIP(), Site: s, Transport: s.Gossip, Logger: s.log})
	s.peers = peer.New(peer.Config{Name: s.name, Dial: s.Port.Dial, OnReset: s.checkPeer, CheckLarge: s.checkPeerSegments, Logger: s.log})
	s.openReplicas(replica.Config{
		Peers:         s.peers,
		MinInsync:     controller.MinInsync,
		MaxReplicaLag: s.config.Internal.MaxReplicaLag,
		SlowFlush:     s.slowFlush,
		CannotLead:    s.cannotLead,
		ScrubInterval: s.config.Internal.ScrubEvery,
	})
	s.Forward = forward.New(forward.Config{Leader: s.Replicas, Image: s.Image, MinInsync: controller.MinInsync, Full: s.isFull, FindLatest: s.findLatest, Logger: s.log})
	s.server = &peer.Server{Service: s.Replicas, Logger: s.log}
	return nil
}

// findAddresses loads the addresses of the other gateways and sets this gateway's address. It returns the
// host part of that address.
func (s *ReplicatedSite) findAddresses(keys []sitekey.Key) (host string, err error) {
	c := s.config
	book := loadAddressBook(c.Gateway.Data, keys)
	s.addressBook.Store(&book)
	s.fingerprint = keys[0].Fingerprint()
	s.firstExpect = book.Expect
	if host, s.choice, err = Host(c); err != nil {
		return "", err
	}
	if s.choice != nil {
		s.log.Info("chose the address for other gateways; advertise in [site] names another", "address", s.choice.String(), "alternatives", s.choice.Others)
	}
	_, number, err := net.SplitHostPort(s.Port.Addr().String())
	s.Address = net.JoinHostPort(host, number)
	return host, err
}

// expect returns the number of gateways that form a site with this one, or 0 if it must not form one.
func (s *ReplicatedSite) expect() int { return *cmp.Or(s.firstExpect, &s.config.Site.BootstrapExpect) }

// openQuorum opens the quorum's file, and orphans any logs of another site.
func (s *ReplicatedSite) openQuorum(profile quorum.Profile) (err error) {
	if err := s.cfg.forgetPreviousName(); err != nil {
		return err
	}
	if err := s.changeRole(); err != nil {
		return err
	}
	if s.raft, err = quorum.Open(quorum.Config{
		Dir: s.cfg.quorumDir(), Name: s.name, Address: s.Address, Port: s.Port, Profile: profile, Logger: s.log, RareHeartbeats: s.allowsRareHeartbeats(),
	}); err != nil {
		return err
	}
	s.Quorum = s.raft
	s.lastStop = s.raft.Hint()
	if err := s.claimLogs(); err != nil {
		return err
	}
	s.lost = slices.DeleteFunc(replica.Unclean(s.store), func(p metadata.PartitionID) bool { return metadata.IsGatewayLocal(p.Stream) })
	s.removal, err = newRemoval(s.store.State(), s.ID())
	return err
}

// newActivity returns a function that reports whether the journal was written to since its last call.
func (s *ReplicatedSite) newActivity() func() bool {
	var before int64
	return func() bool {
		now := s.store.Stats().Commits
		busy := now != before
		before = now
		return busy
	}
}

// allowsRareHeartbeats returns the value for quorum.Config.RareHeartbeats. With live_first, a gateway that
// drains for others must notice immediately when it is cut off; see uplink.Cursors.IsCutOff.
func (s *ReplicatedSite) allowsRareHeartbeats() bool {
	return s.config.Uplink.Order != config.OrderLiveFirst
}

// profiles returns the gossip and Raft timings for the type of host's network interface.
func profiles(c *config.Config, host string) (gossip.Profile, quorum.Profile) {
	g, wireless := gossip.ProfileFor(host)
	q := quorum.Wired()
	if wireless {
		q = quorum.Wifi()
	}
	override(&g.ProbeInterval, c.Internal.ProbeInterval)
	override(&g.ProbeTimeout, c.Internal.ProbeTimeout)
	if t := c.Internal.RaftHeartbeat; t > 0 {
		q.Heartbeat = t
		q.Election = t
		q.Lease = t
	}
	return g, q
}

func override[T comparable](value *T, by T) {
	var zero T
	if by != zero {
		*value = by
	}
}

// KeyFingerprint returns the fingerprint of the site's newest key.
func (s *ReplicatedSite) KeyFingerprint() string { return s.fingerprint }

// SaltKey returns the value for users.Verifier.SaltKey, which all gateways of a site share.
func (s *ReplicatedSite) SaltKey() []byte { return s.saltKey }

// OnChange subscribes to the metadata that the quorum commits. notify is called after the replicas have applied image,
// and also periodically. Call OnChange before Start.
func (s *ReplicatedSite) OnChange(notify func(before, image *metadata.Image)) {
	s.subscribers = append(s.subscribers, notify)
}

// Start calls start for each component of the site. Each runs until its context is canceled. The other gateways are
// kept informed about uplink.
func (s *ReplicatedSite) Start(start part.StartFunc, uplink Uplink) {
	s.uplink = uplink
	start(part.SitePort, s.Port.Run)
	start(part.Quorum, s.runQuorum)
	start(part.Gossip, s.Gossip.Run)
	start(part.Keeper, s.keeper.Run)
	start(part.Peers, s.peers.Run)
	start(part.Replicas, s.Replicas.Run)
	start(part.PeerServer, func(ctx context.Context) error {
		return s.server.Serve(ctx, peerListener{s.Port.Listener(peer.Protocol), s.peerClosed})
	})
	start(part.Forwarder, s.Forward.Run)
	start(part.Site, s.run)
	start(part.Addresses, s.maintainAddressBook)
	start(part.DiskStalls, s.reportStalls)
	start(part.Links, s.reportLinks)
	start(part.Losses, s.reportLosses)
}

// runQuorum runs the quorum. It is not an error if Raft does not stop in time, because all agreed changes are
// on disk.
func (s *ReplicatedSite) runQuorum(ctx context.Context) error {
	err := s.raft.Run(ctx)
	switch {
	case errors.Is(err, quorum.ErrDiverged):
		return errors.Join(err, s.recordRollback(), s.restartWithoutLogs())
	case errors.Is(err, quorum.ErrShutdownTimeout):
		return nil
	}
	return err
}

// Leave saves the drain cursors and hands over the partitions that this gateway leads. It waits up to limit
// for the site. The "site" component must have stopped, or it would register this gateway again.
func (s *ReplicatedSite) Leave(limit time.Duration) {
	if image := s.Quorum.Image(); image.Site != "" && image.Site == s.owner.Site && !s.predatesLastStop(image) {
		s.cfg.saveCursors(metadata.NewImage(), image)
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	node, incarnation := s.Registration()
	if leader, _ := s.Quorum.Leader(); incarnation == 0 || leader == "" {
		return
	}
	if s.onlyVoter() == s.name && len(s.Image().Members) > 1 {
		return // a standby can't continue without it, and it must be able to restart without the standby
	}
	fence := metadata.Fence{Node: node, Incarnation: incarnation}
	if _, err := s.Propose(ctx, metadata.Change{Fence: &fence}); err != nil {
		s.log.Warn("leaderships could not be handed over before stopping", "error", err)
	}
}

// Close closes the ports and the quorum's file.
func (s *ReplicatedSite) Close() error {
	var errs []error
	if s.Gossip != nil {
		errs = append(errs, s.Gossip.Close())
	}
	if s.raft != nil {
		errs = append(errs, s.raft.Close())
	}
	if s.Port != nil {
		s.Port.Close()
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("site: %w", err)
	}
	return nil
}
