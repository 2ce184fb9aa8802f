package kafkasink

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/drain/lease"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Limits of the sink.
const (
	// RequestBytesDefault is the default size limit of the batches in a Produce request, including their framing. Only a
	// request with a single batch may exceed it. The rest of serviceRequestBytes suffices for the request's header, even
	// with the longest client ID.
	RequestBytesDefault = metadata.MaxBatchBytes
	// serviceRequestBytes is the largest request that Azure Event Hubs accepts. It closes the connection after a larger one.
	serviceRequestBytes = 1_046_528
	// MaxRequestsInFlight is the maximum number of outstanding requests on a connection. It is more than one
	// partition needs, so that a partition's new records rarely have to wait for responses to other
	// partitions.
	MaxRequestsInFlight = 16
	// MetadataMaxAge is the age at which the sink refreshes the metadata.
	MetadataMaxAge = 5 * time.Minute
	// MinRefreshInterval is the minimum time between two metadata requests, so that failures on many
	// partitions trigger only one request.
	MinRefreshInterval = 20 * time.Millisecond
)

// Config configures a [Sink] and its connection to the cluster.
type Config struct {
	Client   kafka.Config
	Site     string
	Instance string // distinguishes this gateway from others with a copy of State
	Topic    string // template for the upstream topic, e.g. "{site}.{stream}"; defaults to "{stream}"
	// StreamTopic returns a stream's own template, which overrides Topic, or "". It may be nil.
	StreamTopic func(stream string) string

	// CreateTopics allows the sink to create missing topics. They get the highest partition count that places the keys of all
	// their streams rightly. If the cluster allows it, they keep records and their timestamps without a time limit.
	CreateTopics bool
	// Partitions returns the partition count of a stream, for a topic that no stream in use or with records goes to. It may be nil.
	Partitions func(stream string) int32
	// TargetOf maps a partition to a number. In a topic with n partitions, the target partition is that
	// number mod n. It must return the same number on every gateway that may hold the partition's log. If
	// nil, the partition's own number is used.
	TargetOf func(p metadata.PartitionID) int64
	// StreamsInUse returns the drained streams that devices or Kafka clients write to. It may be nil.
	StreamsInUse func() []metadata.StreamConfig
	// StreamsWithRecords returns the drained streams that have records on this gateway, including orphaned ones. It may be nil.
	StreamsWithRecords func() []metadata.StreamConfig
	// Checkpoints returns the drain's encoded checkpoints, also for partitions that other gateways drain. It may be nil.
	Checkpoints func() map[metadata.PartitionID][]byte
	// State is gateway-local storage for what the sink has learned about topic retention, and for its leases. It may be nil.
	State drain.State

	Mode         Mode // protection against duplicates
	RequestBytes int  // RequestBytesDefault if 0

	Logger *slog.Logger     // slog.Default if nil
	Now    func() time.Time // time.Now if nil
}

// Sink drains to a Kafka cluster. It implements drain.Sink.
type Sink struct {
	cfg    Config
	client *kafka.Client
	uplink uplink
	topics topics
	old    oldRecords // lease state for old records
	clock  upstreamClock

	fallbacks          drain.Fallbacks
	acceptsProducerIDs atomic.Bool   // the cluster has stored a batch with a producer ID
	connects           atomic.Uint32 // the number of connections that have been opened

	// posts maps each topic name that Post has used to its postTarget. These topics are tracked separately,
	// because problems with them must not stop the record senders.
	posts sync.Map

	mu          sync.Mutex
	running     context.Context // the context of Run, nil if Run is not running
	group       sync.WaitGroup  // all goroutines of the sink
	dials       map[connKey]*dial
	windows     map[connKey]*window // one per broker and flow kind; entries are never removed
	interrupted []connKey           // connections that have lost requests since the last metadata response
}

