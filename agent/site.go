package agent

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

	"cistern/agent/centre"
	"cistern/agent/config"
	"cistern/agent/invite"
	"cistern/agent/listen"
	"cistern/bridge/peer"
	"cistern/gossip"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/gossip/port"
	"cistern/gossip/quorum"
	"cistern/gossip/sitekey"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
	"cistern/segstore/replica/sitelog"
	"cistern/segstore/table"
)

// site has the parts that a gateway needs only if it has a site.
type site struct {
	a        *Agent
	address  string // of the site port, for other gateways
	port     *port.Port
	quorum   *quorum.Quorum
	gossip   *gossip.Membership
	keeper   *quorum.Keeper
	peers    *peer.Peers
	server   *peer.Server
	replicas *replica.Manager
	logs     *sitelog.Logs
	forward  *forward.Forwarder
	users    *siteUsers
	saltKey  []byte // see users.Verifier
	cursors  *centre.Cursors
	lastStop *metadata.Image // the metadata at the last stop
	removal  *removal

	choice      *gossip.Choice // of the address; nil if the configuration names it
	fingerprint string         // of the site's newest key
	memory      atomic.Pointer[SiteMemory]
	firstExpect *int // SiteMemory.Expect at the start
	invitations *invite.Host

	parkedSessions *table.Table // see session.Config.Parked
	contact        contact

	ownStreams map[string]metadata.StreamConfig // in this gateway's configuration, by name

	owner logOwner               // of the logs here; only run uses it
	lost  []metadata.PartitionID // partitions whose lost records are not reported to the site yet; only the registrar uses it

	random  uint64        // part of the store incarnation; see storeIdentity
	skipped atomic.Uint64 // part of the store incarnation; see skipIncarnations

	mu         sync.Mutex
	registered registration                 // the last one; zero before the first
	refused    error                        // of the last attempt to register; nil if it succeeded
	joined     bool                         // the site has had this process as a member
	probing    map[metadata.NodeID]struct{} // gateways that are being probed
	ended      map[metadata.NodeID]uint64   // incarnations whose end was logged

	replicaError atomic.Value // string: why a replica can't be stored here; "" if all are
}

// registration identifies the logs and the process of this gateway in its site; see metadata.Register.
type registration struct {
	storeID          string
	storeIncarnation uint64
	node             metadata.NodeID
	incarnation      uint64 // from the site
	at               time.Time
}

// openSite makes the parts of a site, if there is one.
func (a *Agent) openSite() error {
	if !a.config.IsSite() {
		return nil
	}
	c := &a.config.Site
	keys, err := sitekey.LoadAll(c.KeyFile)
	if err != nil {
		return err
	}
	s := &site{a: a, random: rand.Uint64N(1 << 12), probing: map[metadata.NodeID]struct{}{}, ended: map[metadata.NodeID]uint64{}, ownStreams: map[string]metadata.StreamConfig{}}
	for _, own := range a.config.Streams {
		s.ownStreams[own.Name] = own
	}
	s.replicaError.Store("")
	s.saltKey = keys[0].Salt()
	a.site = s
	if s.port, err = port.Listen(c.Listen, keys[0], a.config.Gateway.Name, keys[1:]...); err != nil {
		return listen.Explain(listen.KeySitePort, err)
	}
	s.port.Logger = a.log
	host, err := s.findAddresses(keys)
	if err != nil {
		return err
	}
	s.invitations = &invite.Host{Port: s.port, Address: s.address, Offer: s.offer, Logger: a.log}
	gossipProfile, raftProfile := profiles(c, host)
	if err := s.openQuorum(raftProfile); err != nil {
		return err
	}
	if s.gossip, err = gossip.New(gossip.Config{
		Name: a.config.Gateway.Name, Bind: c.Gossip, Advertise: host, Key: keys[0], Older: keys[1:], Join: c.Join, MDNS: c.MDNS, Site: a.config.Gateway.Site,
		Profile: gossipProfile, Logger: a.log, Busy: a.newActivity(), Remembered: func() []string { return s.memory.Load().addresses() },
		Meta: gossip.Meta{Address: s.address, Zone: c.Zone, Version: a.version, Expect: s.expect(), Formed: s.quorum.Site(), RareHeartbeats: a.allowsRareHeartbeats(),
			SegmentBytes: a.config.Storage.SegmentBytes},
	}); err != nil {
		return listen.Explain(listen.KeyGossip, err)
	}
	policy := controller.DefaultPolicy()
	policy.ReplaceAfter, policy.RebalanceAfter = c.ReplaceAfter, c.RebalanceAfter
	override(&policy.DrainAfter, c.Timing.DrainAfter)
	override(&policy.DrainBackAfter, c.Timing.DrainBackAfter)
	s.keeper = &quorum.Keeper{Quorum: s.quorum, Members: s.gossip.Members, Changed: s.gossip.Watch, Policy: policy, Logger: a.log}
	s.openReplicas()
	return nil
}

