package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica/repair"
)

// Limits and defaults for a [Manager].
const (
	DefaultMaxReplicaLag = 2 * time.Second
	MaxFetchWait         = 5 * time.Second // how long a leader may hold an idle follower's request
	MaxFetchBytes        = 4 << 20         // maximum size of the records in one response
	maxAlters            = 32              // maximum number of ISR change requests in flight
	alterTimeout         = 5 * time.Second
	tickInterval         = 250 * time.Millisecond
)

// Controller decides on ISR changes and elections. It is implemented by Quorum in package gossip/quorum.
type Controller interface {
	Propose(ctx context.Context, c metadata.Change) (metadata.Result, error)
}

// Config configures a [Manager].
type Config struct {
	Store      *segstore.Store
	Peers      Peers
	Controller Controller
	// MinInsync returns how many replicas must be in sync, given a stream's config and its number of
	// replicas.
	MinInsync func(c metadata.StreamConfig, replicas int) int
	// EffectiveConfig maps a stream's site-wide config to the one this gateway stores the stream with. If it is nil,
	// the site-wide config is used unchanged.
	EffectiveConfig func(metadata.StreamConfig) metadata.StreamConfig
	MaxReplicaLag   time.Duration
	SlowFlush       func(metadata.NodeID) time.Duration // see Options
	CannotLead      func(metadata.NodeID) bool          // see Options
	ScrubInterval   time.Duration                       // how long one scrub of all replicas takes; 0 disables scrubbing
	// Standalone is set on a standalone gateway, which can never have followers. Its logs are not replicated,
	// MinInsync is ignored, and Peers may be nil.
	Standalone bool
	Logger     *slog.Logger
}

// Manager runs the replication protocol for every partition that has a replica on this gateway. It connects
// the [Partition] state machines to the journal, the other gateways and the controller.
//
// The lock order is applying, Manager.mu, localReplica.mu, and then the log's own locks. Changes are never
// proposed, and appends never completed, while Manager.mu or localReplica.mu is held.
type Manager struct {
	cfg     Config
	log     *slog.Logger
	start   time.Time
	alters  chan struct{} // semaphore that limits ISR changes in flight
	stopped chan struct{} // closed when Run stops
	busy    chan struct{} // signaled when a replica stops being quiescent

	sharing    logSharing
	roleLevel  slog.Level               // at which changes of leader, epoch and role are logged
	committers map[string]laneCommitter // by lane
	fetches    sessions[FetchPartition] // sessions of followers
	reads      sessions[ReadPartition]  // sessions of gateways with subscribers

	applying sync.Mutex        // serializes Apply
	applied  *metadata.Image   // the last applied image, or nil if it must be applied again
	checked  map[string]uint64 // stream IDs already verified by checkStream, by name

	mu          sync.RWMutex
	self        metadata.NodeID // NoNode until Registered is called
	incarnation uint64
	image       *metadata.Image
	locals      map[metadata.PartitionID]*localReplica
	fetchers    map[metadata.NodeID]*fetcher
	running     context.Context // the context passed to Run, or nil if not running
	watchers    chans.Watchers
	wg          sync.WaitGroup

	orphanBudget orphanBudget
	fullUntil    atomic.Int64 // a time.Duration; see IsUnfitToLead
	lastHandover atomic.Int64 // when this gateway was last unable to lead, as a time.Duration
	lapses       lapses
	endQueries   endQueries

	repairer *repair.Repairer
	readers  atomic.Pointer[Readers]
	counts   counts
}

var _ Service = (*Manager)(nil)

// NewManager returns a manager with no partitions. They are added by [Manager.Apply].
func NewManager(cfg Config) *Manager {
	cfg.MaxReplicaLag = cmp.Or(cfg.MaxReplicaLag, DefaultMaxReplicaLag)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.EffectiveConfig == nil {
		cfg.EffectiveConfig = func(c metadata.StreamConfig) metadata.StreamConfig { return c }
	}
	m := &Manager{
		cfg: cfg, log: cfg.Logger, start: time.Now(), alters: make(chan struct{}, maxAlters), stopped: make(chan struct{}), busy: make(chan struct{}, 1),
		self: metadata.NoNode, image: metadata.NewImage(),
		checked: map[string]uint64{}, locals: map[metadata.PartitionID]*localReplica{}, fetchers: map[metadata.NodeID]*fetcher{},
	}
	m.fetches.byNode = map[metadata.NodeID]*session[FetchPartition]{}
	m.reads.byNode = map[metadata.NodeID]*session[ReadPartition]{}
	m.endQueries.waiting = map[metadata.NodeID][]endQuery{}
	m.committers = map[string]laneCommitter{}
	if cfg.Standalone {
		m.cfg.MinInsync = func(metadata.StreamConfig, int) int { return 1 }
		m.sharing = unsharedLogs{}
		m.roleLevel = slog.LevelDebug // it always leads
		for _, lane := range metadata.Lanes {
			m.committers[lane] = &directCommitter{cfg.Store}
		}
	} else {
		m.sharing = sharedLogs{cfg.Store}
		m.roleLevel = slog.LevelInfo
		for _, lane := range metadata.Lanes {
			m.committers[lane] = newGroupCommitter(cfg.Store)
		}
	}
	m.SetReaders(noReaders{})
	m.repairer = repair.New(repair.Config{Store: cfg.Store, Site: repairSite{m}, Now: m.now, Logger: m.log})
	return m
}

