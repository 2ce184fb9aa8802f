package mqttsink

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// Limits of the sink.
const (
	// MaxWindowBytes bounds the unacknowledged bytes. A larger message is sent on its own.
	MaxWindowBytes = 4 << 20
	// ConnectTimeout bounds dialing, including the TLS handshake, and the wait for CONNACK.
	ConnectTimeout = 15 * time.Second
	// KeepAlive is the default MQTT keep alive. A broker disconnects a client that has not sent a complete
	// packet for one and a half times this long, and on a slow uplink a large record takes minutes to send.
	KeepAlive = 10 * time.Minute
	// PingInterval is how long the sink goes without a packet from the broker before it sends a PINGREQ.
	// It keeps a NAT open, and comes early enough to make TCP keep-alive probes unnecessary.
	PingInterval = 45 * time.Second
	// ResponseTimeout is how long the sink waits for a response before it closes the connection. It waits
	// longer on a slow uplink; see conn.checkLiveness.
	ResponseTimeout = 30 * time.Second
	// DropTimeout is how long, beyond two round trips, a message that the broker is known to have read may go
	// without a response before it counts as dropped. The connection is then closed, because MQTT 5 does not
	// allow resending on the same connection (section 4.4).
	DropTimeout = 3 * time.Second
	// maxRefusedBackoff is the longest pause of a bridge whose TLS connections are refused.
	maxRefusedBackoff = time.Minute
	// closeTimeout is how long the broker gets to close the connection after DISCONNECT.
	closeTimeout = time.Second
)

// Config configures a [Sink] and its connection to the broker. The values must have been validated, as
// agent/config does.
type Config struct {
	URL      string // mqtt://host[:1883], or mqtts://host[:8883] for TLS
	ClientID string // must be unique and stable for this gateway
	User     string
	Password func() string      // called for each connection; may be nil
	TLS      func() *tls.Config // called for each connection; no TLS if it is nil or returns nil
	ALPN     string             // see client.Config
	Prefix   string             // prepended to every topic
	Space    string             // replaces each space in a record's topic; if empty, spaces are kept
	QoS      byte               // 1 or 2
	Window   int                // maximum number of unacknowledged messages, up to 65535

	FallbackURLs []string        // see client.Config
	StateTopic   string          // see client.Session
	KeepAlive    time.Duration   // defaults to the KeepAlive constant
	Protocol     client.Protocol // defaults to client.Auto

	// Retain preserves the retain flag of messages that were published with it, and requires Current.
	// Current reports whether a payload is the current local retained message of a topic, where an empty
	// payload means that there is none. Records that may be out of order keep the flag only if it returns
	// true.
	Retain  bool
	Current func(topic string, payload []byte) bool

	Subscriber client.Subscriber // reads on the same connection; may be nil
	Origin     record.Origin     // marks the messages; if nil, they are not marked

	Dial   client.Dialer
	Logger *slog.Logger
}

// Sink is the drain.Sink for an MQTT broker.
type Sink struct {
	Backoff retry.Backoff // backoff between connection attempts

	cfg          Config
	broker       client.Config // the client config at startup
	bridge       *Bridge       // nil for the upstream
	retain       retainSupport
	uplink       drain.UplinkState[*conn]
	suspects     suspects
	refusals     refusals
	throttle     throttle
	isReplacing  atomic.Bool          // a record has ended the last connection, rather than a restart of the broker
	protocol     client.Protocol      // of the last connection; owned by Run
	latest       atomic.Pointer[conn] // nil while there is no connection
	isV311       atomic.Bool          // as of the last connection
	repeated     atomic.Int64         // see drain.Uplink
	reordered    atomic.Int64
	unsubscribed unsubscribed
	posts        *posts
	fallbacks    drain.Fallbacks
	progress     progressCache
	queues       sync.WaitGroup                                                 // the queues' goroutines
	timing       struct{ connect, response, drop, ping, suspect time.Duration } // overridden in tests
}

// New returns a sink, which connects when Run is called. It returns an error if cfg.URL is invalid.
func New(cfg Config) (*Sink, error) {
	s := &Sink{Backoff: retry.Backoff{Min: drain.MinBackoff, Max: drain.MaxBackoff}, cfg: cfg, suspects: suspects{minTime: PoisonTime}}
	s.timing.connect = ConnectTimeout
	s.timing.response = ResponseTimeout
	s.timing.ping = PingInterval
	s.timing.suspect = suspectDelay
	s.cfg.KeepAlive = cmp.Or(cfg.KeepAlive, KeepAlive)
	s.timing.ping = min(s.timing.ping, s.cfg.KeepAlive)
	s.timing.drop = DropTimeout
	s.throttle.pause = throttlePause
	s.throttle.minLimit = minLimit
	var err error
	if s.broker, err = s.clientConfig(); err != nil {
		return nil, err
	}
	s.uplink.Init(time.Now, cfg.Logger, status.Uplink{Brokers: []string{cfg.URL}, Mode: "at_least_once"})
	s.posts = newPosts(s)
	return s, nil
}