// findAddresses reads the addresses of the other gateways, and sets that of this one. It returns its host.
func (s *site) findAddresses(keys []sitekey.Key) (host string, err error) {
	c := &s.a.config
	memory := loadSiteMemory(c.Gateway.Data, keys)
	s.memory.Store(&memory)
	s.fingerprint, s.firstExpect = keys[0].Fingerprint(), memory.Expect
	if host, s.choice, err = SiteHost(c); err != nil {
		return "", err
	}
	if s.choice != nil {
		s.a.log.Info("chose the address for other gateways; advertise in [site] names another", "address", s.choice.String(), "not", s.choice.Others)
	}
	_, number, err := net.SplitHostPort(s.port.Addr().String())
	s.address = net.JoinHostPort(host, number)
	return host, err
}

// expect returns the number of gateways that form a site with this one, or 0 if it must not form one.
func (s *site) expect() int { return *cmp.Or(s.firstExpect, &s.a.config.Site.BootstrapExpect) }

// openQuorum opens the quorum's file, and sets logs of another site aside.
func (s *site) openQuorum(profile quorum.Profile) (err error) {
	a := s.a
	if err := a.forgetFormerName(); err != nil {
		return err
	}
	if s.quorum, err = quorum.Open(quorum.Config{
		Dir: a.quorumDir(), Name: a.config.Gateway.Name, Address: s.address, Port: s.port, Profile: profile, Logger: a.log, RareHeartbeats: a.allowsRareHeartbeats(),
	}); err != nil {
		return err
	}
	s.lastStop = s.quorum.Hint()
	if err := s.claimLogs(); err != nil {
		return err
	}
	s.lost = slices.DeleteFunc(replica.Unclean(a.store), func(p metadata.PartitionID) bool { return metadata.IsForeign(p.Stream) })
	s.removal, err = newRemoval(a.store.State(), s.quorum.Site())
	return err
}

// newActivity returns a function that reports whether the journal was written to since its last call.
func (a *Agent) newActivity() func() bool {
	var before int64
	return func() bool {
		now := a.store.Stats().Commits
		isBusy := now != before
		before = now
		return isBusy
	}
}

// allowsRareHeartbeats returns quorum.Config.RareHeartbeats. With live_first, a gateway that drains for others has to
// notice at once that it is cut off; see centre.Config.LiveFirst.
func (a *Agent) allowsRareHeartbeats() bool { return a.config.Uplink.Order != config.OrderLiveFirst }

// openReplicas makes the parts that replicate records.
func (s *site) openReplicas() {
	a := s.a
	s.peers = peer.New(peer.Config{Name: a.config.Gateway.Name, Dial: s.port.Dial, OnReset: s.checkPeer, CheckLarge: s.checkLarge, Logger: a.log})
	s.replicas = replica.NewManager(replica.Config{
		Store: a.store, Peers: s.peers, Controller: s.quorum, MinInsync: controller.MinInsync, Settings: s.settingsHere,
		ReplicaLagMax: a.config.Site.ReplicaLagMax, Slow: s.isSlow, Unreached: s.isUnreached, ScrubEvery: a.config.Storage.ScrubEvery, Logger: a.log,
	})
	s.logs = sitelog.New(sitelog.Config{Replicas: s.replicas, Peers: s.peers, Logger: a.log})
	s.server = &peer.Server{Service: s.replicas, Logger: a.log}
	s.forward = forward.New(forward.Config{
		Store: a.store, Leader: s.replicas, Image: s.image, Changed: s.replicas.Watch, MinInsync: s.minInsync, Logger: a.log,
		Policy: forward.Policy{ParkAfter: a.config.Site.ParkAfter},
	})
	s.cursors = centre.NewCursors(centre.Config{
		Store: a.store, Replicas: s.replicas, Quorum: s.quorum, Propose: s.propose, Settings: s.settingsHere, Logger: a.log,
		Add: a.addDrain, Remove: func(p metadata.PartitionID) <-chan struct{} { return a.drain.Remove(p) },
		LiveFirst: a.config.Uplink.Order == config.OrderLiveFirst,
	})
}

