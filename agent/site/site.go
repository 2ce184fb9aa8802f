package site

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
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
	"cistern/segstore"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
	"cistern/segstore/replica/sitelog"
)

// Config configures a Site. The callbacks declared here are not called before Start.
type Config struct {
	Dir
	Version        string
	Started        time.Time     // when the process started
	ProposeTimeout time.Duration // for one metadata change

	OnChange    func(before, image *metadata.Image) // the replicas have applied image
	OnJoined    func(metadata.Member)               // see reportJoins
	OnEvacuated func()                              // an operator has evacuated this gateway
	Drain       func() DrainState
	Revision    func() int64 // revision of the site config in effect; 0 if there is none
	IsDiskLow   func() bool  // this gateway may soon have no space for its backlog; may be nil
	Changing    func() bool  // stream options may temporarily differ from the site's

	HasSiteConfig  bool        // the gateway started with one
	MayRollBack    bool        // the gateway started with a site config that is not committed yet
	RefusesClients func() bool // the gateway opens no listeners, because it can't run the site config

	OnInvited     func(to net.Addr)              // see invite.Host.OnSend
	UnsignedUsers func() (old, ignored []string) // see users.Store.Unsigned

	// These are used by Fitness, and must not block on the disk.
	RejectsForSpace func() bool   // the quotas reject the records of all devices here, since the disk is nearly full
	ListenerFault   func() string // the reason that devices can't connect to an MQTT listener, or ""
}

// DrainState is the state of this gateway's drain, which is gossiped to the other gateways; see gossip.Meta.
type DrainState struct {
	Uplink       string
	Stopped      bool
	DeadLettered int64 // records in its dead-letter queue
}

// Site is a gateway as a member of its site.
type Site struct {
	// These components are wired to the rest of the gateway. They don't change after Open.
	Quorum   metadata.Quorum
	Replicas *replica.Manager
	Logs     *sitelog.Logs
	Forward  forward.Journal

	// A standalone gateway has none of these.
	Port    *transport.Port
	Gossip  *gossip.Membership
	VIP     *vip.Manager // Start does not run it
	Address string       // address of the site port, for other gateways
	SaltKey []byte       // see users.Verifier

	backlog atomic.Value // the metadata.BacklogPolicy in effect

	cfg      Config
	config   *config.Config
	name     string // of this gateway
	store    *segstore.Store
	log      *slog.Logger
	raft     *quorum.Quorum // same as Quorum; nil on a standalone gateway
	keeper   *quorum.Keeper
	peers    *peer.Peers
	server   *peer.Server
	lastStop *metadata.Image // the metadata at the last shutdown
	removal  *removal
	contact  contact

	choice      *gossip.Choice // how the address was chosen; nil if it is set in the config
	fingerprint string         // of the site's newest key
	addressBook atomic.Pointer[AddressBook]
	firstExpect *int // the address book's Expect at startup
	invitations *invite.Host

	owner logOwner               // owner of the local logs; only used by run
	lost  []metadata.PartitionID // partitions with lost records not yet reported to the site; only used by registrar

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

	replicaError atomic.Value // string: the reason that a replica can't be stored locally, or ""
	isAnyDiskLow atomic.Bool
	fullDisks    atomic.Pointer[fullDisks]
	reached      atomic.Pointer[[]string] // gateways that responded to the latest probes of reportLinks
}

// registration identifies the logs and the process of this gateway in its site; see metadata.Register.
type registration struct {
	storeID          string
	storeIncarnation uint64
	node             metadata.NodeID
	incarnation      uint64 // assigned by the site
	at               time.Time
	backlog          metadata.BacklogPolicy
	refusesClients   bool // see Config.RefusesClients
}

