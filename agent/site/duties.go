package site

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/gossip"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/replica"
	"cistern/segstore/replica/repair"
	"cistern/segstore/vfs"
)

// This file keeps a gateway and its site's metadata in step, in both directions. Each has its own goroutine, because
// a proposal can block, and the replicas must learn of a new leader even then.
//
// # From the site to the gateway
//
// run passes each committed image to the replicas and to the other parts (apply), and publishes this gateway's state
// through gossip. It also runs every checkInterval, with the same image, which retries whatever has failed.
//
// After a restart, Raft replays its log, so run sees old images first. Whatever leaves a lasting trace (saved cursors,
// audit records) must skip those, and recognizes them by Core.lastStop.
//
// # From the gateway to the site
//
// registrar proposes what the site lacks (updateSite): this gateway's registration, and the streams of its config.
// There is no queue of things to do. mustRegister and newStreams compare the present state with the image, so a failed
// proposal or a lost response is repaired in the next round.
//
// The replicas neither lead nor follow until this process has registered. A registration involves two numbers that are
// easily confused:
//
//   - The store incarnation is chosen by the gateway (storeIdentity). A higher one tells the site that the logs may
//     have lost their unsynced records. A lower one is rejected, which is how a restored disk is detected
//     (skipIncarnations).
//   - The incarnation is assigned by the site in response. It increases with a new store incarnation, and when a fenced
//     gateway returns, and it invalidates the requests of the previous one.
//
// "Incarnations" in gossip/controller/DESIGN.md says what each kind of registration does to ISRs and leaderships.

// checkInterval is how often the site is checked while its metadata does not change.
const checkInterval = time.Second

// run registers this gateway with its site, applies each metadata change to the replicas, creates missing
// streams, and publishes the gateway's state through gossip.
func (s *ReplicatedSite) run(ctx context.Context) error {
	changed, cancel := s.Quorum.Watch()
	defer cancel()
	wakeRegistrar := make(chan struct{}, 1)
	registering, stop := context.WithCancel(ctx)
	var registrar sync.WaitGroup
	defer registrar.Wait()
	defer stop()
	registrar.Go(func() { s.registrar(registering, wakeRegistrar) })
	tick := retry.NewTicker(checkInterval)
	defer tick.Stop()
	before := metadata.NewImage()
	for {
		if err := s.checkRole(); err != nil {
			return err
		}
		if s.raft.Removed() { // removed while this gateway was disconnected
			s.markRemoved()
		}
		if image := s.Quorum.Image(); image.Site != "" { // the site has formed
			// First, so that the replicas never mix the logs of two sites.
			if err := s.checkOwner(image.Site); err != nil {
				return err
			}
			s.apply(before, image)
			before = image
			if s.mustUpdateSite(image) {
				chans.Wake(wakeRegistrar)
			}
		}
		_ = s.Gossip.UpdateMeta(s.gossipUpdate()) // if it does not fit, the next round tries again
		s.Replicas.SetCutOff(!s.seesMajority())
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-s.reloaded:
		case <-tick.C:
		}
	}
}

// apply passes a metadata change on to this gateway's components.
func (s *ReplicatedSite) apply(before, image *metadata.Image) {
	s.noteArrivals(before, image)
	s.applyToReplicas(image)
	s.dropFenced(before, image) // after the replicas, so that the aborted requests are retried on the new leader
	for _, notify := range s.subscribers {
		notify(before, image)
	}
	if image != before {
		s.saveCursors(before)
		s.reportJoins(before, image)
	}
}

// reportJoins adds an audit record for each gateway that has become a member since before, or has replaced one. The
// Raft leader reports it, because an intruder would not report itself. So does the new gateway, because the
// leader may fail at that moment.
func (s *ReplicatedSite) reportJoins(before, image *metadata.Image) {
	if image.Index <= s.lastStop.Index {
		return // Raft is replaying its log after a restart
	}
	if before.Index < s.lastStop.Index { // otherwise the first image after a start would show all members as new
		before = s.lastStop
	}
	_, leads := s.Quorum.Leader()
	ownStore := s.cfg.storeName(&s.owner)
	for id, m := range image.Members {
		isNew := before.Members[id].StoreID != m.StoreID
		if isNew && (leads || m.StoreID == ownStore) {
			from, _, _ := net.SplitHostPort(m.Address)
			s.cfg.Audit.Add(audit.Record{Via: audit.ViaSitePort, Who: "gateway " + m.Name, From: from, Action: "site.join", Result: audit.OK})
		}
	}
}

