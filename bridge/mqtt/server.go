package mqtt

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/netutil/admission"
	"cistern/gossip/base/human"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

// Server is an MQTT server. [Server.Listen] opens its listeners, and [Server.Run] serves clients until its
// context is canceled.
type Server struct {
	config      Config
	limits      Limits
	startTime   time.Time
	count       *counters
	log         *slog.Logger
	limiter     *loglimit.Logger
	problems    *Problems
	roster      *roster.Roster
	counting    chan struct{} // holds a value while a queue is being counted; see countQueue
	failures    *admission.Failures
	connections *admission.Table
	unstored    unstored
	recovery    *recovery
	invalid     invalidPublishes
	memory      *memory
	large       largeCache
	fanout      *fanout.Fanout
	sysTopics   *sysTopics
	sessions    session.Store
	registry    session.Registry // same as sessions, or nil if they are kept only in memory
	scratch     sync.Pool        // *scratch
	idle        idle
	writers     writers
	workers     workers
	subscribing workers // see conn.queueSubscribe

	acls    atomic.Pointer[map[string]auth.Access] // replaces Config.ListenerAccess; nil before Reload
	reloads atomic.Uint64

	routing   atomic.Pointer[routing]
	rerouteMu sync.Mutex // held by Reroute

	connectTurns, shortTurns, bulkTurns *turnQueue // see conn.queueTurn
	subscribeTurns, closeTurns          *turnQueue
	active                              atomic.Int32 // connections that have a turn or are waiting for one

	mu               sync.Mutex
	listeners        []*listener
	conns            map[*conn]struct{}
	clients          map[string]*conn // by session key
	maxClients       int              // peak number of connected clients
	packets          quota.Limit      // memory for incoming packets
	nextEvictionScan time.Time        // no eviction scan runs before this time
	stopping         atomic.Bool      // accept no new connections or messages; set with mu held
	serving          sync.WaitGroup   // serve and write goroutines
	connected        sync.WaitGroup   // conns, including idle ones
}

// New returns a Server. Call Run to start it.
func New(config Config) *Server {
	config.ConnectionMemory = cmp.Or(config.ConnectionMemory, 1<<30)
	config.Metrics = cmp.Or(config.Metrics, metrics.NewSet())
	if config.Hurry == nil {
		config.Hurry = func() {}
	}
	if config.AwaitResults == nil {
		config.AwaitResults = func(context.Context, metadata.PartitionID) {}
	}
	limits := config.Limits.withDefaults()
	log := cmp.Or(config.Logger, slog.Default())
	s := &Server{
		config:    config,
		limits:    limits,
		startTime: time.Now(),
		count:     newCounters(config.Metrics),
		log:       log,
		limiter:   loglimit.New(log),
		problems:  cmp.Or(config.Problems, NewProblems(config.Metrics, log)),
		roster:    cmp.Or(config.Roster, roster.New("")),
		counting:  make(chan struct{}, 1),
		failures:  admission.NewFailures(limits.FailureRate, limits.FailureBurst),
		memory:    &memory{max: int64(limits.MemoryBytes)},
		conns:     map[*conn]struct{}{},
		clients:   map[string]*conn{},
	}
	limit := s.maxConnections(plainConnectionBytes) // see listener.extraWeight
	s.connections = admission.NewTable(limit, limit, "connections", s.connectionLimit(&Listener{}), s.problems.ReportShortage)
	s.packets = quota.Limit{Resource: fmt.Sprintf("memory for unfinished messages (%d MiB)", limits.MemoryBytes>>20), Waits: true, Report: s.problems.ReportShortage}
	longLived := &s.memory.longLived
	longLived.held = map[*conn]int64{}
	longLived.limit = quota.Limit{Max: s.memory.max / 4 * 3, Report: s.problems.ReportShortage}
	longLived.limit.Resource = fmt.Sprintf("subscriptions (%s of memory)", human.Bytes(longLived.limit.Max))
	s.memory.queues.parent = s.memory
	s.memory.large.parent = s.memory
	s.large = largeCache{memory: &s.memory.large, pinned: &s.memory.queues, all: map[largeKey]*largeMessage{}}
	turns := &turnPool{size: max(minTurns, config.ConnectionMemory/turnMemory)}
	s.shortTurns = turns.newQueue(1)
	s.bulkTurns = turns.newQueue(bulkDivisor)
	// These need deep stacks.
	s.connectTurns = turns.newQueue(8)
	s.subscribeTurns = turns.newQueue(4)
	s.closeTurns = turns.newQueue(2)
	s.workers.running = &s.serving
	s.subscribing.running = &s.serving
	s.subscribing.spareDelay = subscribeSpareDelay
	s.scratch.New = func() any { return new(scratch) }
	s.sessions = config.Sessions
	if s.sessions == nil {
		s.sessions = &session.Memory{Publish: s.PublishWill}
	}
	s.registry, _ = s.sessions.(session.Registry)
	s.recovery = newRecovery(s, s.sessions, s.limiter)
	s.sysTopics = newSysTopics(s)
	s.routing.Store(&routing{router: config.Routes.Router()})
	routed := func(filter string) []metadata.PartitionID { return config.Routes.Router().selected(filter) }
	s.fanout = fanout.New(fanout.Config{Logs: config.Logs, Routed: routed, Routable: config.Routes.Routable, Retained: s.retained(), Site: config.Shares,
		Seconds: s.sessions.Seconds, Memory: (*fanoutMemory)(s.memory),
		Report: s.problems.ReportShortage, Lists: &s.memory.queues, Missed: s.count.deliveryMissed, QueueQoS0: config.QueueQoS0, Interest: config.Interest, Logger: log,
		HasPeers: config.Site != nil, IsAvailable: s.isAvailable})
	if config.Relay != nil {
		config.Relay.SetReceiver(s.fanout)
	}
	return s
}

