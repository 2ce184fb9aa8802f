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
	"cistern/segstore/replica"
)

// Limits of a server.
const (
	maxConns           = 512      // of clients
	maxPending         = 64       // unanswered requests of a client
	maxPendingBytes    = 4 << 20  // of the unanswered requests of a client
	maxAllPendingBytes = 16 << 20 // of the requests and responses of all clients, without records
	maxChecks          = 2        // batches or requests of groups that are handled at once. A batch takes up to 4 MB uncompressed
	maxAdminBytes      = 64 << 10 // size of a request that has no records
	maxElements        = 16 << 10 // of all arrays in such a request
)

// Config of a Server.
type Config struct {
	Listener Listener
	Site     string // its name, as in the header cistern.site
	// VIP is the address that moves between the gateways, or zero. A client that connects to it gets this gateway's own.
	VIP netip.Addr

	// Image returns the site's metadata.
	Image func() *metadata.Image
	Self  func() metadata.NodeID // 0 until the site has registered this gateway

	// Logs returns the committed records of a partition, from here or from another gateway.
	Logs func(metadata.PartitionID) (Log, error)
	// Idle reports whether the gateway has stored nothing lately, so that readers may use all processors. It may be nil.
	Idle func() bool
	// Shaper corrects the times of records that were stored before the clock was set. nil: they stay as they are.
	Shaper *rebatch.Shaper

	Leader Leader      // takes the batches of clients
	Flash  *quota.Disk // nil if each client may fill the flash
	// Producers returns the producers of a partition, if this gateway has a replica.
	Producers func(metadata.PartitionID) (all []replica.ActiveProducer, ok bool)

	// CreateStream creates a stream, and returns when this gateway knows it. user is "" unless the client has authenticated.
	CreateStream func(ctx context.Context, c metadata.StreamConfig, user string, from netip.Addr) error
	Dir          string                                            // with the records, for output
	Size         func(metadata.PartitionID) (bytes int64, ok bool) // of a replica on this gateway

	// Consumer groups. Dial connects to another gateway's server, see Protocol.
	Groups  *group.Coordinator
	Offsets Offsets
	Dial    func(ctx context.Context, address, protocol string) (net.Conn, error)

	// Users and access rules, which are those of MQTT clients.
	Auth     Authenticator             // nil without users
	LateAuth func() auth.Authenticator // see mqtt.Config.LateAuth
	Accounts auth.Accounts             // also of users with a certificate, which need no Auth
	Access   auth.Access               // nil if every client may use every topic
	Routes   func() []record.Route     // from MQTT topics to streams; only used with Access
	Problems Problems                  // may be nil

	Metrics *metrics.Set // nil for a new set
	Logger  *slog.Logger
}

// Log has the committed records of a partition.
type Log interface {
	// StartOffset is the offset of the oldest record.
	StartOffset() int64
	// HighWatermark is the offset after the last committed record that this gateway knows of.
	HighWatermark() int64
	// Read appends whole record batches to buf, the first of which contains offset, up to maxSize bytes but at least one. A
	// *segstore.CorruptError means that no replica has the records. After any other error, they may be read later.
	Read(offset int64, buf []byte, maxSize int) ([]byte, error)
	// Notify sends a value to ch when the high watermark has moved, until end is called. ch needs a buffer for one value.
	Notify(ch chan struct{}) (end func())
	// EndsBefore reports whether it is certain that no replica has the record before offset. It may ask other gateways.
	EndsBefore(ctx context.Context, offset int64) bool
	// EndOffsetForEpoch returns the largest leader epoch of the log's records that is not above epoch, and the offset after
	// the last record of it. If all epochs are above, it returns -1, -1. ok is false if this gateway may lack committed records.
	EndOffsetForEpoch(epoch int32) (last int32, end int64, ok bool)
	// OffsetForTime returns the first offset, from `from` on, that may have a record of this time or a later one, or the
	// high watermark. ok is false if this gateway may lack committed records.
	OffsetForTime(from, time int64) (offset int64, ok bool)
}

// Server serves Kafka clients.
type Server struct {
	cfg      Config
	kafka    *kafka.Server
	ln       net.Listener
	certs    *certs.Keeper // nil without encryption
	logins   sync.Map      // the keys are the *client of all connections, except those of other gateways
	table    *admission.Table
	failures *admission.Failures
	quotas   quotas
	count    counters

	checks   *quota.Pool      // see maxChecks
	peers    *admission.Table // connections of other gateways for their clients
	memory   *recordMemory
	turns    turns
	searches *quota.Pool // for a time
	asking   *quota.Pool // see maxAsking
}