// SetReaders registers the readers on this gateway.
func (m *Manager) SetReaders(r Readers) { m.readers.Store(&r) }

func (m *Manager) currentReaders() Readers { return *m.readers.Load() }

// now returns the protocol's notion of time, which is the monotonic time since the manager was created.
func (m *Manager) now() time.Duration { return time.Since(m.start) }

// Run runs the fetchers, the repairer, the scrubber and the protocol's periodic checks until ctx is canceled.
// It always returns nil.
func (m *Manager) Run(ctx context.Context) error {
	m.mu.Lock()
	m.running = ctx
	for _, f := range m.fetchers {
		m.startFetcher(f)
	}
	m.wg.Go(func() { m.repairer.Run(ctx) })
	m.wg.Go(func() { m.repairer.Scrub(ctx, m.cfg.ScrubInterval) })
	if !m.cfg.Standalone {
		m.wg.Go(func() { m.detectFreezes(ctx) })
	}
	m.mu.Unlock()
	for retry.Sleep(ctx, retry.UntilNext(tickInterval)) == nil {
		maySleep := m.cfg.Standalone // in a replicated site, readers need their periodic updates
		for _, l := range m.all() {
			l.tick()
			if l.hasDivergedFor(divergedWait) {
				m.orphanDiverged(l.id.Stream)
			}
			maySleep = maySleep && l.quiescent.Load()
		}
		m.currentReaders().Update()
		if maySleep {
			_ = chans.Await(ctx, m.busy)
		}
	}
	m.stop()
	return nil
}

// stop waits for the fetchers to exit and fails all pending appends, since it is unknown whether they will be
// committed.
func (m *Manager) stop() {
	m.mu.Lock()
	m.running = nil
	m.mu.Unlock()
	close(m.stopped)
	m.wg.Wait()
	for _, l := range m.all() {
		l.close()
	}
}

func (m *Manager) isRunning() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.running != nil
}

func (m *Manager) all() []*localReplica {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.AppendSeq(make([]*localReplica, 0, len(m.locals)), maps.Values(m.locals))
}

// Registered sets the node ID and incarnation that the controller assigned to this gateway. Until it is
// called, the manager neither leads nor follows. It applies the current image again and returns any error
// from [Manager.Apply].
func (m *Manager) Registered(self metadata.NodeID, incarnation uint64) error {
	m.mu.Lock()
	m.self = self
	m.incarnation = incarnation
	m.mu.Unlock()
	for _, l := range m.all() {
		l.registered(incarnation)
	}
	return m.Reapply()
}

// Reapply applies the current image again, for when Config.EffectiveConfig has changed. Errors come from [Manager.Apply].
func (m *Manager) Reapply() error {
	m.applying.Lock()
	m.applied = nil
	m.applying.Unlock()
	m.mu.RLock()
	image := m.image
	m.mu.RUnlock()
	return m.Apply(image)
}

// Self returns the node ID and incarnation from the last call to Registered.
func (m *Manager) Self() (metadata.NodeID, uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.self, m.incarnation
}

// Apply applies a metadata image, which may change the roles of local replicas. Images older than the current
// one are ignored.
//
// If a replica cannot be opened or a stream cannot be updated, Apply still applies the other partitions and
// returns the first error. Errors come from the store or the file system; an invalid checkpoint is reported
// as [segstore.ErrFormat].
func (m *Manager) Apply(image *metadata.Image) error {
	m.applying.Lock()
	defer m.applying.Unlock()
	m.mu.Lock()
	if image.Index < m.image.Index {
		m.mu.Unlock()
		return nil
	}
	newer := image.Index != m.image.Index
	m.noteFenced(image)
	m.image = image
	self := m.self
	m.mu.Unlock()
	if newer {
		m.repairer.MetadataChanged()
	}
	if self == metadata.NoNode {
		return nil
	}
	defer m.watchers.Wake()
	if image == m.applied {
		return nil
	}
	err := m.applyPartitions(image, self)
	m.applied = image
	if err != nil {
		m.applied = nil
	}
	if newer {
		m.currentReaders().MetadataChanged()
	}
	return err
}