// Open opens the ports and the quorum's file, and orphans any logs of another site. It does not start any
// component.
func Open(c Config) (*Site, error) {
	s := &Site{cfg: c, config: c.Config, name: c.Config.Gateway.Name, store: c.Store, log: c.Logger,
		random: rand.Uint64N(1 << 12), probing: map[metadata.NodeID]struct{}{}, exited: map[metadata.NodeID]uint64{}}
	s.replicaError.Store("")
	s.openBacklogPolicy()
	open := s.open
	if !c.Config.IsSite() {
		open = s.openStandalone
	}
	if err := open(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Site) open() error {
	c := &s.config.Site
	keys, err := sitekey.LoadAll(c.KeyFile)
	if err != nil {
		return err
	}
	s.SaltKey = keys[0].Salt()
	if s.Port, err = transport.Listen(c.Listen, keys[0], s.name, keys[1:]...); err != nil {
		return listen.Explain(listen.KeySitePort, err)
	}
	s.Port.Logger = s.log
	host, err := s.findAddresses(keys)
	if err != nil {
		return err
	}
	s.invitations = &invite.Host{Port: s.Port, Address: s.Address, Offer: s.offer, OnSend: s.cfg.OnInvited, Logger: s.log}
	gossipProfile, raftProfile := profiles(s.config, host)
	if err := s.openQuorum(raftProfile); err != nil {
		return err
	}
	if s.Gossip, err = gossip.New(gossip.Config{
		Name: s.name, Bind: c.Gossip, Advertise: host, Key: keys[0], Older: keys[1:], Join: c.Join, MDNS: c.MDNS, Site: s.config.Gateway.Site,
		Profile: gossipProfile, Logger: s.log, Busy: s.newActivity(), Remembered: func() []string { return s.addressBook.Load().addresses() },
		Meta: gossip.Meta{Address: s.Address, Zone: c.Zone, Version: s.cfg.Version, BootstrapExpect: s.expect(), SiteID: s.ID(), RareHeartbeats: s.allowsRareHeartbeats(),
			SegmentBytes: s.config.Internal.SegmentBytes, NeedsSiteConfig: s.cfg.HasSiteConfig || s.NeedsSiteConfig()},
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
	s.openReplicas(replica.Config{Peers: s.peers, MinInsync: controller.MinInsync, MaxReplicaLag: s.config.Internal.MaxReplicaLag, Slow: s.isSlow, Unreachable: s.isUnreachable, ScrubInterval: s.config.Internal.ScrubEvery})
	s.Forward = forward.New(forward.Config{
		Leader:    s.Replicas,
		Image:     s.Image,
		Changed:   s.Replicas.Watch,
		MinInsync: controller.MinInsync,
		Full:      s.isFull,
		Logger:    s.log,
	})
	s.server = &peer.Server{Service: s.Replicas, Logger: s.log}
	return nil
}

// findAddresses loads the addresses of the other gateways and sets this gateway's address. It returns the
// host part of that address.
func (s *Site) findAddresses(keys []sitekey.Key) (host string, err error) {
	c := s.config
	book := loadAddressBook(c.Gateway.Data, keys)
	s.addressBook.Store(&book)
	s.fingerprint, s.firstExpect = keys[0].Fingerprint(), book.Expect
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
func (s *Site) expect() int { return *cmp.Or(s.firstExpect, &s.config.Site.BootstrapExpect) }

// openQuorum opens the quorum's file, and orphans any logs of another site.
func (s *Site) openQuorum(profile quorum.Profile) (err error) {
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
	s.Quorum, s.lastStop = s.raft, s.raft.Hint()
	if err := s.claimLogs(); err != nil {
		return err
	}
	s.lost = slices.DeleteFunc(replica.Unclean(s.store), func(p metadata.PartitionID) bool { return metadata.IsGatewayLocal(p.Stream) })
	s.removal, err = newRemoval(s.store.State(), s.ID())
	return err
}

// newActivity returns a function that reports whether the journal was written to since its last call.
func (s *Site) newActivity() func() bool {
	var before int64
	return func() bool {
		now := s.store.Stats().Commits
		busy := now != before
		before = now
		return busy
	}
}

// allowsRareHeartbeats returns the value for quorum.Config.RareHeartbeats. With live_first, a gateway that
// drains for others must notice immediately when it is cut off; see uplink.CursorsConfig.LiveFirst.
func (s *Site) allowsRareHeartbeats() bool { return s.config.Uplink.Order != config.OrderLiveFirst }

// openReplicas creates the replica manager and the logs that readers use. The caller sets the fields of r
// that concern other gateways.
func (s *Site) openReplicas(r replica.Config) {
	r.Store, r.Controller, r.EffectiveConfig, r.Logger = s.store, s.Quorum, s.EffectiveConfig, s.log
	s.Replicas = replica.NewManager(r)
	s.Logs = sitelog.New(sitelog.Config{Replicas: s.Replicas, Peers: r.Peers, Logger: s.log})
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
		q.Heartbeat, q.Election, q.Lease = t, t, t
	}
	return g, q
}

func override[T comparable](value *T, by T) {
	var zero T
	if by != zero {
		*value = by
	}
}

// Start calls start for each component of the site. Each runs until its context is canceled.
func (s *Site) Start(start part.StartFunc) {
	if s.IsStandalone() {
		start(part.Replicas, s.Replicas.Run)
		start(part.Forwarder, s.Forward.Run)
		start(part.Site, s.runStandalone)
		return
	}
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
func (s *Site) runQuorum(ctx context.Context) error {
	err := s.raft.Run(ctx)
	switch {
	case errors.Is(err, quorum.ErrDiverged):
		return errors.Join(err, s.recordRollback(), s.restartWithoutLogs())
	case errors.Is(err, quorum.ErrShutdownTimeout):
		return nil
	}
	return err
}

// Await waits until the site has all streams that this gateway's routes lead to. A gateway that was removed also waits
// until it is a member again.
func (s *Site) Await(ctx context.Context) error {
	changed, cancel := s.Quorum.Watch()
	defer cancel()
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	logged := false
	for {
		missing, removed := s.missingStream(), s.removal.isRemoved()
		if missing == "" && !removed {
			return nil
		}
		if !logged && !removed {
			s.log.Info("waiting for the site before devices can connect", "stream", missing, "bootstrap_expect", s.expect())
			logged = true
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// missingStream returns the first stream for devices that the site does not have, or "" if it has all.
func (s *Site) missingStream() string {
	for _, r := range s.config.MQTT.Routes {
		if _, ok := s.Stream(r.Stream); !ok {
			return r.Stream
		}
	}
	if _, ok := s.Stream(metadata.CommandsStream); !ok && s.config.Downlink.Topic != "" { // a connection keeps the routes that it started with
		return metadata.CommandsStream
	}
	return ""
}

// Leave saves the drain cursors and hands over the partitions that this gateway leads. It waits up to limit
// for the site. The "site" component must have stopped, or it would register this gateway again.
func (s *Site) Leave(limit time.Duration) {
	if s.IsStandalone() {
		return
	}
	if image := s.Quorum.Image(); image.Site != "" && image.Site == s.owner.Site && !s.isReplayed(image) {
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

// Close closes the ports and the quorum's file. s may be nil.
func (s *Site) Close() error {
	if s == nil {
		return nil
	}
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
