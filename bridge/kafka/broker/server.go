package broker

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/kafka"
	"cistern/bridge/kafka/group"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/logreader"
	"cistern/segstore/replica"
)

// Server limits.
const (
	maxConns           = 512      // client connections
	maxPending         = 64       // pending requests per client
	maxPendingBytes    = 4 << 20  // total size of one client's pending requests
	maxAllPendingBytes = 16 << 20 // requests and responses of all clients, excluding records
	maxChecks          = 2        // batches or group requests handled concurrently; a batch can be 4 MB uncompressed
	maxAdminBytes      = 64 << 10 // size of a request that carries no records
	maxElements        = 16 << 10 // total array elements in such a request
)

// Config configures a [Server].
type Config struct {
	Listener Listener
	Site     string // site name, as in the cistern.site header
	// VIP is the site's virtual IP, or zero if it has none. A client that connects to it is given this
	// gateway's own address.
	VIP netip.Addr

	// Image returns the site's metadata.
	Image func() *metadata.Image
	Self  func() metadata.NodeID // 0 until the site has registered this gateway

	// Logs returns a partition's committed records, from the local replica or another gateway.
	Logs func(metadata.PartitionID) (Log, error)
	// Idle reports whether the gateway has stored nothing recently, in which case consumers may use all CPUs.
	// It may be nil.
	Idle func() bool
	// Shaper fixes the timestamps of records that were stored before the clock was set. If it is nil, they
	// are left unchanged.
	Shaper *rebatch.Shaper

	Leader Leader      // receives the batches that clients produce
	Disk   *quota.Disk // nil if any client may fill the disk
	// Producers returns a partition's producers. ok is false if this gateway has no replica.
	Producers func(metadata.PartitionID) (all []replica.ActiveProducer, ok bool)

	// CreateStream creates a stream and returns once it is visible on this gateway. user is "" unless the
	// client has authenticated.
	CreateStream func(ctx context.Context, c metadata.StreamConfig, user string, from netip.Addr) error
	Dir          string                                            // directory that holds the records, for display
	Size         func(metadata.PartitionID) (bytes int64, ok bool) // size of a local replica

	// Consumer groups. Dial connects to another gateway's server (see Protocol).
	Groups  *group.Coordinator
	Offsets Offsets
	Dial    func(ctx context.Context, address, protocol string) (net.Conn, error)

	// Users and ACL, shared with MQTT clients.
	Auth     Authenticator         // nil if no users are defined
	Accounts auth.Accounts         // includes certificate users, who need no Auth
	Access   auth.Access           // nil if every client may use every topic
	Routes   func() []record.Route // map MQTT topics to streams; used only with Access
	Problems Problems              // may be nil

	Metrics *metrics.Set // nil for a new set
	Logger  *slog.Logger
}

// Log provides the committed records of a partition.
type Log interface {
	logreader.Log
	// HighWatermark returns the offset after the last record that this gateway knows to be committed.
	HighWatermark() int64
	// Notify sends a value on ch whenever the high watermark moves, until the returned function is called. ch
	// must have a buffer of one.
	Notify(ch chan struct{}) (end func())
	// EndsBefore reports whether it is certain that no replica has the record before offset. It may query
	// other gateways.
	EndsBefore(ctx context.Context, offset int64) bool
	// EndOffsetForEpoch returns the log's highest leader epoch that is at most epoch, and the offset after
	// that epoch's last record. It returns -1, -1 if all epochs are higher. ok is false if this gateway may
	// be missing committed records.
	EndOffsetForEpoch(epoch int32) (last int32, end int64, ok bool)
	// OffsetForTime returns the first offset, starting at from, that may hold a record with a timestamp of at
	// least time, or the high watermark if there is none. ok is false if this gateway may be missing
	// committed records.
	OffsetForTime(from, time int64) (offset int64, ok bool)
}

// Server serves Kafka clients.
type Server struct {
	cfg      Config
	kafka    *kafka.Server
	ln       net.Listener
	certs    *certs.Reloader // nil without TLS
	clients  sync.Map        // set of *client for all connections except those from other gateways
	table    *admission.Table
	failures *admission.Failures
	quotas   quotas
	metrics  counters

	checks         *quota.Pool      // see maxChecks
	peers          *admission.Table // connections that other gateways opened on behalf of their clients
	memory         *recordMemory
	turns          turns
	searches       *quota.Pool // see maxSearches
	leaderRequests *quota.Pool // see maxLeaderRequests
}

// New returns a server for cfg.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, failures: admission.NewFailures(failureRate, failureBurst)}
	s.table = admission.NewTable(maxUnauthenticated, maxConns, "Kafka connections", fmt.Sprint("at most ", maxConns), s.reportShortage)
	s.peers = admission.NewTable(2*maxConns, 2*maxConns, "Kafka connections from other gateways", fmt.Sprint("at most ", 2*maxConns), s.reportShortage)
	s.kafka = kafka.NewServer(kafka.ServerConfig{
		MaxConns:   2 * (maxConns + maxUnauthenticated), // above the table's limit, so that it can evict existing connections to admit new ones
		MaxPending: maxPending, MaxPendingBytes: maxPendingBytes, Logger: cfg.Logger, OnOpen: s.opened, Admit: s.admitAndAttribute,
		Pending: quota.NewPool("memory for Kafka requests and their responses", maxAllPendingBytes, maxFetchWait, s.reportShortage),
	})
	s.metrics = newCounters(cfg.Metrics)
	s.quotas.perSecond = cfg.Listener.ClientBytesPerSecond
	s.checks = newSlots(maxChecks)
	s.leaderRequests = newSlots(maxLeaderRequests)
	s.memory = newRecordMemory(s.reportShortage)
	s.turns = newTurns(cfg.Idle)
	s.searches = newSlots(maxSearches)
	s.addRoutes()
	return s
}

