package replica

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica/repair"
)

// Limits and defaults of a Manager.
const (
	ReplicaLagMaxDefault = 2 * time.Second
	MaxFetchWait         = 5 * time.Second // how long a leader may hold an idle follower's request
	MaxFetchBytes        = 4 << 20         // size of the records in one answer
	maxAlters            = 32              // open requests for ISR changes
	alterTimeout         = 5 * time.Second
	tickInterval         = 250 * time.Millisecond
)

// Controller decides on ISR changes and elections. gossip/quorum's Quorum implements it.
type Controller interface {
	Propose(ctx context.Context, c metadata.Change) (metadata.Result, error)
}

// Config of a Manager.
type Config struct {
	Store      *segstore.Store
	Peers      Peers
	Controller Controller
	// MinInsync returns how many replicas must be in sync, from a stream's settings and the number
	// of its replicas.
	MinInsync func(c metadata.StreamConfig, replicas int) int
	// Settings returns the settings with which this gateway stores a stream, from those of the site. nil: the same.
	Settings      func(metadata.StreamConfig) metadata.StreamConfig
	MaxReplicaLag time.Duration
	Slow          func(metadata.NodeID) bool // see Options
	Unreached     func(metadata.NodeID) bool // see Options
	ScrubEvery    time.Duration              // how long a scrub of all replicas takes; 0: no scrubbing
	// Alone is set on a site of one, where no follower can ever have a batch. Its logs are not replicated, it ignores
	// MinInsync, and it needs no Peers.
	Alone  bool
	Logger *slog.Logger
}

// Manager runs the protocol for every partition that has a replica on this gateway. It connects the
// pure [Partition] with the journal, the other gateways and the controller.
//
// Locks are taken in this order: applying, Manager.mu, local.mu, the log's own. While Manager.mu or
// local.mu is held, no change is proposed and no append is answered.
type Manager struct {
	cfg     Config
	log     *slog.Logger
	start   time.Time
	alters  chan struct{} // semaphore for open ISR changes
	stopped chan struct{} // closed when Run ends
	busy    chan struct{} // gets a value when a replica is no longer quiet

	rounds  map[string]*rounds       // by lane
	fetches sessions[FetchPartition] // of followers
	reads   sessions[ReadFrom]       // of gateways with subscribers

	applying sync.Mutex        // serialises Apply
	applied  *metadata.Image   // the last one, unless it has to be applied again
	checked  map[string]uint64 // stream ids that checkStream has checked, by name

	mu          sync.RWMutex
	self        metadata.NodeID // NoNode before Registered
	incarnation uint64
	image       *metadata.Image
	locals      map[metadata.PartitionID]*local
	fetchers    map[metadata.NodeID]*fetcher
	running     context.Context // the context of Run; nil: not running
	watchers    retry.Watchers
	wg          sync.WaitGroup

	room      orphanRoom
	fullUntil atomic.Int64 // a time.Duration: see IsUnfitToLead
	gaveUpAt  atomic.Int64 // time of the last request for another leader, as a time.Duration

	repairer *repair.Repairer
	readers  atomic.Pointer[Readers]
	counts   counts
}

var _ Service = (*Manager)(nil)

// NewManager returns a manager without partitions. They come with Apply.
func NewManager(cfg Config) *Manager {
	cfg.MaxReplicaLag = cmp.Or(cfg.MaxReplicaLag, ReplicaLagMaxDefault)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Settings == nil {
		cfg.Settings = func(c metadata.StreamConfig) metadata.StreamConfig { return c }
	}
	if cfg.Alone {
		cfg.MinInsync = func(metadata.StreamConfig, int) int { return 1 }
	}
	m := &Manager{
		cfg: cfg, log: cfg.Logger, start: time.Now(), alters: make(chan struct{}, maxAlters), stopped: make(chan struct{}), busy: make(chan struct{}, 1),
		self: metadata.NoNode, image: metadata.NewImage(),
		checked: map[string]uint64{}, locals: map[metadata.PartitionID]*local{}, fetchers: map[metadata.NodeID]*fetcher{},
	}
	m.fetches.byNode, m.reads.byNode = map[metadata.NodeID]*session[FetchPartition]{}, map[metadata.NodeID]*session[ReadFrom]{}
	m.rounds = map[string]*rounds{}
	for _, lane := range metadata.Lanes {
		m.rounds[lane] = newRounds(cfg.Store)
	}
	m.SetReaders(noReaders{})
	m.repairer = repair.New(repair.Config{Store: cfg.Store, Site: repairSite{m}, Now: m.now, Logger: m.log})
	return m
}

// SetReaders sets the readers of this gateway.
func (m *Manager) SetReaders(r Readers) { m.readers.Store(&r) }

func (m *Manager) currentReaders() Readers { return *m.readers.Load() }