// saveCursors saves the drain cursors that have changed since before. It reads them from the metadata that
// the replicas have applied.
func (s *ReplicatedSite) saveCursors(before *metadata.Image) {
	s.savingCursors.Lock()
	defer s.savingCursors.Unlock()
	if image := s.Replicas.Image(); !s.predatesLastStop(image) {
		s.cfg.saveCursors(before, image)
	}
}

// predatesLastStop reports whether image is an old one that Raft passes through after a restart. Its cursors must not
// replace the saved ones: if the logs were orphaned then, their records would be sent under other producer IDs.
//
// lastStop may include entries that were never committed, so its index counts only until this process has registered.
func (s *ReplicatedSite) predatesLastStop(image *metadata.Image) bool {
	return s.isFirstRegistration() && image.Index < s.lastStop.Index
}

// dropFenced aborts requests to and from gateways that were just fenced, which would otherwise have to time
// out.
func (s *ReplicatedSite) dropFenced(before, image *metadata.Image) {
	for id, was := range before.Members {
		m, isMember := image.Members[id]
		newlyFenced := !was.Fenced && (!isMember || m.Fenced)
		restarted := isMember && m.Incarnation != was.Incarnation
		if newlyFenced || restarted {
			s.peers.Drop(id)
		}
		if newlyFenced { // not after a restart: that would close the connections of the new process too
			s.server.Drop(was.Name)
		}
	}
}

// storeIdentity returns the store ID and incarnation with which this process registers. ready is false while
// the journal is in the failed state.
//
// The store incarnation increases with each start and each recovery of a failed journal, because after either,
// other gateways may have records that this one lacks. It has a random component, because a disk that was
// restored from an older image repeats its start count.
func (s *ReplicatedSite) storeIdentity() (r registration, ready bool) {
	stats := s.store.Stats()
	r.storeID = s.cfg.storeName(&s.owner)
	// The 12 random bits fill a StartStep, except for 4 bits that are left for the failures.
	r.storeIncarnation = s.starts*metadata.StartStep + s.random<<4 + uint64(stats.Failures) + s.skipped.Load()
	return r, !stats.Failed
}

// skipIncarnations raises the store incarnation above the last one in the site's metadata if this disk was
// restored from an older image. If the member is not fenced, another gateway is running from a copy of this
// disk, and nothing is changed.
func (s *ReplicatedSite) skipIncarnations() {
	want, _ := s.storeIdentity()
	m, ok := s.Quorum.Image().Member(s.name)
	restored := ok && m.StoreID == want.storeID && m.StoreIncarnation >= want.storeIncarnation
	if restored && m.Fenced {
		s.log.Warn("this disk was restored from an older image: the other gateways send the records that it lacks")
		s.skipped.Add(m.StoreIncarnation - want.storeIncarnation + 1)
	}
}

// mustUpdateSite reports whether this gateway has to register or create streams, and there is a Raft leader to
// accept the change.
func (s *ReplicatedSite) mustUpdateSite(image *metadata.Image) bool {
	if leader, _ := s.Quorum.Leader(); leader == "" {
		return false
	}
	return s.mustRegister() || len(s.newStreams(image)) > 0
}

// mustRegister reports whether this gateway has to register, for the first time or again. It also detects
// that the site has removed the gateway.
func (s *ReplicatedSite) mustRegister() bool {
	want, ready := s.storeIdentity()
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.registered
	// Read the image with mu held, because both run and registrar call this, and a stale image would look
	// like a removal.
	m, isMember := s.Quorum.Image().Members[last.node]
	switch {
	case isMember:
		s.joined = true
		s.removal.clear()
	case s.joined: // without joined, the image may only be older than the first registration
		// Registering again would undo the removal.
		s.markRemoved()
		return false
	}
	// This process has not registered yet, or its journal has failed and recovered since.
	storeChanged := last.storeID != want.storeID || last.storeIncarnation != want.storeIncarnation
	// A registration ends a fence. The fence of an earlier incarnation is already over, and the image lags. A later
	// incarnation counts, because another disk of this gateway may have registered after this one.
	fenced := isMember && m.Incarnation >= last.incarnation && m.Fenced
	// The site has assigned an incarnation that this process never heard of. Repeating the registration returns it.
	sameStore := m.StoreID == want.storeID && m.StoreIncarnation == want.storeIncarnation
	responseLost := isMember && m.Incarnation > last.incarnation && sameStore
	outdated := storeChanged || fenced || responseLost
	// A registration also carries these, which can change while the process runs.
	newlyRefusing := s.refusesClients.Load() && !last.refusesClients
	streamsChanged := !slices.Equal(last.streams, s.declaredStreams())
	hasNews := newlyRefusing || streamsChanged || last.backlog != s.backlogPolicy()
	return ready && (outdated || hasNews)
}

