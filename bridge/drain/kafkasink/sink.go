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
	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
)

// Limits of the sink.
const (
	// RequestBytesDefault is the size limit of a Produce request. A single batch may be larger.
	RequestBytesDefault = 1 << 20
	// RequestsInFlightMax is the number of unanswered requests on a connection. It is more than one partition needs, so
	// that a partition's new records rarely wait for responses to the others.
	RequestsInFlightMax = 16
	// ProbeInterval is the time without a response of any broker after which the sink probes the uplink.
	ProbeInterval = 30 * time.Second
	// MetadataMaxAge is the age at which the sink refreshes the metadata.
	MetadataMaxAge = 5 * time.Minute
	// RefreshIntervalMin is the least time between two metadata
	// requests. Failures of many partitions cause only one.
	RefreshIntervalMin = 20 * time.Millisecond
)

// Config has the cluster and the settings of a [Sink].
type Config struct {
	Client kafka.Config
	Site   string
	Topic  string // template of the topic at the centre, e.g. "{stream}" or "{site}.{stream}"; empty: "{stream}"
	// OnlyStream is the stream whose records go to a fixed topic, which is a Topic without {stream}.
	OnlyStream string

	// CreateTopics allows the sink to create missing topics. They get the cluster's default number of
	// partitions, but at least as many as Partitions returns. If Partitions is nil, this is 1. They keep
	// records, and their timestamps, without a time limit if the cluster allows that.
	CreateTopics bool
	Partitions   func(stream string) int32
	// TargetOf returns a number for a partition. In a topic with n partitions, the target is partition
	// TargetOf mod n. All gateways that may have the partition's log must return the same. If nil, the
	// partition's own number is used.
	TargetOf func(p metadata.PartitionID) int64
	// State is the gateway's own, for what the sink has learned about the retention of topics. It may be nil.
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
	old    oldRecords // state of the leases for old records
	clock  centreClock

	fallbacks   drain.Fallbacks
	hasNumbered atomic.Bool // the cluster has stored a batch with a producer id

	// posts has the postTarget of each name that Post has used. They are not in topics: problems with them must not end
	// the senders of records.
	posts sync.Map

	mu      sync.Mutex
	running context.Context // the context of Run, nil if Run is not running
	group   sync.WaitGroup  // all goroutines of the sink
	dials   map[connKey]*dial
	windows map[connKey]*window // never removed: one for each broker and kind of flow
}

// New returns a sink. Nothing is dialed before Run.
func New(cfg Config) (*Sink, error) {
	cfg.Topic = cmp.Or(cfg.Topic, "{stream}")
	if err := checkTemplate(cfg.Topic, cfg.Site); err != nil {
		return nil, err
	}
	cfg.RequestBytes = cmp.Or(cfg.RequestBytes, RequestBytesDefault)
	cfg.Client.RequestTimeout = cmp.Or(cfg.Client.RequestTimeout, kafka.RequestTimeoutDefault)
	cfg.Logger = cmp.Or(cfg.Logger, slog.Default())
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	s := &Sink{cfg: cfg, client: kafka.New(cfg.Client), dials: map[connKey]*dial{}, windows: map[connKey]*window{}}
	s.uplink.Init(cfg.Now, cfg.Logger, drain.Uplink{Brokers: cfg.Client.Brokers})
	s.topics.init()
	s.clock.own = cfg.Now
	return s, nil
}

// checkTemplate returns an error if a template for topics gives no valid names.
func checkTemplate(template, site string) error {
	topic := TopicName(template, site, "s")
	if err := metadata.ValidateStreamName(topic); err != nil {
		return fmt.Errorf("uplink topic %q gives an invalid topic name, such as %q: %w", template, topic, err)
	}
	return nil
}

// TopicName returns the topic of a stream upstream. See Config.Topic for the template. Delivery receipts and the audit log always get a topic
// for each site, so that Kafka's ACLs can keep one site from forging those of another.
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

// topicOf returns the name of the topic for partition p. Logs that the gateway brought from another site keep their
// topic: its name may contain the name of that site.
//
// A fixed topic is for Config.OnlyStream. Other streams may be left from an earlier configuration, or come from that of
// another gateway. They also keep their topic. If they have none, the error has the kind drain.Denied.
func (s *Sink) topicOf(p metadata.PartitionID, c *drain.Cursor) (string, error) {
	stream := metadata.Origin(p.Stream)
	hasTopic := !isFixed(s.cfg.Topic) || stream == s.cfg.OnlyStream || hasOwnTopic(stream)
	keepsTopic := metadata.IsForeign(p.Stream) || !hasTopic
	switch {
	case keepsTopic && c.Target.Topic != "":
		return c.Target.Topic, nil
	case !hasTopic:
		return "", &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("stream %q has no topic, since topic = %q in [uplink.kafka] is for one stream: use topic = %q, or declare the stream with drain = false",
			stream, s.cfg.Topic, s.cfg.Topic+".{stream}")}
	}
	return TopicName(s.cfg.Topic, s.cfg.Site, stream), nil
}

// Uplink returns the state of the uplink.
func (s *Sink) Uplink() drain.Uplink {
	u := s.uplink.Status()
	u.Created = s.topics.created()
	s.describeWaiting(&u)
	if by, isTested := s.clock.ahead(); isTested {
		u.ClockAheadSeconds = int64(by.Round(time.Second) / time.Second)
	}
	u.Fallbacks = append(s.topics.uncompressed(), s.fallbacks.List()...)
	return u
}

// RetryNow ends a back-off, and makes Run request metadata.
func (s *Sink) RetryNow() { s.uplink.RetryNow() }

// Client returns the sink's client, so that other requests to the centre need no connections of their own. Run closes it.
func (s *Sink) Client() *kafka.Client { return s.client }

// NoteAnswer notes that a broker has answered a request of another package. That answer replaces a probe.
func (s *Sink) NoteAnswer() { s.uplink.Answered() }
