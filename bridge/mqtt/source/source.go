package source

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Appender stores records, like ingest.Accumulator. AppendFrom copies r, and may block to apply backpressure.
// If it returns nil, it later calls c.Complete(seq, ...) exactly once. If it returns an error, the record is
// not stored.
type Appender interface {
	AppendFrom(ctx context.Context, from ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error
}

// Router converts a message to a record, like mqtt.Router. Map fills in rec and returns the partition. rec
// may alias p and the Router's own memory, since the source does not use it after the next call. A source
// never calls Map concurrently. An error means that the message is rejected.
type Router interface {
	Map(p *packet.Publish, rec *batch.Record) (metadata.PartitionID, error)
	// MapRejected is like Map, for a message that is kept for an operator.
	MapRejected(p *packet.Publish, reason string, rec *batch.Record) metadata.PartitionID
}

// Source reads messages from one external broker.
type Source struct {
	config   Config
	creds    *certs.Credentials
	router   Router
	appender Appender
	log      *slog.Logger
	timing   timing
	state    state
	uplink   *Uplink // nil if the site does not drain to an MQTT broker

	retained Retained
	unstored func(metadata.PartitionID, *batch.Record) // may be nil

	toLocal, toRemote topicmap.Mapper
	subscriptions     []*subscription

	running context.Context // canceled when the source stops

	echoes echoes // only on shared connections

	hadSession bool             // whether the source has been connected before; used by one connection at a time
	rejected   *loglimit.Logger // limits logging of messages that cannot be stored
}

// timing holds a source's timeouts and intervals. Tests override them.
type timing struct {
	connect         time.Duration // timeout from dial to CONNACK
	subscribe       time.Duration // timeout from SUBSCRIBE to SUBACK
	sharedSubscribe time.Duration // the same on a shared connection, where SUBSCRIBE may be queued behind records
	resubscribe     time.Duration // interval between attempts to subscribe to rejected filters
	keepAlive       time.Duration // MQTT keep alive interval
	windowFull      time.Duration // how long the handler waits for space in the window
	lastAcks        time.Duration // how long to wait for in-flight commits when the source stops
	disconnect      time.Duration // timeout after DISCONNECT
	probe           time.Duration // timeout for hasNotice
	minRetry        time.Duration // minimum backoff before a rejected append is retried
	maxRetry        time.Duration
	minBackoff      time.Duration // minimum backoff between connections
	maxBackoff      time.Duration // a connection that lasts this long resets the backoff
}

// pingTimeout is the timeout for PINGRESP, allowing for the fact that it cannot be read while the window is
// full.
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
	minRetry:        50 * time.Millisecond,
	maxRetry:        2 * time.Second,
	minBackoff:      500 * time.Millisecond,
	maxBackoff:      time.Minute,
}

// New returns a source, which must be started with Run. creds holds the credentials from the files named in
// config.
func New(config Config, creds *certs.Credentials, router Router, appender Appender, log *slog.Logger) *Source {
	config.Window = cmp.Or(config.Window, DefaultWindow)
	s := &Source{
		config: config, creds: creds, router: router, appender: appender,
		log:      log,
		timing:   defaultTiming,
		retained: func(string) (*record.Message, bool) { return nil, false },
		toLocal:  config.Topics.ToLocal(), toRemote: config.Topics.ToRemote(), subscriptions: subscriptionsFor(config.Topics),
	}
	s.rejected = loglimit.New(s.log)
	s.timing.keepAlive = cmp.Or(config.KeepAlive, s.timing.keepAlive)
	return s
}

// Run reads messages until ctx is canceled, and then returns nil. It reconnects after a connection error,
// which it reports through Status.
func (s *Source) Run(ctx context.Context) error {
	s.running = ctx
	backoff := retry.Backoff{Min: s.timing.minBackoff, Max: s.timing.maxBackoff}
	for {
		began := time.Now()
		err := s.runConnection(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if time.Since(began) >= s.timing.maxBackoff {
			backoff.Reset()
		}
		wait := backoff.Next()
		s.state.setError(err)
		s.log.Warn("bridge is down", "error", err, "backoff", wait.Round(time.Millisecond))
		if retry.Sleep(ctx, wait) != nil {
			return nil
		}
	}
}

// runConnection connects to the broker and returns when the connection closes.
func (s *Source) runConnection(ctx context.Context) error {
	defer s.state.setDisconnected()
	c := newConnection(ctx, s)
	defer c.fail(nil)
	c.isFromUpstream = s.isUpstream(ctx)
	if err := c.open(); err != nil {
		return err
	}
	return c.run()
}