// clientConfig returns the client config for a new connection, with the current password and certificates.
func (s *Sink) clientConfig() (client.Config, error) {
	c := client.Config{ClientID: s.cfg.ClientID, User: s.cfg.User, Dial: s.cfg.Dial, Timeout: s.timing.connect, ALPN: s.cfg.ALPN, Fallbacks: s.cfg.FallbackURLs}
	if s.cfg.Password != nil {
		c.Password = s.cfg.Password()
	}
	if s.cfg.TLS != nil {
		c.TLS = s.cfg.TLS()
	}
	err := c.SetURL(s.cfg.URL)
	return c, err
}

// The explanations that the status gives for at_least_once mode, by MQTT version.
const (
	reasonV5   = "MQTT allows repeated messages; they have the same cistern.id"
	reasonV311 = "the broker supports only MQTT 3.1.1, which does not mark repeated messages"
)

// Run maintains a connection until ctx is canceled, and then returns nil. The backoff is reset after a
// connection that lasted longer than the maximum backoff.
func (s *Sink) Run(ctx context.Context) error {
	s.posts.start(ctx)
	defer s.posts.stop()
	s.uplink.SetState(status.UplinkConnecting, nil)
	for ctx.Err() == nil {
		began := time.Now()
		err := s.connect(ctx)
		if ctx.Err() != nil {
			break
		}
		s.uplink.SetState(status.UplinkDown, err)
		if exceedsSessions(err) {
			s.posts.yield()
		}
		if time.Since(began) > s.Backoff.Max {
			s.Backoff.Reset()
		}
		delay := drain.ReconnectDelay(&s.Backoff, began, err)
		if s.bridge != nil && s.broker.TLS != nil && isRefusal(err) {
			// The handshakes for a closed cloud account must not use up the upstream's daily budget.
			delay = max(delay, min(time.Since(s.uplink.Status().Since), maxRefusedBackoff))
		}
		s.uplink.Sleep(ctx, delay)
	}
	s.queues.Wait()
	s.uplink.SetState(status.UplinkOff, nil)
	return nil
}

// isRefusal reports whether a connection has failed although the broker was reached.
func isRefusal(err error) bool {
	_, isRejected := errors.AsType[*rejection](err)
	_, isUntrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return isRejected || isUntrusted || retry.HungUp(err)
}

// RetryNow cuts the current backoff short.
func (s *Sink) RetryNow() { s.uplink.RetryNow() }

// replaceNow is RetryNow for a connection that a record has ended.
func (s *Sink) replaceNow() {
	s.isReplacing.Store(true)
	s.RetryNow()
}

// connect opens a connection, blocks until it closes, and returns the reason.
func (s *Sink) connect(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c, err := s.redial(ctx)
	if err != nil {
		return fmt.Errorf("connecting to %s: %w", s.broker.Address, err)
	}
	c.ctx = ctx
	if s.bridge != nil {
		s.bridge.setConnected(true)
		defer s.bridge.setConnected(false)
	}
	if s.cfg.Subscriber != nil {
		c.receiver = s.cfg.Subscriber.Attach(client.Shared{Conn: c.mqtt, Send: c.send, Fail: cancel})
	}
	s.latest.Store(c)
	defer s.latest.Store(nil)
	var running sync.WaitGroup
	running.Go(func() { cancel(c.informThrottle(c.read())) })
	running.Go(func() {
		if c.receiver != nil {
			c.receiver.CatchUp()
		}
		if s.bridge != nil {
			s.bridge.restoreRetained(c)
		}
		if ctx.Err() == nil {
			s.markUp(c)
		}
	})
	cancel(c.informThrottle(c.watch()))
	err = context.Cause(ctx)
	c.close(err)
	running.Wait()
	c.net.Close()
	if c.hasRejected() {
		s.uplink.RetryNow() // the broker is working, so reconnect without a backoff
	}
	if isClosedByBroker(err) && c.hasUnreadQoS0() && s.bridge.qos0.noteClose() { // only a bridge uses QoS 0
		s.replaceNow()
	}
	return err
}