// applyPartitions applies the state of every partition and returns the first error.
func (m *Manager) applyPartitions(image *metadata.Image, self metadata.NodeID) (failure error) {
	anyChanged := false
	for name, s := range image.Streams {
		if err := m.checkStream(name, s.ID); err != nil {
			failure = cmp.Or(failure, err)
			continue
		}
		failure = cmp.Or(failure, m.orphanPreviousReplicas(s, self))
		failure = cmp.Or(failure, m.updateStream(s)) // roles must change even if this fails
		for n := range s.Partitions {
			id := metadata.PartitionID{Stream: name, Partition: int32(n)}
			changed, err := m.applyPartition(id, s, image)
			failure = cmp.Or(failure, err)
			anyChanged = anyChanged || changed
		}
	}
	for _, l := range m.all() {
		if image.Partition(l.id) == nil && l.apply(nil, image, 0) {
			anyChanged = true
		}
	}
	if anyChanged {
		m.followLeaders()
	}
	return failure
}

// Watch returns a channel that is signaled after each Apply, and a function that cancels the subscription.
func (m *Manager) Watch() (<-chan struct{}, func()) { return m.watchers.Watch() }

// updateStream passes a stream's current config to the store, if the store has that stream.
func (m *Manager) updateStream(s *metadata.StreamState) error {
	c := m.cfg.EffectiveConfig(s.Config)
	if known, ok := m.cfg.Store.Stream(c.Name); !ok || known == c {
		return nil
	}
	return m.cfg.Store.PutStream(c)
}

// applyPartition applies one partition's state, first opening the replica if it is newly assigned to this
// gateway. It reports whether the role, leader or epoch changed.
func (m *Manager) applyPartition(id metadata.PartitionID, s *metadata.StreamState, image *metadata.Image) (changed bool, err error) {
	state := &s.Partitions[id.Partition]
	l := m.local(id)
	switch isReplica := state.IsReplica(m.self); {
	case l == nil && !isReplica:
		return false, m.openRemoved(id, s, image)
	case l == nil:
		if l, err = m.addLocal(id, s); err != nil {
			return false, fmt.Errorf("cannot open the replica of partition %s: %w", id, err)
		}
	case !isReplica:
		return l.apply(nil, image, 0), nil
	}
	return l.apply(state, image, m.cfg.MinInsync(s.Config, state.Settled())), nil
}

// addLocal creates or opens this gateway's replica of a partition.
func (m *Manager) addLocal(id metadata.PartitionID, s *metadata.StreamState) (*localReplica, error) {
	if err := m.cfg.Store.PutStream(m.cfg.EffectiveConfig(s.Config)); err != nil {
		return nil, err
	}
	if err := m.sharing.saveStreamID(id, s.ID); err != nil {
		return nil, err
	}
	l, err := newLocalReplica(m, id, m.cfg.Store.Log(id))
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	m.locals[id] = l
	m.mu.Unlock()
	return l, nil
}

// followLeaders starts a fetcher for every leader that this gateway follows, and makes all fetchers send new
// requests.
func (m *Manager) followLeaders() {
	for _, l := range m.all() {
		if leader, _, ok := l.nextFetch(); ok {
			m.fetcher(leader)
		}
	}
	m.mu.RLock()
	fetchers := slices.Collect(maps.Values(m.fetchers))
	m.mu.RUnlock()
	for _, f := range fetchers { // without holding m.mu, which a fetcher may need while it holds its own lock
		f.interrupt()
	}
}

// fetcher returns the fetcher for the given leader, starting one if necessary.
func (m *Manager) fetcher(leader metadata.NodeID) *fetcher {
	m.mu.Lock()
	defer m.mu.Unlock()
	f := m.fetchers[leader]
	if f == nil {
		f = newFetcher(m, leader)
		m.fetchers[leader] = f
		if m.running != nil {
			m.startFetcher(f)
		}
	}
	return f
}

func (m *Manager) startFetcher(f *fetcher) {
	ctx := m.running
	m.wg.Go(func() { f.run(ctx) })
}

// Image returns the most recently applied metadata. The caller must not modify it.
func (m *Manager) Image() *metadata.Image {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.image
}

