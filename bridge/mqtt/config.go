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
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Appender stores records.
type Appender interface {
	// Append copies r, to store it in the partition p. It may wait for room until ctx is done. If ctx is done already,
	// it returns an error instead of waiting (QoS 0). If Append returns nil and c is not nil, c.Complete(seq, ...) is
	// called exactly once, perhaps before Append returns.
	Append(ctx context.Context, p metadata.PartitionID, r *batch.Record, c ingest.Completion, seq uint64) error
}

// Listener is the configuration of one listener. The tags of Listener, Route and Limits are keys of the configuration
// file. The package agent/config has checked the values.
type Listener struct {
	Address string `toml:"address"` // host:port

	// Anonymous allows clients without a user name. They are also allowed on a loopback address if Config.Auth is nil, unless
	// Passwords is RejectPasswords.
	Anonymous bool `toml:"anonymous"`
	// Passwords says what the listener does with a client that sends a user name. "" is VerifyPasswords.
	Passwords string `toml:"passwords"`

	ACLFile string `toml:"acl_file"` // key of Config.ListenerAccess, which then replaces Config.Access; "" for none
	SkipACL bool   `toml:"skip_acl"` // clients may use every topic

	// UserAsClientID replaces the client id of each client by its user name, so that a user has one connection. Clients without a
	// user name are rejected.
	UserAsClientID  bool   `toml:"user_as_client_id"`
	RequireClientID bool   `toml:"require_client_id"` // clients with an empty client id are rejected
	ClientIDPrefix  string `toml:"client_id_prefix"`  // clients whose id does not begin with it are rejected

	// MaxConnections gives the listener a limit of its own, instead of a share of Limits.Connections. 0 for none.
	MaxConnections int `toml:"max_connections"`

	certs.Server // encryption

	WebSocket bool     `toml:"websocket"` // MQTT in WebSocket messages
	Origins   []string `toml:"origins"`   // of web pages that may connect, besides those of the gateway's own host; "*" for all
}

// Values of Listener.Passwords. None of them affects a client whose certificate names its user.
const (
	VerifyPasswords = "verify" // Config.Auth checks the password; without Auth every name is accepted
	IgnorePasswords = "ignore" // every name is accepted, but does not make the client that user
	RejectPasswords = "reject" // nobody can log in with a name and a password
)

// Config is the configuration of a Server.
type Config struct {
	Listeners []Listener
	Auth      auth.Authenticator // nil without users
	Accounts  auth.Accounts      // also of users with a certificate, which need no Auth
	// Revision returns a number that increases when Accounts or Access may have changed. It may be nil.
	Revision func() uint64
	// Router is called for each CONNECT. A connection uses the same Router until it ends, so that all its records of a
	// key go to one partition.
	Router   func() *Router
	Appender Appender
	// Rejected stores messages that can't be stored in their own stream, in partition 0 of metadata.RejectedStream. If
	// it is nil, they are only counted.
	Rejected Appender
	Logs     func(metadata.PartitionID) (fanout.Log, error) // nil if SUBSCRIBE is refused
	Retained fanout.Retained                                // nil without retained messages
	Version  string                                         // of the program, for $SYS
	Shares   fanout.Site                                    // nil if only clients of this gateway share subscriptions
	Sessions session.Store                                  // nil if sessions end with this process
	Access   auth.Access                                    // nil if every client may use every topic
	// LateAuth is for a server without Auth, whose listeners need no user. It returns nil until there are users. From then on
	// a client that sends a name needs its password, or it would get that user's permissions. LateAuth may be nil.
	LateAuth func() auth.Authenticator
	// ListenerAccess has the ACL of each Listener.ACLFile.
	ListenerAccess map[string]auth.Access

	Commands Commands // nil if records of metadata.CommandsStream are like all others

	Flash *quota.Disk // shares the room for the backlog; nil if each client may fill it

	// These are for a full disk, see unstored.go. Each may be nil.
	MayBeFull func() bool                     // reports whether a disk of the site is nearly full; it is called for each message
	Full      func(metadata.PartitionID) bool // reports whether a partition rejects records with ingest.ErrFull
	Retain    func(record.Unstored)           // keeps a rejected message that has the retain flag
	Relay     func([]record.Unstored)         // passes rejected messages to Server.DeliverUnstored at the other gateways

	// Origin recognises the site's own records if a client brings them back. They are confirmed, and not stored.
	Origin record.Origin
	// LoopOf returns the URL of a source that would read again the messages that a bridge gets for filter, or "". notice
	// is the topic of the bridge's state, or "". LoopOf may be nil.
	LoopOf func(ctx context.Context, bridge netip.Addr, notice, filter string) string

	// WasAway reports whether this gateway has been out of touch with its site after a time. Available reports whether a
	// partition has the leader and the replicas to confirm records. Both are nil on a site of one.
	WasAway   func(since time.Time) bool
	Available func(metadata.PartitionID) bool

	// VirtualIP is the address that moves between the gateways of the site, or zero. TrackVirtual is called when a client has
	// logged in through it, and when that connection has closed. port is the listener's. TrackVirtual must not block.
	VirtualIP    netip.Addr
	TrackVirtual func(client netip.AddrPort, port uint16, open bool)

	QueueQoS0 bool // see fanout.Config.QueueQoS0

	Limits Limits

	Metrics *metrics.Set // nil for a new set
	Logger  *slog.Logger // nil for slog.Default()

	// Connections has topics that begin with ConnectionPrefix, each with a function that returns its retained value: the state of a bridge, or ""
	// if that is unknown. The functions must not block.
	Connections map[string]func() string
}