// minInsync returns the number of gateways that must have a record of a partition before it is confirmed. It returns 2
// for unknown partitions, and for tables: these would not show a parked record.
func (s *site) minInsync(id metadata.PartitionID) int {
	image := s.image()
	p := image.Partition(id)
	if p == nil || metadata.IsTable(id.Stream) {
		return 2
	}
	return controller.MinInsync(image.Streams[id.Stream].Config, p.Settled())
}

// profiles returns the timings of gossip and raft for the configured kind of network, or that of the host's interface. Timings
// in the configuration override them.
func profiles(c *config.Site, host string) (gossip.Profile, quorum.Profile) {
	name, g := gossip.ProfileOf(host)
	switch c.Profile {
	case config.ProfileWired:
		name, g = c.Profile, gossip.Wired()
	case config.ProfileWiFi:
		name, g = c.Profile, gossip.Wifi()
	}
	q := quorum.Wired()
	if name == config.ProfileWiFi {
		q = quorum.Wifi()
	}
	t := &c.Timing
	override(&g.ProbeInterval, t.ProbeInterval)
	override(&g.ProbeTimeout, t.ProbeTimeout)
	override(&g.SuspicionMult, t.SuspicionMult)
	override(&g.SuspicionMaxMult, t.SuspicionMaxMult)
	override(&g.GossipInterval, t.GossipInterval)
	override(&q.Heartbeat, t.RaftHeartbeat)
	override(&q.Election, t.RaftElection)
	override(&q.Lease, t.RaftLease)
	q.Lease = min(q.Lease, q.Heartbeat)
	return g, q
}

func override[T comparable](value *T, by T) {
	var zero T
	if by != zero {
		*value = by
	}
}

// start starts the site's parts.
func (s *site) start(parts *supervisor) {
	parts.start("site port", s.port.Run)
	parts.start("quorum", s.runQuorum)
	parts.start("gossip", s.gossip.Run)
	parts.start("keeper", s.keeper.Run)
	parts.start("peers", s.peers.Run)
	parts.start("replicas", s.replicas.Run)
	parts.start("peer server", func(ctx context.Context) error {
		return s.server.Serve(ctx, peerListener{s.port.Listener(peer.Protocol), s.peerClosed})
	})
	parts.start("forwarder", s.forward.Run)
	parts.start("site", s.run)
	parts.start("addresses", s.remember)
	parts.start("card", s.reportStalls)
	parts.start("links", s.reportLinks)
}

// runQuorum runs the quorum. If raft does not stop in time that is no error, since all agreed changes are on flash.
func (s *site) runQuorum(ctx context.Context) error {
	err := s.quorum.Run(ctx)
	switch {
	case errors.Is(err, quorum.ErrDiverged):
		return errors.Join(err, s.restartWithoutLogs())
	case errors.Is(err, quorum.ErrNotEnded):
		return nil
	}
	return err
}

// image returns the site's latest known metadata. After a start without a majority, that is the one of the last stop.
func (s *site) image() *metadata.Image {
	if i := s.quorum.Image(); i.Index >= s.lastStop.Index {
		return i
	}
	return s.lastStop
}

// stream returns the site's configuration of a stream, with this gateway's retention.
func (s *site) stream(name string) (metadata.StreamConfig, bool) {
	if st := s.image().Streams[name]; st != nil {
		return s.settingsHere(st.Config), true
	}
	return metadata.StreamConfig{}, false
}

// settingsHere returns the settings with which this gateway stores a stream of the site. It deletes records only if the
// site's settings and its own configuration allow that. Otherwise the thief of a card could delete records that are not at
// the centre, since his gateway can change the site's settings. If the configuration does not have the stream, the settings
// from before the change count instead.
func (s *site) settingsHere(c metadata.StreamConfig) metadata.StreamConfig {
	own, ok := s.ownStreams[c.Name]
	if !ok {
		own, ok = s.a.store.Stream(c.Name)
	}
	if !ok || metadata.IsReserved(c.Name) {
		return c
	}
	return c.Safest(own)
}

// partitionsHere returns the partitions of a stream for records that arrive at this gateway; nil stands for all.
func (s *site) partitionsHere(stream string) []int32 {
	image := s.image()
	st := image.Streams[stream]
	if st == nil {
		return nil
	}
	m, _ := image.Member(s.a.config.Gateway.Name) // before the registration its ID is 0, which no partition prefers
	return st.PartitionsAt(m.ID)
}

