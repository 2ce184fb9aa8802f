package mqttsink

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"iter"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// Limits of the sink.
const (
	// WindowBytesMax bounds the unacknowledged bytes. A larger message is sent alone.
	WindowBytesMax = 4 << 20
	// ConnectTimeout bounds dialing with TLS, and the wait for CONNACK.
	ConnectTimeout = 15 * time.Second
	// KeepAlive is the default MQTT keep alive. A broker disconnects a client that sends no complete packet for
	// one and a half times that. On a slow uplink a large record takes minutes.
	KeepAlive = 10 * time.Minute
	// PingInterval is the time without a packet from the broker after which the sink sends PINGREQ.
	PingInterval = time.Minute
	// AnswerTimeout is the time without an answer after which the connection is closed. On a slow uplink
	// it is longer: see conn.checkSilence.
	AnswerTimeout = 30 * time.Second
	// DropTimeout is the time, beyond two round trips, after which a message counts as dropped if the broker is known to
	// have read it and has not responded. The connection is then closed: MQTT 5 allows no resend on the same one.
	DropTimeout = 3 * time.Second
	// closeTimeout is the time for the broker to close the connection after DISCONNECT.
	closeTimeout = time.Second
)

// Config names the broker. agent/config has checked its values.
type Config struct {
	URL      string // mqtt://host[:1883], or with TLS mqtts://host[:8883]
	ClientID string // unique, and always the same for this gateway
	User     string
	Password func() string      // called for each connection; nil: none
	TLS      func() *tls.Config // called for each connection; no TLS if it is nil or returns nil
	ALPN     string             // see client.Config
	Site     string             // part of the ids of records
	Prefix   string             // of all topics
	Space    string             // replaces each space in the topic of a record; empty: spaces stay
	QoS      byte               // 1 or 2
	Window   int                // messages that may be unacknowledged, up to 65535

	FallbackURLs []string        // see client.Config
	StateTopic   string          // see client.Session
	KeepAlive    time.Duration   // 0 for the constant KeepAlive
	Protocol     client.Protocol // "" for client.Auto

	// Retain sets the retain flag of messages that were published with it. IsCurrent must then be set. It reports whether a payload is
	// the retained message of a topic on site now; an empty one stands for none. Records that are out of order keep the flag only then.
	Retain    bool
	IsCurrent func(topic string, payload []byte) bool

	// Topics makes the sink a bridge: see "Bridges" in the package's documentation. The remote prefixes include Prefix.
	Topics topicmap.Rules
	Role   func() Role // of a bridge; nil: the zero Role. It must not block
	// Restorable yields the retained messages on site that a bridge publishes on each new connection: those whose records are drained.
	// It may be nil.
	Restorable iter.Seq[*record.Message]

	// LogEnd returns the offset behind the last record of a partition. It must be set if a topic is bridged both ways.
	LogEnd func(metadata.PartitionID) int64

	Origin record.Origin // marks the messages; nil: they have no mark

	Dial   client.Dialer
	Logger *slog.Logger
}

// Sink is the drain.Sink for an MQTT broker.
type Sink struct {
	Backoff retry.Backoff // between connections

	cfg          Config
	broker       client.Config // the settings at the start
	toRemote     topicmap.Mapper
	toLocal      topicmap.Mapper
	retain       retainSupport
	isRestoring  bool // a connection has ended during restoreRetained; only Run uses it
	uplink       drain.UplinkState[*conn]
	suspects     suspects
	throttle     throttle
	latest       atomic.Pointer[conn] // nil while there is no connection
	repeated     atomic.Int64         // see drain.Uplink
	reordered    atomic.Int64
	expired      atomic.Int64
	unsubscribed unsubscribed
	posts        *posts
	fallbacks    drain.Fallbacks
	places       places
	queues       sync.WaitGroup                                               // their goroutines
	timing       struct{ connect, answer, drop, ping, suspect time.Duration } // tests set other values
}