// New returns a server for cfg.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, failures: admission.NewFailures(failureRate, failureBurst)}
	s.table = admission.NewTable(maxUnauthenticated, maxConns, "Kafka connections", fmt.Sprint("at most ", maxConns), s.reportShortage)
	s.peers = admission.NewTable(2*maxConns, 2*maxConns, "Kafka connections from other gateways", fmt.Sprint("at most ", 2*maxConns), s.reportShortage)
	s.kafka = kafka.NewServer(kafka.ServerConfig{
		MaxConns:   2 * (maxConns + maxUnauthenticated), // more than the table allows, which ends others instead of new ones
		MaxPending: maxPending, MaxPendingBytes: maxPendingBytes, Logger: cfg.Logger, Opened: s.opened, Admit: s.admitHolder,
		Pending: quota.NewPool("memory for Kafka requests and their responses", maxAllPendingBytes, maxFetchWait, s.reportShortage),
	})
	s.count = newCounters(cfg.Metrics)
	s.quotas.perSecond = cfg.Listener.ClientBytesPerSecond
	s.checks, s.asking = newSlots(maxChecks), newSlots(maxAsking)
	s.memory, s.turns, s.searches = newRecordMemory(s.reportShortage), newTurns(cfg.Idle), newSlots(maxSearches)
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

// admitHolder is admit, and sets the holder for which the request is counted.
func (s *Server) admitHolder(ctx context.Context, conn *kafka.ServerConn, key kmsg.Key, size int64) error {
	err := s.admit(ctx, conn, key, size)
	if c := conn.State.(*client); c.forwardedFor != nil {
		conn.Holder = c.forwardedFor.Holder
	} else {
		conn.Holder = s.holderOf(c)
	}
	return err
}

// Listen opens the listener.
func (s *Server) Listen() error {
	ln, err := net.Listen("tcp", s.cfg.Listener.Address)
	if err == nil && s.cfg.Listener.CertFile != "" {
		s.certs = s.cfg.Listener.Open()
		ln = tls.NewListener(ln, s.certs.Config())
	}
	s.ln = ln
	return err
}

// Addr returns the address of the open listener.
func (s *Server) Addr() net.Addr { return s.ln.Addr() }

// Clients returns the number of connections after the login.
func (s *Server) Clients() int { return s.table.Clients() }

// Run serves clients until ctx ends.
func (s *Server) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { s.watchLogins(ctx) })
	return s.kafka.Serve(ctx, s.ln)
}

// ServePeers serves other gateways until ctx ends. ln is that of Protocol at the site port.
func (s *Server) ServePeers(ctx context.Context, ln net.Listener) error {
	return s.kafka.Serve(ctx, ln)
}

// client is the state of one connection. Only its reader uses it, unless a field says otherwise.
type client struct {
	*kafka.ServerConn
	isPeer     bool       // it is another gateway, which forwards the requests of its clients
	hasRequest bool       // it has sent a request
	forward    *forwarder // to the coordinator of consumer groups; nil before the first request

	forwardedFor *group.Client // the client of another gateway; nil until that has introduced it

	fetched chan struct{} // closed when the response to the last Fetch was written; nil before the first one

	// Only used by the Fetch that is being answered.
	fetchSession fetchSession
	fetchedAt    time.Time     // when the last response was written
	ahead        <-chan *fetch // see readAhead; nil before the first one

	login    login    // used by any goroutine, see identity
	readable readable // used by any goroutine
	throttle throttle // used by any goroutine
}

// route returns the route to a handler. new makes an empty request, maxElements is as in kafka.Route.
func route[R kmsg.Request](new func() R, min, max int16, maxElements int,
	handle func(ctx context.Context, c *client, req R, respond func(kmsg.Response))) kafka.Route {
	return kafka.Route{
		New:         func() kmsg.Request { return new() },
		Versions:    kafka.VersionRange{Min: min, Max: max},
		MaxBytes:    maxAdminBytes,
		MaxElements: maxElements,
		Serve: func(ctx context.Context, conn *kafka.ServerConn, req kmsg.Request, respond func(kmsg.Response)) {
			handle(ctx, conn.State.(*client), req.(R), respond)
		},
	}
}