// now returns the time on the protocol's clock: monotonic, since the manager was created.
func (m *Manager) now() time.Duration { return time.Since(m.start) }

// Run runs the fetchers, the repairer and the scrubber, and the protocol's regular checks, until ctx
// ends.
func (m *Manager) Run(ctx context.Context) error {
	m.mu.Lock()
	m.running = ctx
	for _, f := range m.fetchers {
		m.startFetcher(f)
	}
	m.wg.Go(func() { m.repairer.Run(ctx) })
	m.wg.Go(func() { m.repairer.Scrub(ctx, m.cfg.ScrubEvery) })
	m.mu.Unlock()
	for retry.Sleep(ctx, retry.UntilNext(tickInterval)) == nil {
		maySleep := m.cfg.Alone // the readers of other sites need their updates
		for _, l := range m.all() {
			l.tick()
			if l.hasDivergedFor(divergedWait) {
				m.orphanDiverged(l.id.Stream)
			}
			maySleep = maySleep && l.quiet.Load()
		}
		m.currentReaders().Update()
		if maySleep {
			select {
			case <-ctx.Done():
			case <-m.busy:
			}
		}
	}
	m.stop()
	return nil
}

// stop ends the fetchers, and fails the appends that still wait: it is unknown whether they will be
// confirmed.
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

func (m *Manager) all() []*local {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.AppendSeq(make([]*local, 0, len(m.locals)), maps.Values(m.locals))
}

// Registered sets this gateway's node id and incarnation, as the controller gave them. Before that
// the manager neither leads nor follows.
func (m *Manager) Registered(self metadata.NodeID, incarnation uint64) error {
	m.mu.Lock()
	m.self, m.incarnation = self, incarnation
	image := m.image
	m.mu.Unlock()
	for _, l := range m.all() {
		l.registered(incarnation)
	}
	m.applying.Lock()
	m.applied = nil
	m.applying.Unlock()
	return m.Apply(image)
}

// Self returns the node id and incarnation that Registered set last.
func (m *Manager) Self() (metadata.NodeID, uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.self, m.incarnation
}