// await waits until the site has all streams that this gateway's routes lead to. A gateway that was removed also waits
// until it is a member again.
func (s *site) await(ctx context.Context) error {
	changed, cancel := s.quorum.Watch()
	defer cancel()
	tick := time.NewTicker(siteInterval)
	defer tick.Stop()
	isLogged := false
	for {
		missing, isRemoved := s.missingStream(), s.removal.isRemoved()
		if missing == "" && !isRemoved {
			return nil
		}
		if !isLogged && !isRemoved {
			s.a.log.Info("waiting for the site before devices can connect", "stream", missing, "bootstrap_expect", s.expect())
			isLogged = true
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// missingStream returns the first stream of a route that the site does not have, or "" if it has all.
func (s *site) missingStream() string {
	for _, r := range s.a.config.MQTT.Routes {
		if _, ok := s.stream(r.Stream); !ok {
			return r.Stream
		}
	}
	return ""
}

// probeTimeout is the timeout for a probe of another gateway.
const probeTimeout = time.Second

var proposeTimeout = 5 * time.Second

// propose proposes a change of the site's metadata, and waits until it is applied. If there is no majority, the error has
// a cure.
func (s *site) propose(ctx context.Context, c metadata.Change) (metadata.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	c.At = time.Now().UnixMilli()
	r, err := s.quorum.Propose(ctx, c)
	switch {
	case err == nil:
		err = r.Err()
	case errors.Is(err, quorum.ErrNoLeader):
		err = cmp.Or(s.checkMajority(), err)
	}
	return r, err
}

// checkPeer is called when another gateway has closed or refused a connection. If its process has ended, checkPeer fences
// it at once. Gossip would take longer to notice that.
func (s *site) checkPeer(to metadata.Member, _ error) {
	s.mu.Lock()
	_, busy := s.probing[to.ID]
	s.probing[to.ID] = struct{}{}
	s.mu.Unlock()
	if busy {
		return
	}
	go func() {
		defer func() {
			s.mu.Lock()
			delete(s.probing, to.ID)
			s.mu.Unlock()
		}()
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		defer cancel()
		if err := s.gossip.Probe(ctx, to.Name); !errors.Is(err, gossip.ErrRefused) {
			return
		}
		level := s.endedLevel(to)
		s.a.log.Log(ctx, level, "a gateway's process has ended", "gateway", to.Name, "incarnation", to.Incarnation)
		s.quorum.Suspect(to.Name)
		if m := s.quorum.Image().Members[to.ID]; m.Fenced || m.Incarnation != to.Incarnation {
			return
		}
		if _, err := s.propose(context.Background(), metadata.Change{Fence: &metadata.Fence{Node: to.ID, Incarnation: to.Incarnation}}); err != nil && !errors.Is(err, metadata.ErrStaleIncarnation) {
			s.a.log.Log(ctx, level, "a gateway whose process has ended can't be fenced yet", "gateway", to.Name, "error", err)
		}
	}()
}

// endedLevel returns the log level for the end of a gateway's process. Without a majority the gateway can't be fenced, and
// is probed again every few seconds. Only the first time is a warning.
func (s *site) endedLevel(to metadata.Member) slog.Level {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended[to.ID] == to.Incarnation {
		return slog.LevelDebug
	}
	s.ended[to.ID] = to.Incarnation
	return slog.LevelWarn
}

// leave hands over the partitions that this gateway leads, before it stops.
func (s *site) leave(ctx context.Context) {
	s.mu.Lock()
	r := s.registered
	s.mu.Unlock()
	if leader, _ := s.quorum.Leader(); r.incarnation == 0 || leader == "" {
		return
	}
	if _, err := s.propose(ctx, metadata.Change{Fence: &metadata.Fence{Node: r.node, Incarnation: r.incarnation}}); err != nil {
		s.a.log.Warn("leaderships could not be handed over before stopping", "error", err)
	}
}

// close closes the parts that openSite has made.
func (s *site) close() error {
	var errs []error
	if s.gossip != nil {
		errs = append(errs, s.gossip.Close())
	}
	if s.quorum != nil {
		errs = append(errs, s.quorum.Close())
	}
	if s.port != nil {
		s.port.Close()
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("site: %w", err)
	}
	return nil
}

// BootAt implements clock.Site.
func (s *site) BootAt(name string) (int64, bool) {
	c, ok := s.image().Clocks[name]
	return c.BootAt, ok
}

// PutBoot implements clock.Site.
func (s *site) PutBoot(ctx context.Context, name string, at int64) error {
	s.mu.Lock()
	r := s.registered
	s.mu.Unlock()
	if r.incarnation == 0 {
		return errors.New("this gateway is not registered with the site yet")
	}
	_, err := s.propose(ctx, metadata.Change{PutClock: &metadata.PutClock{Boot: name, Node: r.node, BootAt: at}})
	return err
}
