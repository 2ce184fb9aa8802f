package source

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Appender stores records, as ingest.Accumulator does. Append copies r, and
// blocks only for back pressure. If it returns nil, it calls c.Complete(seq,
// ...) exactly once. If it returns an error, the record is not stored.
type Appender interface {
	Append(ctx context.Context, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error
}

// Router turns a message into a record, as mqtt.Router does: it fills rec, and returns the partition. rec may refer to p and
// to memory of the Router, since the source does not use it after the next call. A source does not call Map
// concurrently. An error means that the message can never become a record.
type Router interface {
	Map(p *packet.Publish, rec *batch.Record) (metadata.PartitionID, error)
}

// Source reads the messages of one external broker.
type Source struct {
	staleFilters []string // see NewShared

	config   Config
	login    *certs.Login
	router   Router
	appender Appender
	log      *slog.Logger
	timing   timing
	dialNet  func(ctx context.Context, network, address string) (net.Conn, error)
	state    state
	uplink   *Uplink // nil: the site does not drain to an MQTT broker

	retained Retained
	unstored func(metadata.PartitionID, *batch.Record) // may be nil

	toLocal, toRemote topicmap.Mapper
	subscriptions     []*subscription

	running context.Context // ends when the source stops

	// Only a source from NewShared uses these.
	echoes   echoes
	attached sync.Mutex // held while a connection runs

	hadSession bool              // whether the source was connected before; used by one connection at a time
	rejected   *retry.LogLimiter // for messages that can't be stored
}

// timing has the timeouts and intervals of a source. Tests change them.
type timing struct {
	connect         time.Duration // timeout from the dial to CONNACK
	subscribe       time.Duration // timeout from SUBSCRIBE to SUBACK
	sharedSubscribe time.Duration // the same on a connection of the uplink, where SUBSCRIBE may wait behind records
	resubscribe     time.Duration // interval between attempts to subscribe to refused filters
	keepAlive       time.Duration // keep alive interval of MQTT
	windowFull      time.Duration // timeout of the handler for space in the window
	lastAcks        time.Duration // timeout for running commits when the source stops
	disconnect      time.Duration // timeout after DISCONNECT
	probe           time.Duration // timeout of hasNotice
	retryMin        time.Duration // shortest pause before a refused append is retried
	retryMax        time.Duration
	backoffMin      time.Duration // shortest pause between connections
	backoffMax      time.Duration // a connection that lasted this long resets the back-off
}

// pingTimeout is the timeout for PINGRESP, which can't be read while the window is full.
func (t *timing) pingTimeout() time.Duration { return 2 * t.windowFull }

var defaultTiming = timing{
	connect:         15 * time.Second,
	subscribe:       10 * time.Second,
	sharedSubscribe: 5 * time.Minute,
	resubscribe:     time.Minute,
	keepAlive:       30 * time.Second,
	windowFull:      10 * time.Second,
	lastAcks:        time.Second,
	disconnect:      time.Second,
	probe:           5 * time.Second,
	retryMin:        50 * time.Millisecond,
	retryMax:        2 * time.Second,
	backoffMin:      500 * time.Millisecond,
	backoffMax:      time.Minute,
}

// New returns a source, to be started with Run. login has the files that config names.
func New(config Config, login *certs.Login, router Router, appender Appender, log *slog.Logger) (*Source, error) {
	s := newSource(config, router, appender, log)
	s.login = login
	if _, err := s.settings(); err != nil {
		return nil, fmt.Errorf("mqtt source %s: %w", config.URL, err)
	}
	return s, nil
}

func newSource(config Config, router Router, appender Appender, log *slog.Logger) *Source {
	s := &Source{
		config: config, router: router, appender: appender,
		log:      log.With("source", config.URL),
		timing:   defaultTiming,
		dialNet:  new(net.Dialer).DialContext,
		retained: func(string) (*record.Message, bool) { return nil, false },
		toLocal:  config.Topics.ToLocal(), toRemote: config.Topics.ToRemote(), subscriptions: subscriptionsOf(config.Topics),
	}
	s.rejected = retry.NewLogLimiter(s.log)
	s.state.status = Status{URL: config.URL}
	return s
}

// Run reads messages until ctx ends, and then returns nil. After an error of the connection it connects
// again. Status has the error.
func (s *Source) Run(ctx context.Context) error {
	s.running = ctx
	pause := retry.Backoff{Min: s.timing.backoffMin, Max: s.timing.backoffMax}
	for {
		began := time.Now()
		err := s.runConnection(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if time.Since(began) >= s.timing.backoffMax {
			pause.Reset()
		}
		wait := pause.Next()
		s.state.setError(err)
		s.log.Warn("connection to external broker lost, trying again", "error", err, "in", wait.Round(time.Millisecond))
		if retry.Sleep(ctx, wait) != nil {
			return nil
		}
	}
}

// runConnection connects to the broker, and returns when the connection has ended.
func (s *Source) runConnection(ctx context.Context) error {
	defer s.state.setDisconnected()
	c := newConnection(ctx, s)
	defer c.fail(nil)
	c.isFromCentre = s.isCentre(ctx)
	err := c.open()
	if err == nil {
		err = c.run()
	}
	return fmt.Errorf("mqtt source %s: %w", s.config.URL, err)
}
