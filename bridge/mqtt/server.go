package mqtt

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/problem"
	"cistern/gossip/base/human"
	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
)

// Server is an MQTT server. Listen opens the listeners. Run serves clients until its context ends.
type Server struct {
	config        Config
	limits        Limits
	began         time.Time
	count         *counters
	log           *slog.Logger
	limiter       *retry.LogLimiter
	problems      *problemTable
	failures      *admission.Failures
	connections   *admission.Table
	rejectedBytes rejectedBytes
	unstored      unstored
	broken        brokenPublishes
	memory        *memory
	large         largeCache
	fanout        *fanout.Fanout
	sysTopics     *sysTopics
	sessions      session.Store
	registry      session.Registry // sessions, or nil if they are only in memory
	scratch       sync.Pool        // *scratch
	idle          idle
	writers       writers
	workers       workers
	subscribing   workers // see conn.queueSubscribe

	mu         sync.Mutex
	listeners  []*listener
	conns      map[*conn]struct{}
	clients    map[string]*conn            // by session key
	maxClients int                         // the most that were connected at once
	unsettled  map[string][]*unsettledConn // by session key
	packets    quota.Limit                 // memory for packets from clients
	nextSearch time.Time                   // makeRoom does nothing before this time
	stopping   atomic.Bool                 // no new connections, no new messages; set with mu held
	serving    sync.WaitGroup              // serve and write goroutines
	connected  sync.WaitGroup              // conns, also idle ones
}

// New returns a Server. Call Run to start it.
func New(config Config) *Server {
	limits := config.Limits.withDefaults()
	log := cmp.Or(config.Logger, slog.Default())
	s := &Server{
		config:    config,
		limits:    limits,
		began:     time.Now(),
		count:     newCounters(config.Metrics),
		log:       log,
		limiter:   retry.NewLogLimiter(log),
		problems:  &problemTable{all: map[problemKey]*problem.Problem{}},
		failures:  admission.NewFailures(limits.FailureRate, limits.FailureBurst),
		memory:    &memory{max: int64(limits.MemoryBytes)},
		conns:     map[*conn]struct{}{},
		clients:   map[string]*conn{},
		unsettled: map[string][]*unsettledConn{},
	}
	s.connections = admission.NewTable(limits.Connections, limits.Connections, "connections", s.connectionLimit(&Listener{}), s.reportShortage)
	s.packets = quota.Limit{Resource: fmt.Sprintf("memory for unfinished messages (%d MiB)", limits.MemoryBytes>>20), Waits: true, Report: s.reportShortage}
	lasting := &s.memory.lasting
	lasting.held, lasting.limit = map[*conn]int64{}, quota.Limit{Max: s.memory.max / 4 * 3, Report: s.reportShortage}
	lasting.limit.Resource = fmt.Sprintf("subscriptions (%s of memory)", human.Bytes(lasting.limit.Max))
	s.memory.queues.of, s.memory.large.of = s.memory, s.memory
	s.large = largeCache{memory: &s.memory.large, pinned: &s.memory.queues, all: map[largeKey]*largeMessage{}}
	s.workers.running = &s.serving
	s.subscribing.running, s.subscribing.pause = &s.serving, subscribePause
	s.scratch.New = func() any { return new(scratch) }
	s.sessions = config.Sessions
	if s.sessions == nil {
		s.sessions = &session.Memory{Publish: s.PublishWill}
	}
	s.registry, _ = s.sessions.(session.Registry)
	s.sysTopics = newSysTopics(s)
	s.fanout = fanout.New(fanout.Config{Logs: config.Logs, Retained: s.retained(), Site: config.Shares, Seconds: s.sessions.Seconds, Memory: (*fanoutMemory)(s.memory),
		Report: s.reportShortage, Lists: &s.memory.queues, Missed: s.count.deliveryMissed, QueueQoS0: config.QueueQoS0, Logger: log})
	return s
}

// Connections returns the number of connections that are open.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// Run serves clients until ctx ends. Then it accepts no new connections or messages, waits for the remaining acks for
// Limits.StopTime at most, and returns when all goroutines of the server have ended.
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
		if l.second != nil {
			accepting.Go(func() { s.accept(ctx, l, l.second) })
		}
		s.log.Info("mqtt: listening", "address", l.Addr().String(), "anonymous", l.anonymous)
	}
	accepting.Go(func() { s.sysTopics.run(ctx) })
	for topic, state := range s.config.Connections {
		accepting.Go(func() { s.sysTopics.watchConnection(ctx, topic, state) })
	}
	accepting.Go(func() { s.watchLogins(ctx) })
	accepting.Go(func() { s.renewIDs(ctx) })
	<-ctx.Done()
	s.stop()
	accepting.Wait()
	s.fanout.Wait()
	return nil
}

// stop closes the listeners and waits for the end of all connections. A connection ends when its client has the remaining
// acks, see end.go.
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
	for _, open := range s.unsettled {
		for _, o := range open {
			o.conn.stopWaiting()
		}
	}
	s.mu.Unlock()
	timer := time.AfterFunc(s.limits.StopTime, s.endAll)
	s.connected.Wait()
	s.idle.close()
	s.serving.Wait()
	timer.Stop()
}

// DisconnectClients disconnects all clients, for example since this gateway is about to be switched off. Each client gets the remaining acks
// before its connection is closed, and its session is saved for other gateways. Clients may connect to this gateway again.
func (s *Server) DisconnectClients() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.closing.Store(true)
		c.wake()
		c.stopWaiting()
	}
}

// endAll ends the connections that still wait for acks.
func (s *Server) endAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.end(packet.ServerShuttingDown, "the gateway stops")
	}
}