// New returns a sink. It connects when Run is called.
func New(cfg Config) (*Sink, error) {
	s := &Sink{Backoff: retry.Backoff{Min: drain.BackoffMin, Max: drain.BackoffMax}, cfg: cfg, suspects: suspects{minTime: PoisonTime}}
	s.toRemote, s.toLocal = cfg.Topics.ToRemote(), cfg.Topics.ToLocal()
	s.timing.connect, s.timing.answer, s.timing.ping, s.timing.suspect = ConnectTimeout, AnswerTimeout, PingInterval, suspectPause
	s.cfg.KeepAlive = cmp.Or(cfg.KeepAlive, KeepAlive)
	s.timing.ping = min(s.timing.ping, s.cfg.KeepAlive)
	s.timing.drop, s.throttle.pause, s.throttle.minLimit = DropTimeout, throttlePause, minLimit
	var err error
	if s.broker, err = s.settings(); err != nil {
		return nil, err
	}
	s.uplink.Init(time.Now, cfg.Logger, drain.Uplink{Brokers: []string{cfg.URL}, Mode: "at_least_once"})
	s.posts = newPosts(s)
	return s, nil
}

// settings returns the settings of a new connection, with the present password and certificates.
func (s *Sink) settings() (client.Config, error) {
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

// Explanations of the mode at_least_once in the status, by MQTT version.
const (
	whyV5     = "MQTT allows repeated messages; they have the same cistern.id"
	whyBridge = "MQTT allows repeated messages, and a bridge does not mark them"
	whyV311   = "the broker supports only MQTT 3.1.1, which does not mark repeated messages"
)

// Run keeps a connection until ctx ends. A connection that lasted longer than the longest back-off
// resets the back-off.
func (s *Sink) Run(ctx context.Context) error {
	s.posts.start(ctx)
	defer s.posts.stop()
	for ctx.Err() == nil {
		role := s.role()
		inRole, end := s.whileRole(ctx, role)
		if role.Standby {
			s.uplink.Become(drain.UplinkStandby, nil)
			<-inRole.Done()
		} else {
			s.stayConnected(inRole, role)
		}
		end(nil)
	}
	s.queues.Wait()
	s.uplink.Become(drain.UplinkOff, nil)
	return nil
}

// stayConnected connects in a role, and again after each failure, until ctx ends.
func (s *Sink) stayConnected(ctx context.Context, role Role) {
	s.uplink.Become(drain.UplinkConnecting, nil)
	s.Backoff.Reset()
	for ctx.Err() == nil {
		began := time.Now()
		err := s.connect(ctx, role)
		if ctx.Err() != nil {
			break
		}
		s.uplink.Become(drain.UplinkDown, err)
		if exceedsSessions(err) {
			s.posts.yield()
		}
		if time.Since(began) > s.Backoff.Max {
			s.Backoff.Reset()
		}
		select {
		case <-ctx.Done():
		case <-time.After(s.Backoff.Next()):
		case <-s.uplink.Wake():
		}
	}
}

// RetryNow ends a back-off.
func (s *Sink) RetryNow() { s.uplink.RetryNow() }

// connect connects and waits until the connection ends. It returns the reason.
func (s *Sink) connect(ctx context.Context, role Role) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	c, err := s.dial(ctx, role)
	if err != nil {
		return fmt.Errorf("connecting to %s: %w", s.broker.Address, err)
	}
	c.ctx = ctx
	if role.Subscriber != nil {
		c.receiver = role.Subscriber.Attach(client.Shared{Conn: c.mqtt, Send: c.send, Fail: end})
	}
	s.latest.Store(c)
	defer s.latest.Store(nil)
	var running sync.WaitGroup
	running.Go(func() { end(c.explainEnd(c.read())) })
	running.Go(func() {
		if c.receiver != nil {
			c.receiver.CatchUp()
		}
		if c.restoreRetained(); ctx.Err() == nil {
			s.setUp(c)
		}
	})
	end(c.explainEnd(c.watch()))
	err = context.Cause(ctx)
	c.close(err)
	running.Wait()
	c.net.Close()
	if c.hasRefused() {
		s.uplink.RetryNow() // connect without a back-off: the broker works
	}
	return err
}

// setUp gives a connection to the flows.
func (s *Sink) setUp(c *conn) {
	s.uplink.Up(c, func(u *drain.Uplink) {
		u.ClusterID, u.ModeWhy = s.broker.Address, whyV5
		if c.version == packet.V311 {
			u.ModeWhy = whyV311
		} else if s.cfg.isBridge() {
			u.ModeWhy = whyBridge
		}
	}, "broker", s.broker.Address, "client_id", c.clientID, "mqtt", c.version)
}