// Connections returns the number of open connections.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// Run serves clients until ctx is canceled. It then stops accepting connections and messages, waits up to
// Limits.StopTimeout for outstanding acks, and returns nil once all of the server's goroutines have exited.
//
// Run returns an error only if it cannot start: either [Server.Listen] fails or epoll cannot be set up. On
// systems other than Linux, the latter is reported as [errors.ErrUnsupported].
func (s *Server) Run(ctx context.Context) error {
	if err := s.Listen(); err != nil {
		return err
	}
	s.fanout.Start(ctx.Done())
	var accepting sync.WaitGroup
	if len(s.listeners) > 0 {
		if err := s.idle.open(); err != nil {
			return err
		}
		go s.idle.run()
	}
	for _, l := range s.listeners {
		accepting.Go(func() { s.accept(ctx, l, l.Listener) })
		if l.ipv6Loopback != nil {
			accepting.Go(func() { s.accept(ctx, l, l.ipv6Loopback) })
		}
		s.log.Info("mqtt: listening", "address", l.Addr().String(), "anonymous", l.anonymous)
	}
	accepting.Go(func() { s.sysTopics.run(ctx) })
	for topic, state := range s.bridgeStates() {
		accepting.Go(func() { s.sysTopics.watchConnection(ctx, topic, state) })
	}
	accepting.Go(func() { s.watchCredentials(ctx) })
	accepting.Go(func() { s.renewIDs(ctx) })
	<-ctx.Done()
	s.stop()
	accepting.Wait()
	s.fanout.Wait()
	return nil
}

// stop closes the listeners and waits for all connections to close. Each one closes once its client has been
// sent the outstanding acks; see end.go.
func (s *Server) stop() {
	s.mu.Lock()
	s.stopping.Store(true)
	for _, l := range s.listeners {
		l.Close()
	}
	for c := range s.conns {
		c.wake()
		c.stopWaiting()
	}
	s.mu.Unlock()
	s.recovery.wakeUnsettled()
	timer := time.AfterFunc(s.limits.StopTimeout, s.endAll)
	s.connected.Wait()
	s.idle.close()
	s.serving.Wait()
	timer.Stop()
}

// DisconnectClients disconnects all clients, for example because this gateway is about to be powered off.
// Each client receives its outstanding acks before its connection is closed, and its session is saved for
// other gateways. Clients may still reconnect to this gateway.
func (s *Server) DisconnectClients() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.closing.Store(true)
		c.wake()
		c.stopWaiting()
	}
}

// endAll closes the connections that are still waiting for acks, for the client, or for their turn to close.
func (s *Server) endAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.mu.Lock()
		c.killLocked(packet.ServerShuttingDown, "the gateway is shutting down")
		c.mu.Unlock()
	}
	s.fanout.StopWaiting()
}