// markUp makes a connection available to the flows.
func (s *Sink) markUp(c *conn) {
	s.isV311.Store(c.version == packet.V311)
	s.uplink.Up(c, func(u *status.Uplink) {
		u.ClusterID = s.broker.Address
		u.ModeReason = reasonV5
		if c.version == packet.V311 {
			u.ModeReason = reasonV311
		}
	}, "broker", s.broker.Address, "client_id", s.cfg.ClientID, "mqtt", c.version)
}

// Open waits for a connection and returns the sender for a flow. The flow resumes from its cursor, because an
// MQTT broker can't report which records it has. Errors come from ctx or from opening.Locate.
func (s *Sink) Open(ctx context.Context, p metadata.PartitionID, c *drain.Cursor, opening drain.OpenOptions) (drain.Sender, error) {
	conn, err := s.uplink.Await(ctx)
	if err != nil {
		return nil, err
	}
	to := drain.Target{Cluster: s.broker.Address, Topic: s.cfg.Prefix + metadata.Origin(p.Stream), Partition: p.Partition}
	if err := opening.Locate(ctx, drain.Upstream{Target: to, Unnumbered: true}); err != nil {
		return nil, err
	}
	l := &publisher{conn: conn, partition: p, log: p}
	l.mayBeOvertaken = opening.Flow != drain.Live || metadata.Origin(p.Stream) != p.Stream // a backlog, an orphaned log, or a retry
	if opening.Flow == drain.Replay {
		l.log.Stream += "/" + opening.ReplayID
	}
	q := s.startQueue(l.log, func(q *queue) error { return l.Publish(q.open, q) })
	q.cursor = *c
	q.untimed = conn.version != packet.V5
	return q, nil
}

// IsV311 reports whether the broker supports only MQTT 3.1.1.
func (s *Sink) IsV311() bool { return s.isV311.Load() }

// Uplink returns the state of the connection. Drops is set if the broker may drop records.
func (s *Sink) Uplink() status.Uplink {
	u := s.uplink.Status()
	u.Awaited = s.awaited()
	u.Fallbacks = s.fallbacks.List()
	if s.IsV311() {
		u.Drops = "it supports only MQTT 3.1.1, in which a broker also acknowledges records that it denies: these are lost, and the gateway can't detect it"
	} else {
		u.Drops = s.unsubscribed.String()
	}
	u.Bottleneck = s.bottleneck(time.Now())
	u.Resent = s.repeated.Load()
	u.Reordered = s.reordered.Load()
	return u
}

// bottleneck returns the text for drain.Uplink.Bottleneck.
func (s *Sink) bottleneck(now time.Time) string {
	if text, paced := s.throttle.bottleneck(now); paced {
		return text
	}
	c := s.latest.Load()
	if c == nil || !c.window.isBottleneck(now) {
		return ""
	}
	messages := human.Plural(c.maxInflight, "message")
	if c.maxInflight < c.maxReceive {
		return fmt.Sprintf("the gateway keeps only %s in flight; raise window in [uplink.mqtt]", messages)
	}
	return fmt.Sprintf("the broker allows only %s in flight (Receive Maximum); raise that limit, which is max_inflight_messages in mosquitto.conf", messages)
}

// Bounds on the size of the batches that the drain builds for this sink, in bytes.
const (
	minBatchBytes = 4 << 10
	maxBatchBytes = 32 << 10 // windowBatches of these hold more readings than the default Config.Window
)

// batchBytes returns the size of a batch of sensor readings that the broker accepts in about half a second.
// In normal operation the cursor only advances between batches, so with larger batches the status would show
// no progress, and a crash would cause more duplicates.
func (s *Sink) batchBytes() int {
	const typicalRecordBytes = 200
	c := s.latest.Load()
	if c == nil {
		return minBatchBytes
	}
	records := c.window.acksWithin(500*time.Millisecond, time.Now())
	return min(max(minBatchBytes, typicalRecordBytes*records), maxBatchBytes)
}

// unsubscribedTime is how long the status keeps reporting records without a subscriber after the last such
// record.
const unsubscribedTime = 10 * time.Minute

// unsubscribed counts the records that the broker acknowledged even though their topic had no subscriber.
type unsubscribed struct {
	mu     sync.Mutex
	count  int64
	topic  string // topic of the most recent record
	latest time.Time
}

func (u *unsubscribed) add(topic string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.count++
	u.topic = topic
	u.latest = time.Now()
}

// String describes the count for the status, or returns "" if there has been no such record recently.
func (u *unsubscribed) String() string {
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.latest) > unsubscribedTime {
		u.count = 0
	}
	if u.count == 0 {
		return ""
	}
	return fmt.Sprintf("it had no subscriber for %s, the last for topic %.200q", human.Plural(u.count, "record"), u.topic)
}