// MaxPacketBytes is the default of Limits.PacketBytes, and its largest value. The record of such a packet fits
// metadata.MaxLargeBatchBytes, with the longest topic as its key and in a header.
const MaxPacketBytes = 3_000_000

// Limits of all servers.
const (
	maxConnectBytes = 16 << 10 // size of a CONNECT
	maxTopicAliases = 32       // per MQTT 5 client
	maxQueueBytes   = 1 << 20  // of unsent deliveries for one subscriber
)

// Limits bound the memory and the work that clients can cause. Zero means the default, see withDefaults.
type Limits struct {
	Connections  int           `toml:"max_connections"` // of clients; as many again may be logging in
	FailureRate  int           // failed connections per second from one address (IPv6: /64)
	FailureBurst int           // failed connections at once, above FailureRate
	ConnectTime  time.Duration // from accept to the end of the CONNECT
	KeepAlive    time.Duration `toml:"max_keep_alive"` // longest keep alive of MQTT 5 clients (Server Keep Alive); 0 for no limit
	PacketTime   time.Duration // an incomplete packet has to grow by progress.MinBytes within this time
	PacketBytes  int           `toml:"max_packet_bytes"`  // size of any packet but CONNECT
	PayloadBytes int           `toml:"max_payload_bytes"` // size of the payload of a PUBLISH or a will; 0 if only PacketBytes limits it
	WriteTime    time.Duration // a client that receives no byte of its output for so long counts as gone
	LingerTime   time.Duration // before a connection is closed, its input is read until the client is silent for so long

	// ReceiveMaximum is the number of PUBLISHes of one client that may wait for their commit. If a client sends more,
	// the server reads them later. The number limits the throughput of a client: 256 PUBLISHes in a commit time of
	// 20 ms are 12,800 per second.
	ReceiveMaximum int `toml:"receive_maximum"`

	// SessionExpiry is how long the session of an MQTT 3 client stays without a connection; 0 for ever. The session.Store
	// needs the same value.
	SessionExpiry time.Duration `toml:"session_expiry"`

	OutputBytes   int // size of unsent acks and answers for one client
	Subscriptions int // per client; Home Assistant has two for each entity
	QueueMessages int // unsent deliveries for one subscriber

	// MemoryBytes bounds read buffers, delivery queues, subscriptions and topic aliases of all clients together. When it
	// is used up, the holder with the most gives way.
	MemoryBytes int

	StopTime   time.Duration // how long a stopping server waits for the remaining acks
	ResendTime time.Duration // from a message that can't be stored now to the end of its connection

	TakeoverPause time.Duration // between connections to this gateway; see session.TakeoverDelay
}

// withDefaults returns l with defaults instead of zeros.
func (l Limits) withDefaults() Limits {
	return Limits{
		Connections:    cmp.Or(l.Connections, 12_000),
		FailureRate:    cmp.Or(l.FailureRate, 200),
		FailureBurst:   cmp.Or(l.FailureBurst, 2000),
		ConnectTime:    cmp.Or(l.ConnectTime, 30*time.Second),
		KeepAlive:      l.KeepAlive,
		TakeoverPause:  cmp.Or(l.TakeoverPause, session.TakeoverDelay),
		SessionExpiry:  l.SessionExpiry,
		PacketTime:     cmp.Or(l.PacketTime, 2*time.Minute),
		PacketBytes:    cmp.Or(l.PacketBytes, MaxPacketBytes),
		PayloadBytes:   l.PayloadBytes,
		WriteTime:      cmp.Or(l.WriteTime, 30*time.Second),
		LingerTime:     cmp.Or(l.LingerTime, time.Second),
		ReceiveMaximum: cmp.Or(l.ReceiveMaximum, 256),
		OutputBytes:    cmp.Or(l.OutputBytes, 64<<10),
		Subscriptions:  cmp.Or(l.Subscriptions, 10_000),
		QueueMessages:  cmp.Or(l.QueueMessages, 1000),
		MemoryBytes:    cmp.Or(l.MemoryBytes, 64<<20),
		StopTime:       cmp.Or(l.StopTime, 5*time.Second),
		ResendTime:     cmp.Or(l.ResendTime, 2*time.Second),
	}
}