// markRemoved records that the site has removed this gateway.
func (s *ReplicatedSite) markRemoved() {
	isNew, err := s.removal.remove(s.ID(), s.raft.RemovedCleanly())
	if err != nil {
		s.log.Warn("the removal from the site can't be stored", "error", err)
	}
	if isNew {
		s.log.Error("this gateway was removed from the site: devices can't connect here any more; to join again, stop it, run `cistern site remove` without a name, and start it")
	}
}

// registrar calls updateSite for each signal on wake, until ctx is canceled. After a failure, run wakes it again in each
// round, so an error is logged only when it changes.
func (s *ReplicatedSite) registrar(ctx context.Context, wake <-chan struct{}) {
	lastError := ""
	for chans.Await(ctx, wake) == nil {
		err := s.updateSite(ctx)
		if errors.Is(err, metadata.ErrStaleIncarnation) {
			s.skipIncarnations()
		}
		if err != nil && ctx.Err() == nil && err.Error() != lastError {
			lastError = err.Error()
			s.log.Warn("this gateway can't register with the site yet; trying again", "error", err)
		}
		if err == nil {
			lastError = ""
		}
	}
}

// updateSite registers this gateway if necessary, and creates the streams that the site lacks.
func (s *ReplicatedSite) updateSite(ctx context.Context) error {
	if s.mustRegister() {
		s.awaitLeader(ctx)
		if err := s.register(ctx); err != nil {
			return err
		}
	}
	for _, c := range s.newStreams(s.Quorum.Image()) {
		_, err := s.Propose(ctx, createStream(c))
		// All gateways try this at once. If another was first, with different options, configDiffs reports that.
		if err != nil && !errors.Is(err, metadata.ErrNotAllowed) {
			return fmt.Errorf("create stream %q: %w", c.Name, err)
		}
	}
	return nil
}

// awaitLeader waits until gossip sees the Raft leader. Until then, the leader does not know that this gateway
// is alive again, and would fence it after each registration.
func (s *ReplicatedSite) awaitLeader(ctx context.Context) {
	changed, cancel := s.Gossip.Watch()
	defer cancel()
	for !s.seesLeader() {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(checkInterval): // the leader may have changed
		}
	}
}

// seesLeader reports whether gossip sees the Raft leader, or this gateway is the leader.
func (s *ReplicatedSite) seesLeader() bool {
	leader, self := s.Quorum.Leader()
	return self || slices.ContainsFunc(s.Gossip.Members(), func(m gossip.Member) bool {
		return m.Name == leader && (m.State == gossip.Alive || m.State == gossip.Suspect)
	})
}

// register proposes this gateway's registration, and then lets the replicas act in the incarnation that it got.
func (s *ReplicatedSite) register(ctx context.Context) error {
	c := s.config
	want, ready := s.storeIdentity()
	if !ready { // the journal has failed since mustRegister
		return nil
	}
	// Only the first registration reports a restore. What the replicas have acknowledged since then is on this disk.
	restored := s.skipped.Load() > 0 && s.isFirstRegistration()
	r := metadata.Register{Name: c.Gateway.Name, Address: s.Address, Zone: c.Site.Zone, Version: s.cfg.Version,
		StoreID: want.storeID, StoreIncarnation: want.storeIncarnation, Unclean: s.isUnclean(), Restored: restored,
		Orphans: s.owner.Orphans, Unreplicated: s.unreplicated(), Backlog: s.backlogPolicy()}
	want.backlog = r.Backlog
	r.Streams = s.declaredStreams()
	want.streams = r.Streams
	want.refusesClients = s.refusesClients.Load()
	if !want.refusesClients { // otherwise the other gateways take over its Kafka clients and bridges
		r.Kafka = c.Kafka.AdvertisedAddress(s.Address)
		for _, b := range c.Bridges {
			r.Bridges = append(r.Bridges, b.Name)
		}
	}
	result, err := s.Propose(ctx, metadata.Change{Register: &r})
	s.mu.Lock()
	s.registerErr = err
	s.mu.Unlock()
	if err != nil {
		return fmt.Errorf("register: %w", err)
	}
	// Not earlier: until the site knows of the restore, the next start has to detect it again.
	if err := s.cfg.saveStarts(want.storeIncarnation / metadata.StartStep); err != nil {
		s.log.Warn("this disk will count as restored at its next start too", "error", err)
	}
	isNewRun := putRun(s.store.State(), &r)
	if err := s.repairLost(); err != nil {
		return err
	}
	want.node = result.Node
	want.incarnation = result.Incarnation
	want.at = time.Now()
	s.mu.Lock()
	s.registered = want
	s.mu.Unlock()
	s.log.Info("registered with the site", "incarnation", want.incarnation)
	err = s.Replicas.Registered(want.node, want.incarnation)
	s.saveCursors(metadata.NewImage()) // new logs are filling now; without a cursor their records would get different producer IDs
	if isNewRun {
		_ = s.store.State().Sync(runsKey) // without it, a warning may need an operator; see withdrawReturned
	}
	return err
}