// New returns a sink. It does not connect until Run is called. It returns an error if cfg.Topic does not
// expand to a valid topic name.
func New(cfg Config) (*Sink, error) {
	cfg.Topic = cmp.Or(cfg.Topic, "{stream}")
	if err := checkTemplate(cfg.Topic, cfg.Site); err != nil {
		return nil, err
	}
	cfg.RequestBytes = cmp.Or(cfg.RequestBytes, RequestBytesDefault)
	cfg.Client.RequestTimeout = cmp.Or(cfg.Client.RequestTimeout, kafka.DefaultRequestTimeout)
	cfg.Logger = cmp.Or(cfg.Logger, slog.Default())
	if cfg.StreamTopic == nil {
		cfg.StreamTopic = func(string) string { return "" }
	}
	if cfg.Partitions == nil {
		cfg.Partitions = func(string) int32 { return 1 }
	}
	if cfg.StreamsInUse == nil {
		cfg.StreamsInUse = func() []metadata.StreamConfig { return nil }
	}
	if cfg.StreamsWithRecords == nil {
		cfg.StreamsWithRecords = func() []metadata.StreamConfig { return nil }
	}
	if cfg.Checkpoints == nil {
		cfg.Checkpoints = func() map[metadata.PartitionID][]byte { return nil }
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	s := &Sink{cfg: cfg, dials: map[connKey]*dial{}, windows: map[connKey]*window{}}
	cfg.Client.OnConnect = func() {
		s.connects.Add(1)
		s.redialInterrupted()
	}
	s.client = kafka.New(cfg.Client)
	s.old.leases = lease.NewLeases()
	s.uplink.Init(cfg.Now, cfg.Logger, status.Uplink{Brokers: cfg.Client.Brokers})
	s.topics.init()
	s.clock.local = cfg.Now
	return s, nil
}

// checkTemplate returns an error if a topic template does not expand to valid names.
func checkTemplate(template, site string) error {
	topic := TopicName(template, site, "s")
	if err := metadata.ValidateStreamName(topic); err != nil {
		return fmt.Errorf("uplink topic %q gives an invalid topic name, such as %q: %w", template, topic, err)
	}
	return nil
}

// TopicName returns the upstream topic for a stream; see Config.Topic for the template. Delivery receipts and
// the audit log always get a separate topic per site, so that Kafka ACLs can prevent one site from forging
// another's.
func TopicName(template, site, stream string) string {
	hasSite := strings.Contains(template, "{site}")
	switch {
	case !hasOwnTopic(stream):
	case isFixed(template) && hasSite:
		template = "{site}.{stream}"
	case isFixed(template):
		template = "{stream}.{site}"
	case !hasSite:
		template += ".{site}"
	}
	return strings.NewReplacer("{site}", site, "{stream}", stream).Replace(template)
}

func hasOwnTopic(stream string) bool {
	return stream == metadata.ReceiptsStream || stream == metadata.AuditStream
}

func isFixed(template string) bool { return !strings.Contains(template, "{stream}") }

// template returns the template of a stream's topic.
func (s *Sink) template(stream string) string { return cmp.Or(s.cfg.StreamTopic(stream), s.cfg.Topic) }

// streamTopic returns the name of a stream's topic.
func (s *Sink) streamTopic(stream string) string {
	return TopicName(s.template(stream), s.cfg.Site, stream)
}

// topicOf returns the name of the topic for partition p, given its last target. An orphaned log may come from another site, whose name
// may be part of its topic. So it keeps that topic, unless its stream has one of its own without {site}.
func (s *Sink) topicOf(p metadata.PartitionID, last drain.Target) string {
	stream := metadata.Origin(p.Stream)
	own := s.cfg.StreamTopic(stream)
	redirected := own != "" && !strings.Contains(own, "{site}")
	if metadata.IsOrphan(p.Stream) && last.Topic != "" && !redirected {
		return last.Topic
	}
	return s.streamTopic(stream)
}

// Uplink returns the state of the uplink.
func (s *Sink) Uplink() status.Uplink {
	u := s.uplink.Status()
	u.Created = s.topics.created()
	s.describeInFlight(&u)
	if s.client.ReadsThrottled() {
		u.ReadQuota = kafka.ErrThrottled.Error()
	}
	if by, verified := s.clock.ahead(); verified {
		u.ClockAheadSeconds = int64(by.Round(time.Second) / time.Second)
	}
	u.Fallbacks = append(s.topics.uncompressed(), s.fallbacks.List()...)
	return u
}

// RetryNow cuts the current backoff short and makes Run request metadata.
func (s *Sink) RetryNow() { s.uplink.RetryNow() }

// Client returns the sink's client, so that other upstream requests can share its connections. Run closes it
// on return.
func (s *Sink) Client() *kafka.Client { return s.client }
