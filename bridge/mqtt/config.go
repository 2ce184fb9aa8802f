package mqtt

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/interest"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/relay"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Appender stores records.
type Appender interface {
	// AppendFrom copies r and queues it for partition p. If there is no buffer space for its sender, it may block
	// until ctx is done. If ctx is already done, as it is for QoS 0, it returns an error instead of blocking. If
	// it returns nil and c is not nil, c.Complete(seq, ...) is called exactly once, possibly before AppendFrom
	// returns.
	AppendFrom(ctx context.Context, from ingest.Sender, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error
}

// Keeper provides the space for rejected messages, which the Appender stores in [KeptPartition].
type Keeper interface {
	// Reserve charges a message to its client, and creates the partition if necessary. Its error wraps ingest.ErrFull if
	// there is no more space for this client.
	Reserve(from quota.Principal, client string, size int) error
	// HasSpace reports whether Reserve would find space.
	HasSpace(from quota.Principal, client string) bool
}

// Listener is the configuration of one listener. The struct tags of Listener, Route and Limits are the option
// names in the config file. The values are validated by package agent/config.
type Listener struct {
	Address string `toml:"address"` // host:port

	// Anonymous allows clients without a user name. Such clients are also allowed on a loopback address if
	// Config.Auth is nil, unless Passwords is RejectPasswords.
	Anonymous bool `toml:"anonymous"`
	// Passwords selects how the listener treats a client that sends a user name. The default is
	// VerifyPasswords.
	Passwords string `toml:"passwords"`

	ACLFile string `toml:"acl_file"` // key in Config.ListenerAccess of an ACL that overrides Config.Access; "" for none
	SkipACL bool   `toml:"skip_acl"` // clients may use any topic

	// UserAsClientID replaces each client's ID with its user name, which limits every user to one connection.
	// Clients without a user name are rejected.
	UserAsClientID  bool   `toml:"user_as_client_id"`
	RequireClientID bool   `toml:"require_client_id"` // reject clients with an empty client ID
	ClientIDPrefix  string `toml:"client_id_prefix"`  // reject clients whose ID lacks this prefix

	// MaxConnections, if nonzero, gives the listener its own connection limit instead of sharing
	// Limits.Connections.
	MaxConnections int `toml:"max_connections"`

	certs.Server // TLS options

	WebSocket bool     `toml:"websocket"` // MQTT over WebSocket
	Origins   []string `toml:"origins"`   // web origins that may connect, in addition to the gateway's own host; "*" for any
}

// Values for Listener.Passwords. None of them affects a client whose user comes from its certificate.
const (
	VerifyPasswords = "verify" // Config.Auth checks the password; without Auth, any name is accepted
	IgnorePasswords = "ignore" // any name is accepted, but does not authenticate the client as that user
	RejectPasswords = "reject" // authentication by name and password is disabled
)

// Routes maps topics to partitions. The routes may change while the server runs; a [Router] implements those that don't.
type Routes interface {
	// Router returns the same Router for as long as the routes don't change. A new one takes effect with [Server.Reroute].
	Router() *Router
	// Routable returns the partitions of all streams that a later route could name.
	Routable() []metadata.PartitionID
}

// Retained holds the retained messages.
type Retained interface {
	fanout.Retained
	// RetainUnstored retains a message that a full disk has rejected.
	RetainUnstored(record.Unstored)
}

// Disks tells whether the site has space for more records; see unstored.go.
type Disks interface {
	// MayBeFull reports whether any disk is nearly full. It is called for every message.
	MayBeFull() bool
	// IsFull reports whether a partition rejects records with ingest.ErrFull.
	IsFull(metadata.PartitionID) bool
}

// Site connects a server to the other gateways that its clients may use.
type Site interface {
	// WasOutOfTouch reports whether this gateway has been frozen or cut off from them since the given time, and so
	// recently that what clients sent then may still arrive.
	WasOutOfTouch(since time.Time) bool
	// IsCutOff reports whether this gateway has lost the majority of its site.
	IsCutOff() bool
	// MayHaveGrownSinceLapse reports whether this gateway may have read new records of a partition since it was last found out of touch.
	MayHaveGrownSinceLapse(metadata.PartitionID) bool
	// IsAvailable reports whether a partition has the leader and replicas that it needs to acknowledge records.
	IsAvailable(metadata.PartitionID) bool
	// TrackVIP is called when a client has authenticated through Config.VirtualIP, and again when that connection
	// closes. port is the listener's port. It must not block.
	TrackVIP(client netip.AddrPort, port uint16, open bool)
}

// Bridges describes the gateway's connections to other brokers.
type Bridges interface {
	// FindLoop returns the URL of a broker from which the gateway would re-ingest the messages that a remote bridge
	// receives for filter, or "" if there is none. notificationTopic is where that bridge reports its state, or "".
	FindLoop(ctx context.Context, bridge netip.Addr, notificationTopic, filter string) string
	// SysStates maps topics under ConnectionPrefix to functions that return the state of a bridge, or "" if it is
	// unknown. The functions must not block.
	SysStates() map[string]func() string
	// LocalTopic returns the topic under which a bridge would now store a rejected message, or an error if it would not.
	LocalTopic(bridge string, rejected *batch.Record) (string, error)
}

// Config is the configuration of a Server. Only Routes and Appender are required.
type Config struct {
	Listeners []Listener
	Limits    Limits
	// ConnectionMemory is the memory for the state of all connections, in bytes; 0 means 1 GiB. It sets the number of
	// turns, and can lower the default of Limits.Connections.
	ConnectionMemory int

	// Who may connect.
	Auth           auth.Authenticator     // nil if no users are configured
	Accounts       auth.Accounts          // also covers certificate users, which do not need Auth
	Access         auth.Access            // nil if every client may use any topic
	ListenerAccess map[string]auth.Access // by Listener.ACLFile

	// Where messages go.
	Routes   Routes
	Appender Appender
	// Hurry ends the wait of the Appender's records for others to share their commit. It must not block.
	Hurry func()
	// AwaitResults waits until the records that the Appender has accepted for a partition have their results, or ctx is canceled.
	AwaitResults func(ctx context.Context, p metadata.PartitionID)

	Keeper    Keeper // nil if the Appender takes any amount of rejected messages
	Disks     Disks
	DiskQuota *quota.Disk // divides the backlog's disk space among clients; nil if any client may fill it
	// Origin recognizes the site's own records when a client loops them back. They are acknowledged but not
	// stored.
	Origin record.Origin

	// What subscribers receive.
	Logs      func(metadata.PartitionID) (fanout.Log, error) // nil to reject every SUBSCRIBE
	Retained  Retained                                       // nil to disable retained messages
	Shares    fanout.Site                                    // nil if shared subscriptions are local to this gateway
	Sessions  session.Store                                  // nil if sessions do not outlive the process
	Commands  Commands                                       // nil to treat records in metadata.CommandsStream like any others
	Relay     *relay.Relay                                   // must watch the Appender's partitions; nil if subscribers receive messages only from the logs
	Interest  *interest.Registry                             // nil if new subscriptions need not wait for uncommitted records
	QueueQoS0 bool                                           // see fanout.Config.QueueQoS0
	Version   string                                         // software version, published under $SYS

	// Other gateways and brokers.
	Site      Site       // nil on a standalone gateway
	VirtualIP netip.Addr // of Site; the zero value if it has none
	Bridges   Bridges

	// What operators see.
	Problems *Problems
	Roster   *roster.Roster // remembers the clients that have disconnected
	Metrics  *metrics.Set
	Logger   *slog.Logger // nil for slog.Default()
}

// MaxPacketBytes is both the default and the upper bound for Limits.PacketBytes. The record for a packet of
// this size fits in metadata.MaxLargeBatchBytes, even with the longest possible topic in both its key and a
// header.
const MaxPacketBytes = 3_000_000

// The defaults of Limits.FailureRate and Limits.FailureBurst.
const DefaultFailureRate, DefaultFailureBurst = 200, 2000

// Limits that are not configurable.
const (
	maxConnectBytes = 16 << 10 // size of a CONNECT
	maxTopicAliases = 32       // per MQTT 5 client
	maxQueueBytes   = 1 << 20  // unsent deliveries per subscriber
)

// Limits bounds the memory and CPU time that clients can consume. A zero value selects the default; see
// withDefaults.
type Limits struct {
	Connections    int           `toml:"max_connections"` // authenticated clients; the same number may be waiting to authenticate
	FailureRate    int           // failed connections per second from one address (IPv6: /64)
	FailureBurst   int           // failed connections allowed in a burst, on top of FailureRate
	ConnectTimeout time.Duration // from accept to the end of the CONNECT
	KeepAlive      time.Duration `toml:"max_keep_alive"` // maximum keep alive for MQTT 5 clients (Server Keep Alive); 0 for no limit
	PacketTimeout  time.Duration // an incomplete packet must grow by progress.MinBytes within this time
	PacketBytes    int           `toml:"max_packet_bytes"`  // maximum size of any packet except CONNECT
	PayloadBytes   int           `toml:"max_payload_bytes"` // maximum payload size of a PUBLISH or will; 0 if only PacketBytes applies
	WriteTimeout   time.Duration // a client that accepts no output for this long is considered dead
	LingerTimeout  time.Duration // before closing a connection, drain its input until it is quiet for this long

	// ReceiveMaximum is the number of PUBLISH packets per client that may be waiting for their commit. If a
	// client sends more, the server reads them later. It caps a client's throughput: 256 messages per 20 ms
	// commit is 12,800 messages per second.
	ReceiveMaximum int

	// SessionExpiry is how long an MQTT 3 session is kept after its client disconnects; 0 means forever. The
	// session.Store must be configured with the same value.
	SessionExpiry time.Duration `toml:"session_expiry"`

	OutputBytes   int // unsent acks and other responses per client
	Subscriptions int // per client; Home Assistant uses two per entity
	QueueMessages int // unsent deliveries per subscriber

	// MemoryBytes bounds the total size of all clients' read buffers, delivery queues, subscriptions and
	// topic aliases. When it is exhausted, the principal that uses the most is throttled or evicted.
	MemoryBytes int

	StopTimeout time.Duration // how long shutdown waits for outstanding acks
	ResendDelay time.Duration // from deferring a message to closing its connection

	TakeoverDelay time.Duration // between takeovers of a client ID on this gateway; see session.TakeoverDelay
}

// withDefaults returns l with its zero values replaced by the defaults.
func (l Limits) withDefaults() Limits {
	return Limits{
		Connections:    cmp.Or(l.Connections, defaultConnections),
		FailureRate:    cmp.Or(l.FailureRate, DefaultFailureRate),
		FailureBurst:   cmp.Or(l.FailureBurst, DefaultFailureBurst),
		ConnectTimeout: cmp.Or(l.ConnectTimeout, 30*time.Second),
		KeepAlive:      l.KeepAlive,
		TakeoverDelay:  cmp.Or(l.TakeoverDelay, session.TakeoverDelay),
		SessionExpiry:  l.SessionExpiry,
		PacketTimeout:  cmp.Or(l.PacketTimeout, 2*time.Minute),
		PacketBytes:    cmp.Or(l.PacketBytes, MaxPacketBytes),
		PayloadBytes:   l.PayloadBytes,
		WriteTimeout:   cmp.Or(l.WriteTimeout, 30*time.Second),
		LingerTimeout:  cmp.Or(l.LingerTimeout, time.Second),
		ReceiveMaximum: cmp.Or(l.ReceiveMaximum, 256),
		OutputBytes:    cmp.Or(l.OutputBytes, 64<<10),
		Subscriptions:  cmp.Or(l.Subscriptions, 10_000),
		QueueMessages:  cmp.Or(l.QueueMessages, 1000),
		MemoryBytes:    cmp.Or(l.MemoryBytes, 64<<20),
		StopTimeout:    cmp.Or(l.StopTimeout, 5*time.Second),
		ResendDelay:    cmp.Or(l.ResendDelay, 2*time.Second),
	}
}