// isUnclean returns the value for metadata.Register.Unclean.
func (s *ReplicatedSite) isUnclean() bool {
	return slices.ContainsFunc(s.lost, func(id metadata.PartitionID) bool { return replica.MayHaveLostTail(s.store, id) })
}

// isFirstRegistration reports whether the site has not registered this process yet.
func (s *ReplicatedSite) isFirstRegistration() bool {
	_, incarnation := s.Registration()
	return incarnation == 0
}

// repairLost has the replicas fetch records that were lost on disk from other gateways. It is called after
// the registration has reported the affected partitions, and before this gateway follows a leader. If the
// gateway registered as unclean and no other replica is in sync or eligible, the partition has no leader
// until an operator elects one.
func (s *ReplicatedSite) repairLost() error {
	if len(s.lost) == 0 {
		return nil
	}
	if err := repair.MarkMissing(s.store, s.lost); err != nil {
		return err
	}
	s.log.Warn("the disk lost acknowledged records: this gateway fetches them from other replicas", "partitions", s.lost, "out_of_sync", s.isUnclean())
	s.lost = nil
	return s.store.ForgetUnclean()
}

// firstStreamsTimeout is how long a new site waits for bootstrap_expect gateways before it creates its first
// streams.
const firstStreamsTimeout = 30 * time.Second

// newStreams returns the configured streams that the site does not have. The first streams are held back
// until the site has bootstrap_expect gateways, so that their replicas are spread evenly. Because a gateway
// may have failed since the site formed, they are held back for at most firstStreamsTimeout.
func (s *ReplicatedSite) newStreams(image *metadata.Image) []metadata.StreamConfig {
	s.mu.Lock()
	hasWaited := !s.registered.at.IsZero() && time.Since(s.registered.at) > firstStreamsTimeout
	s.mu.Unlock()
	if len(image.Streams) == 0 && len(image.Members) < s.expect() && !hasWaited {
		return nil
	}
	return s.missingStreams(image)
}

// gossipUpdate returns a function that updates the state of this gateway in gossip. It reads the state beforehand,
// because gossip calls the function with its lock held, and CheckMajority calls into gossip.
func (s *ReplicatedSite) gossipUpdate() func(*gossip.Meta) {
	_, incarnation := s.Registration()
	uplink := s.uplink.UplinkState()
	// Only its own: gateways that repeated each other's warning would keep it alive forever.
	drainStopped := s.cfg.Health.HasOwn(api.DrainStopped)
	sendingOrphans := streamBits(s.uplink.SendingOrphans()...)
	deadLetters, _ := s.uplink.Unreplicated()
	free, _ := vfs.OS.Free(s.config.Gateway.Data) // 0 if unknown
	free = free >> diskFreeShift << diskFreeShift
	diskFailed := s.store.WritesFail()
	siteID := s.ID()
	noMajority := s.CheckMajority() != nil
	return func(m *gossip.Meta) {
		m.DrainStopped = drainStopped
		m.SendingOrphans = sendingOrphans
		m.NoMajority = noMajority
		m.HasDeadLetters = deadLetters > 0
		m.SiteID = siteID
		m.Incarnation = incarnation
		m.Uplink = uplink
		m.DiskFree = free
		m.DiskFailed = diskFailed
	}
}

// diskFreeShift rounds the free space down to a multiple of 256 MiB, so that the gossiped state does not
// change with every write.
const diskFreeShift = 28