// Open waits for a connection, and returns the sender of a flow. The flow continues at its cursor, since an MQTT
// broker does not report which records it has.
func (s *Sink) Open(ctx context.Context, p metadata.PartitionID, c *drain.Cursor, opening drain.Opening) (drain.Sender, error) {
	conn, err := s.uplink.Await(ctx)
	if err != nil {
		return nil, err
	}
	to := drain.Target{Cluster: s.broker.Address, Topic: s.cfg.Prefix + metadata.Origin(p.Stream), Partition: p.Partition}
	if err := opening.Locate(ctx, drain.Upstream{Target: to, Unnumbered: true}); err != nil {
		return nil, err
	}
	l := &publisher{conn: conn, partition: p, log: p, name: c.FlowName(s.cfg.Site, p)}
	l.mayBeOvertaken = opening.Flow != drain.Live || metadata.Origin(p.Stream) != p.Stream // a backlog, an orphaned log, or a retry
	if s.cfg.LogEnd != nil {
		l.backlogEnd = s.cfg.LogEnd(p)
	}
	if opening.Flow == drain.Replay {
		l.log.Stream = l.name
	}
	return s.startQueue(l.log, l.Publish), nil
}

// IsV311 reports whether the broker supports only MQTT 3.1.1.
func (s *Sink) IsV311() bool { return s.uplink.Status().ModeWhy == whyV311 }

// Uplink returns the state of the connection. Drops is set if the broker may drop records.
func (s *Sink) Uplink() drain.Uplink {
	u := s.uplink.Status()
	u.Awaited, u.Fallbacks = s.awaited(), s.fallbacks.List()
	if u.ModeWhy == whyV311 {
		u.Drops = "it supports only MQTT 3.1.1, in which a broker also confirms records that it denies: these are lost, and the gateway can't detect it"
	} else {
		u.Drops = s.unsubscribed.String()
	}
	u.Expired = s.expired.Load()
	u.Bottleneck, u.Repeated, u.Reordered = s.bottleneck(time.Now()), s.repeated.Load(), s.reordered.Load()
	return u
}

// bottleneck returns drain.Uplink.Bottleneck.
func (s *Sink) bottleneck(now time.Time) string {
	if text, paced := s.throttle.bottleneck(now); paced {
		return text
	}
	c := s.latest.Load()
	if c == nil || !c.window.isBottleneck(now) {
		return ""
	}
	messages := human.Plural(c.messages, "message")
	if c.messages < c.receives {
		return fmt.Sprintf("the gateway keeps only %s in flight; raise window in [uplink.mqtt]", messages)
	}
	return fmt.Sprintf("the broker allows only %s in flight (Receive Maximum); raise that limit, which is max_inflight_messages in mosquitto.conf", messages)
}

// Bounds of the batches that the drain makes for this sink, in bytes.
const (
	minBatchBytes = 4 << 10
	maxBatchBytes = 32 << 10 // windowBatches of them have more readings than the default Config.Window
)

// batchBytes returns the size of a batch of sensor readings that the broker accepts in about half a second. While all goes
// well, the cursor moves only between batches: with larger ones, the status would show no progress, and a crash would repeat
// more records.
func (s *Sink) batchBytes() int {
	const typicalRecordBytes = 200
	c := s.latest.Load()
	if c == nil {
		return minBatchBytes
	}
	records := c.window.acksWithin(500*time.Millisecond, time.Now())
	return min(max(minBatchBytes, typicalRecordBytes*records), maxBatchBytes)
}

// unsubscribedTime is how long the status shows that records had no subscriber, after the last such record.
const unsubscribedTime = 10 * time.Minute

// unsubscribed counts the records that the broker has confirmed although their topic had no subscriber.
type unsubscribed struct {
	mu     sync.Mutex
	count  int64
	topic  string // of the latest record
	latest time.Time
}

func (u *unsubscribed) add(topic string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.count++
	u.topic, u.latest = topic, time.Now()
}

// String returns the count for the status, or "" if there was no such record lately.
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