func (s *Server) addRoutes() {
	for _, r := range []kafka.Route{
		route(kmsg.NewPtrMetadataRequest, 0, 11, maxTopics, s.metadata),
		route(kmsg.NewPtrDescribeClusterRequest, 0, 0, 0, s.describeCluster),
		route(kmsg.NewPtrDescribeConfigsRequest, 0, 4, maxElements, s.describeConfigs),
		route(kmsg.NewPtrDescribeLogDirsRequest, 0, 2, maxElements, s.describeLogDirs),
		route(kmsg.NewPtrDescribeProducersRequest, 0, 0, maxElements, s.describeProducers),
		route(kmsg.NewPtrCreateTopicsRequest, 0, 7, maxElements, s.createTopics),
		route(kmsg.NewPtrFindCoordinatorRequest, 0, 3, 0, s.findCoordinator),
		s.produceRoute(),
		route(kmsg.NewPtrInitProducerIDRequest, 0, 4, 0, s.initProducerID),
	} {
		s.kafka.Handle(r)
	}
	for _, r := range []kafka.Route{
		route(kmsg.NewPtrFetchRequest, 2, 12, 2*maxFetchPartitions, s.fetch),
		route(kmsg.NewPtrListOffsetsRequest, 1, 6, 2*maxFetchPartitions, s.listOffsets),
		route(kmsg.NewPtrOffsetForLeaderEpochRequest, 2, 4, 2*maxFetchPartitions, s.offsetForLeaderEpoch),
	} {
		r.MaxBytes = maxFetchRequest
		s.kafka.Handle(r)
	}
	for _, r := range []kafka.Route{
		route(kmsg.NewPtrSASLHandshakeRequest, 0, 1, 0, s.saslHandshake),
		route(kmsg.NewPtrSASLAuthenticateRequest, 0, 2, 0, s.authenticateOrIntroduce),
	} {
		r.MaxBytes = maxSaslBytes
		s.kafka.Handle(r)
	}
	for _, r := range group.Routes() {
		r.Serve = func(ctx context.Context, conn *kafka.ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
			s.serveGroup(ctx, conn.State.(*client), req, respond)
		}
		s.kafka.Handle(r)
	}
}

// admitAndAttribute calls admit and then sets the principal that the request is charged to.
func (s *Server) admitAndAttribute(ctx context.Context, conn *kafka.ServerConn, key kmsg.Key, size int64) error {
	err := s.admit(ctx, conn, key, size)
	if c := conn.State.(*client); c.forwardedFor != nil {
		conn.Principal = c.forwardedFor.Principal
	} else {
		conn.Principal = s.principalFor(c)
	}
	return err
}

// Listen opens the listener. Errors come from [net.Listen].
func (s *Server) Listen() error {
	ln, err := net.Listen("tcp", s.cfg.Listener.Address)
	if err == nil && s.cfg.Listener.CertFile != "" {
		s.certs = s.cfg.Listener.Open()
		ln = tls.NewListener(ln, s.certs.Config())
	}
	s.ln = ln
	return err
}

// SetCRLFile replaces the CRLFile of the listener, also for open connections. Call it after Listen.
func (s *Server) SetCRLFile(path string) {
	if s.certs != nil {
		s.certs.SetCRLFile(path)
	}
}

// Addr returns the address of the open listener.
func (s *Server) Addr() net.Addr { return s.ln.Addr() }

// Clients returns the number of authenticated connections.
func (s *Server) Clients() int { return s.table.Clients() }

// Run serves clients until ctx is canceled, and then returns nil. It returns an error only if the listener
// fails.
func (s *Server) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { s.watchCredentials(ctx) })
	return s.kafka.Serve(ctx, s.ln)
}

// ServePeers is like [Server.Run] but serves other gateways. ln is the site port's listener for [Protocol].
func (s *Server) ServePeers(ctx context.Context, ln net.Listener) error {
	return s.kafka.Serve(ctx, ln)
}

// client is the state of one connection. Unless noted otherwise, its fields are used only by the connection's
// reader.
type client struct {
	*kafka.ServerConn
	fromPeer   bool       // whether this is another gateway forwarding its clients' requests
	hasRequest bool       // whether it has sent a request
	forward    *forwarder // connection to the group coordinator; nil until first needed

	forwardedFor *group.Client // the client behind a peer; nil until the peer has announced it

	fetched chan struct{} // closed once the latest Fetch response is written; nil before the first Fetch

	// Used only by the Fetch in progress.
	fetchSession fetchSession
	fetchedAt    time.Time     // when the last response was written
	ahead        <-chan *fetch // see readAhead; nil until first used

	auth      authState // used from any goroutine; see identity
	readCache readCache // used from any goroutine
	throttle  throttle  // used from any goroutine
}

// route builds a route for a typed handler. new creates an empty request, and maxElements is as in
// kafka.Route.
func route[R kmsg.Request](new func() R, min, max int16, maxElements int,
	handle func(ctx context.Context, c *client, req R, respond func(kmsg.Response))) kafka.Route {
	return kafka.Route{
		New:         kafka.Factory(new),
		Versions:    kafka.VersionRange{Min: min, Max: max},
		MaxBytes:    maxAdminBytes,
		MaxElements: maxElements,
		Serve: func(ctx context.Context, conn *kafka.ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
			handle(ctx, conn.State.(*client), req.(R), respond)
		},
	}
}