// OtherReplicas returns the other gateways that have a replica of p, in-sync replicas first. known is false if this
// gateway does not know the partition or has not registered yet.
func (m *Manager) OtherReplicas(p metadata.PartitionID) (nodes []metadata.NodeID, known bool) {
	m.mu.RLock()
	image := m.image
	self := m.self
	isCurrent := m.hasRegistration() // an older image may lack the replicas that were added while this gateway was down
	m.mu.RUnlock()
	state := image.Partition(p)
	if state == nil || !isCurrent {
		return nil, false
	}
	for _, n := range slices.Concat(state.ISR, state.ELR, state.LastISR, state.Replicas) {
		if _, member := image.Members[n]; member && n != self && !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes, true
}

func (m *Manager) local(id metadata.PartitionID) *localReplica {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.locals[id]
}

// propose sends an ISR change to the controller and passes the response to the partition.
func (m *Manager) propose(l *localReplica, a *metadata.AlterPartition) {
	m.Go(func(ctx context.Context) {
		queued, cancel := context.WithTimeout(ctx, alterTimeout)
		defer cancel()
		select {
		case m.alters <- struct{}{}:
			defer func() { <-m.alters }()
		case <-queued.Done():
			l.altered(a, metadata.Result{}, queued.Err())
			return
		}
		// The response has no deadline here. Only it can reveal a rejection, and until then the high watermark waits for the request's replicas.
		r, err := m.cfg.Controller.Propose(ctx, metadata.Change{At: time.Now().UnixMilli(), AlterPartition: a})
		m.counts.alters.Add(1)
		l.altered(a, r, err)
	})
}

// handOver sends a single election request to the controller. Partition.Tick repeats the request until there
// is a new leader.
func (m *Manager) handOver(e *metadata.Elect) {
	if e.Node == metadata.NoNode { // a leader that names one with more records is fit to lead its other partitions
		m.lastHandover.Store(int64(m.now()))
	}
	m.Go(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, alterTimeout)
		defer cancel()
		r, err := m.cfg.Controller.Propose(ctx, metadata.Change{At: time.Now().UnixMilli(), Elect: e})
		if err == nil {
			err = r.Err()
		}
		isPending := ctx.Err() != nil // slow disks may still commit it
		if err != nil && !isPending && !errors.Is(err, metadata.ErrInvalidUpdateVersion) {
			m.log.Warn("this gateway cannot lead a partition, and no other leader was elected", "partition", e.Partition, "error", err)
		}
	})
}

// A commit takes commitFlushes: the leader and a follower each finish one flush and make another. Flushes count up
// to maxCommitFlush, because a disk that hangs leaves the ISR.
const (
	commitFlushes  = 4
	maxCommitFlush = 5 * time.Second
)

// SlowCommit returns how long a commit may take on the site's slowest disk, or 0 if no disk counts as slow. Add it to a
// timeout that spans a commit. Otherwise that timeout would always expire on slow disks, and its work never be done.
func (m *Manager) SlowCommit() time.Duration {
	slowest := m.cfg.Store.FlushTime().Round(time.Second)
	if m.cfg.SlowFlush != nil {
		for n := range m.Image().Members {
			slowest = max(slowest, m.cfg.SlowFlush(n))
		}
	}
	return commitFlushes * min(slowest, maxCommitFlush)
}

// IsUnfitToLead reports whether other gateways should lead instead of this one, because its disk is stalling,
// failing or full, or because it was unable to lead. The controller must act on this itself, since a gateway
// with a failed disk may be unable to resign. It should be called several times per second.
//
// Once a disk has been full, it counts as full for rebalanceAfter. Otherwise leadership would chase the last
// free segment around the site when all disks are nearly full.
func (m *Manager) IsUnfitToLead(rebalanceAfter time.Duration) bool {
	if m.cfg.Store.IsFull() {
		m.fullUntil.Store(int64(m.now() + rebalanceAfter))
	}
	wasFull := m.now() < time.Duration(m.fullUntil.Load())
	return m.cfg.Store.FlushStalls() || wasFull || m.recentlyHandedOver(rebalanceAfter)
}

// recentlyHandedOver reports whether this gateway was unable to lead a partition within the last rebalanceAfter.
// The controller needs to know this, or it would immediately re-elect the preferred leader. Requests made
// shortly after startup are ignored: they are normal after a power failure, and the controller waits during
// that time anyway.
func (m *Manager) recentlyHandedOver(rebalanceAfter time.Duration) bool {
	at := time.Duration(m.lastHandover.Load())
	return at > rebalanceAfter && m.now()-at < rebalanceAfter
}

// Go runs fn in a goroutine that Run waits for. If the manager is not running, it does nothing and returns
// false.
func (m *Manager) Go(fn func(context.Context)) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.running == nil {
		return false
	}
	ctx := m.running
	m.wg.Go(func() { fn(ctx) })
	return true
}