// Apply applies the site's metadata, which may change the roles of partitions here. It ignores
// images older than the last. An error names a partition that can't be opened here; the others are
// applied.
func (m *Manager) Apply(image *metadata.Image) error {
	m.applying.Lock()
	defer m.applying.Unlock()
	m.mu.Lock()
	if image.Index < m.image.Index {
		m.mu.Unlock()
		return nil
	}
	isNew := image.Index != m.image.Index
	m.image = image
	self := m.self
	m.mu.Unlock()
	if isNew {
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
	if isNew {
		m.currentReaders().MetadataChanged()
	}
	return err
}

// applyPartitions applies the state of all partitions, and returns the first error.
func (m *Manager) applyPartitions(image *metadata.Image, self metadata.NodeID) (failure error) {
	moved := false
	for name, s := range image.Streams {
		if err := m.checkStream(name, s.ID); err != nil {
			failure = cmp.Or(failure, err)
			continue
		}
		failure = cmp.Or(failure, m.orphanPreviousReplicas(s, self))
		failure = cmp.Or(failure, m.updateStream(s)) // after an error, roles still change
		for n := range s.Partitions {
			id := metadata.PartitionID{Stream: name, Partition: int32(n)}
			changed, err := m.applyPartition(id, s, image)
			failure = cmp.Or(failure, err)
			moved = moved || changed
		}
	}
	for _, l := range m.all() {
		if image.Partition(l.id) == nil && l.apply(nil, image, 0) {
			moved = true
		}
	}
	if moved {
		m.followLeaders()
	}
	return failure
}

// Watch returns a channel that gets a value after each Apply, and a function
// that ends the subscription.
func (m *Manager) Watch() (<-chan struct{}, func()) { return m.watchers.Watch() }

// updateStream gives the store the present settings of a stream that has replicas here.
func (m *Manager) updateStream(s *metadata.StreamState) error {
	c := m.cfg.Settings(s.Config)
	if known, ok := m.cfg.Store.Stream(c.Name); !ok || known == c {
		return nil
	}
	return m.cfg.Store.PutStream(c)
}

// applyPartition applies one partition's state. It opens the replica if the site has placed one
// here, and reports whether role, leader or epoch changed.
func (m *Manager) applyPartition(id metadata.PartitionID, s *metadata.StreamState, image *metadata.Image) (changed bool, err error) {
	state := &s.Partitions[id.Partition]
	l := m.local(id)
	switch isReplica := state.IsReplica(m.self); {
	case l == nil && !isReplica:
		return false, nil
	case l == nil:
		if l, err = m.addLocal(id, s); err != nil {
			return false, fmt.Errorf("the replica of partition %s can't be opened: %w", id, err)
		}
	case !isReplica:
		return l.apply(nil, image, 0), nil
	}
	return l.apply(state, image, m.cfg.MinInsync(s.Config, state.Settled())), nil
}

// addLocal creates or opens this gateway's replica of a partition.
func (m *Manager) addLocal(id metadata.PartitionID, s *metadata.StreamState) (*local, error) {
	if err := m.cfg.Store.PutStream(m.cfg.Settings(s.Config)); err != nil {
		return nil, err
	}
	stream, state := binary.BigEndian.AppendUint64(nil, s.ID), m.cfg.Store.State()
	if !m.cfg.Alone && !bytes.Equal(state.Get(streamKey(id)), stream) { // a site of one never deletes a stream
		if err := state.PutSync(streamKey(id), stream); err != nil {
			return nil, err
		}
	}
	l, err := newLocal(m, id, m.cfg.Store.Log(id))
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	m.locals[id] = l
	m.mu.Unlock()
	return l, nil
}

// followLeaders starts a fetcher for each gateway that leads a partition followed here, and makes
// all fetchers send new requests.
func (m *Manager) followLeaders() {
	for _, l := range m.all() {
		if leader, _, ok := l.nextFetch(); ok {
			m.fetcher(leader)
		}
	}
	m.mu.RLock()
	fetchers := slices.Collect(maps.Values(m.fetchers))
	m.mu.RUnlock()
	for _, f := range fetchers { // without m.mu: a fetcher may need it while it holds its own lock
		f.interrupt()
	}
}

// fetcher returns the fetcher for this leader, and starts one if there is none.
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

// Image returns the metadata applied last. Do not change it.
func (m *Manager) Image() *metadata.Image {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.image
}

// Others returns the gateways with the other replicas of a partition, those in sync first.
func (m *Manager) Others(p metadata.PartitionID) (nodes []metadata.NodeID, known bool) {
	m.mu.RLock()
	image, self := m.image, m.self
	m.mu.RUnlock()
	state := image.Partition(p)
	if state == nil || self == metadata.NoNode {
		return nil, false
	}
	for _, n := range slices.Concat(state.ISR, state.ELR, state.LastISR, state.Replicas) {
		if _, member := image.Members[n]; member && n != self && !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes, true
}

func (m *Manager) local(id metadata.PartitionID) *local {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.locals[id]
}

// propose sends an ISR change to the controller, and passes the answer to the partition.
func (m *Manager) propose(l *local, a *metadata.AlterPartition) {
	m.Go(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, alterTimeout)
		defer cancel()
		select {
		case m.alters <- struct{}{}:
			defer func() { <-m.alters }()
		case <-ctx.Done():
			l.altered(a, metadata.Result{}, ctx.Err())
			return
		}
		r, err := m.cfg.Controller.Propose(ctx, metadata.Change{At: time.Now().UnixMilli(), AlterPartition: a})
		m.counts.alters.Add(1)
		l.altered(a, r, err)
	})
}

// handOver requests another leader from the controller, once. Partition.Tick repeats the request until
// there is one.
func (m *Manager) handOver(e *metadata.Elect) {
	m.gaveUpAt.Store(int64(m.now()))
	m.Go(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, alterTimeout)
		defer cancel()
		r, err := m.cfg.Controller.Propose(ctx, metadata.Change{At: time.Now().UnixMilli(), Elect: e})
		if err == nil {
			err = r.Err()
		}
		if err != nil && !errors.Is(err, metadata.ErrInvalidUpdateVersion) {
			m.log.Warn("this gateway can't lead a partition, and no other leader was elected", "partition", e.Partition, "error", err)
		}
	})
}

// IsUnfitToLead reports whether other gateways should lead in this one's place: its disk stalls, fails or is full, or it
// GaveUpLead. The controller has to act on that, since a gateway with a failed disk may be unable to resign. Call it several
// times a second.
//
// A disk counts as full for rebalanceAfter. Otherwise leaders would chase the last free segment when all disks are nearly full.
func (m *Manager) IsUnfitToLead(rebalanceAfter time.Duration) bool {
	if m.cfg.Store.IsFull() {
		m.fullUntil.Store(int64(m.now() + rebalanceAfter))
	}
	wasFull := m.now() < time.Duration(m.fullUntil.Load())
	return m.cfg.Store.FlushStalls() || wasFull || m.GaveUpLead(rebalanceAfter)
}

// GaveUpLead reports whether this gateway was unable to lead a partition during the last rebalanceAfter. The controller
// has to know it, or it would elect a preferred leader again at once. Requests soon after the start don't count: they are
// normal after a power cut, and the controller waits then anyway.
func (m *Manager) GaveUpLead(rebalanceAfter time.Duration) bool {
	at := time.Duration(m.gaveUpAt.Load())
	return at > rebalanceAfter && m.now()-at < rebalanceAfter
}

// Go runs fn in a goroutine that Run waits for. It returns false if the manager does not
// run.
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
