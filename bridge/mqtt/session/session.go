package session

import (
	"context"
	"fmt"
	"iter"
	"math"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

// Forever is the Expiry of an MQTT 3 session, which lasts until the client ends it or Config.Expiry elapses.
const Forever uint32 = math.MaxUint32

// TakeoverDelay is how long a connection keeps a client ID that it took over from another open connection.
// Without it, two devices with the same ID would displace each other hundreds of times a second, with a disk
// write each time.
const TakeoverDelay = time.Second

// ReconnectGrace is how long a client has to reconnect after its gateway stops or dies, before its will is
// published.
const ReconnectGrace = 20 * time.Second

// State is the part of a client's session that is kept while the client is offline.
type State struct {
	Subscriptions []packet.Subscription

	// Positions are the next offsets that the client needs.
	Positions map[metadata.PartitionID]int64

	// Starts are the first offsets of the subscriptions that were added while the client was behind, by filter.
	// The records between Positions and these offsets are only for its older subscriptions.
	Starts map[string]map[metadata.PartitionID]int64

	// Unacked are the unacknowledged deliveries, oldest first. They are redelivered with the same packet IDs.
	// Positions point past them.
	Unacked []Delivery

	// The client has received these messages live, and their records are not below Positions. It has acknowledged those in
	// Ahead, which is a list of record.Sum.
	Ahead       []uint64
	UnackedLive []LiveDelivery

	// Received are the client's stored QoS 2 messages for which no PUBREL has arrived.
	Received []Received

	// The client's QoS 2 messages are numbered, and each record carries its number. Received is complete for
	// the messages before Number. The records of later messages can only be in the partitions listed in
	// Published, at or after the given offsets. After a crash, the missing packet IDs are recovered from
	// there.
	Number    uint32
	Published map[metadata.PartitionID]int64

	// Interrupted means that Received may be missing packet IDs. Open also sets it if Close was never called
	// for the last connection because its gateway crashed or is unreachable.
	Interrupted bool

	// Unsaved means that the subscriptions are not on disk yet. Only Open sets it.
	Unsaved bool
}

// LiveDelivery is an unacknowledged QoS 1 delivery of a message that had no offset yet.
type LiveDelivery struct {
	PacketID uint16
	Sum      uint64 // see record.Sum
}

// Received is a QoS 2 message that has been stored.
type Received struct {
	PacketID uint16
	Content  uint32 // checksum of topic and payload, since the client may reuse the packet ID for another message
}

// Delivery is a message that was sent to the client.
type Delivery struct {
	PacketID  uint16
	QoS       byte // 1 or 2
	Retain    bool // the retain flag
	Received  bool // PUBREC has arrived, so only PUBREL needs to be resent
	Partition metadata.PartitionID
	Offset    int64
}

// Expected returns the packet type with which the client must respond.
func (d *Delivery) Expected() packet.Type {
	switch {
	case d.QoS == 1:
		return packet.TypePuback
	case d.Received:
		return packet.TypePubcomp
	}
	return packet.TypePubrec
}

// Will is the message that is published when a client disconnects unexpectedly.
type Will struct {
	Message packet.Publish // shares no memory with the CONNECT
	Delay   uint32         // seconds after the connection closes; the will is discarded if the client reconnects in time
}

// Owner is the user that a session belongs to, namely the user of its last connection.
type Owner struct {
	User        string `msgpack:"u,omitempty"`
	Certified   bool   `msgpack:"k,omitempty"`        // the user authenticated with a certificate, and need not be in the user list
	HasPassword bool   `msgpack:"password,omitempty"` // the user authenticated with a password
	Address     string `msgpack:"h,omitempty"`        // set for a client whose user name is unverified, as in package quota

	// The remaining fields determine which permissions apply to the will. They do not affect who may use the
	// session.
	Claimed string `msgpack:"claimed,omitempty"` // a user name that the listener has not verified, in which case User is ""
	ACL     string `msgpack:"acl,omitempty"`     // the listener's own ACL file, or NoACL; "" for the server's ACL
}

// NoACL is the value of Owner.ACL for a client of a listener that has no ACL.
const NoACL = "-"

// ProvenUser returns User if a password or a certificate proved it, and otherwise "". A gateway without users
// accepts any name.
func (o Owner) ProvenUser() string {
	if o.HasPassword || o.Certified {
		return o.User
	}
	return ""
}

// Principal returns the principal whose quota the owner's sessions count against.
func (o Owner) Principal() quota.Principal {
	if o.Address != "" {
		return quota.Principal{Address: o.Address}
	}
	return quota.Principal{User: o.User}
}

// Client holds the parts of a CONNECT that concern the session.
type Client struct {
	Key string // see the Key function
	Owner

	// MayUseSession reports whether the client may resume or replace what is stored under its key. If it may
	// not, Open changes nothing and returns an [*OwnerError]. If MayUseSession is nil, the client may use any
	// session.
	MayUseSession func(KeyUse) bool

	// HasGivenUp reports whether the client has closed its connection without waiting for the CONNACK. Open calls it
	// unless it is nil.
	HasGivenUp func() bool

	// OnlyResumes means that the client may resume a session but not create one. If it has none to resume,
	// Open sets Expiry to 0.
	OnlyResumes bool
	// TookOver means that the client has displaced another open connection with the same ID. Open sets it if
	// that connection was to another gateway.
	TookOver bool

	CleanStart bool
	Will       *Will // nil if there is no will

	// Expiry is the number of seconds for which the session outlives the connection. If it is 0, the session
	// ends with the connection. Open sets it to 0 if there is no space for the session.
	Expiry uint32

	// The following functions may be called from any goroutine until Close returns. They must not block.

	// TakenOver is called when the client has connected to another gateway, or when the site has presumed it
	// gone. It must close the local connection. Close then hands the session over to the other gateway.
	//
	// isDisplaced means that an open connection there has taken over from an open one. Only that suggests a second device. Any
	// other entry may be the client's own from earlier, saved late by a gateway whose site clock was ahead.
	TakenOver func(isDisplaced bool)
	// Evict is called when the session has been evicted because its principal uses the most space. It must
	// close the connection.
	Evict func()
	// Idle reports whether the client has acknowledged all records up to the live position of each
	// partition, and has no QoS 2 packet ID in use.
	Idle func() bool
	// State returns the current session, or nil while it is incomplete, in which case the last saved session
	// is kept. The result may still include deliveries that are acknowledged during the call.
	State func() *State
}

// wantsSession reports whether the client gets a new session if it has none to resume.
func (c *Client) wantsSession() bool { return c.Expiry > 0 && !c.OnlyResumes }

// checkOwner returns an *OwnerError if the client may not use the session of o.
func (c *Client) checkOwner(o Owner, connected bool) error {
	if c.MayUseSession == nil || c.MayUseSession(KeyUse{Key: c.Key, Owner: o, Connected: connected}) {
		return nil
	}
	return &OwnerError{o}
}

// OwnerError is returned by Open if the session key belongs to another user. The client must use a different
// key.
type OwnerError struct{ Owner }

func (e *OwnerError) Error() string {
	return fmt.Sprintf("user %q has just taken over the session", e.User)
}

// End describes how a connection ended.
type End struct {
	State  *State // nil if the session ends too
	Expiry uint32 // as in Client; an MQTT 5 client may change it in its DISCONNECT
	Will   bool   // the will must be published

	// Stopped means that this gateway is shutting down, or wants the client to reconnect. TakenOver means that
	// the client has made a new connection to this gateway. In both cases the will is published only if the client does
	// not reconnect, or if its new connection ends the session. (A will that is waiting out its delay is discarded when the
	// client connects, even with CleanStart; see MQTT-3.1.2-8.)
	Stopped, TakenOver bool

	ACL     *string   // replaces Owner.ACL, which may have changed during the connection; nil to keep it
	HeardAt time.Time // when the client last sent something; zero if that may have arrived late
}

// Publish stores a client's will as a record, without blocking. done is called once the record is on disk, or
// with an error, after which the caller must retry. Records from one caller are stored in order. client is
// the client ID, not the session key. ctx is canceled when the client has connected again; a will that is still
// waiting may then be withdrawn.
type Publish func(ctx context.Context, client string, o Owner, w *Will, done func(error))

// Store holds the sessions of a site.
type Store interface {
	// Keys returns the session keys in use for a client ID, starting with the plain ID. The only error is
	// that of ctx.
	Keys(ctx context.Context, id string) ([]KeyUse, error)

	// Open is called when a client connects. It returns the client's session, or nil if the client has none
	// or asked for a new one. If the client is connected to another gateway, that connection is closed first.
	// When Open returns, a session with an Expiry is on disk, so the client can resume it even if this
	// gateway dies.
	//
	// Before calling Open, the caller must close all of the client's connections to this gateway and call
	// Close for each. Open returns an [*OwnerError] if the client may not use the session,
	// [ErrUnavailable], [ErrAbandoned], or the error of ctx.
	Open(ctx context.Context, c *Client) (*State, error)

	// Save replaces a connected client's session, and returns once it is on disk. If this gateway crashes,
	// the client resumes from that session. Save calls state once. It is safe for concurrent use: an older
	// state never replaces a newer one.
	//
	// It fails if ctx is canceled, if the client is no longer connected to this gateway, or if the session
	// does not fit, which [IsNoSpace] detects.
	Save(ctx context.Context, key string, state func() *State) error

	// Timeout returns a timeout for Save: base, plus the time that slow disks need.
	Timeout(base time.Duration) time.Duration

	// Close is called after a connection has closed. It does not wait for the disk. The next Open returns the
	// session in e.
	Close(key string, e End)

	// Seconds returns the time on the site clock, which all gateways share. It is not affected by changes to
	// a system clock.
	Seconds() int64
}

// Registry is a Store that tracks the owners of client IDs, including IDs without a session.
type Registry interface {
	// ClaimID makes the verified user o the owner of a client ID, or renews its ownership. It has no effect
	// if the ID is owned by anyone other than o or the user named by replaces. It does not wait for the disk,
	// and writes about once a week for an ID that stays in use.
	ClaimID(id string, o Owner, replaces string)
	// IDOwner returns the owner of a client ID. If none is registered, it falls back to a verified user that
	// has a session with that ID. It does not block, and may be called with any lock held.
	IDOwner(id string) (Owner, bool)
	// SessionOwners returns the verified users that have a session with a client ID. It does not block.
	SessionOwners(id string) []Owner
	// Forget ends every user's session with a client ID on all gateways, discards their wills, and removes
	// the ID's owner. It returns once the change is on disk. It returns [ErrUnknownClient] if the ID is not
	// known, and also fails if a client with the ID is connected to this gateway.
	Forget(ctx context.Context, id string) error
}

// Lister is a Store that can list the offline clients that have a session.
type Lister interface {
	OfflineClients() iter.Seq[OfflineClient]
	// StoredFor is like [Durable.Stored], but returns only the sessions with one client ID.
	StoredFor(ctx context.Context, id string) ([]Stored, error)
}

// OfflineClient is a client that has a session but is not connected to any gateway.
type OfflineClient struct {
	Client, User string        // User may be unverified
	OfflineFor   time.Duration // time since the last connection closed; negative if unknown
}

// Stored is a persistent session, as returned by [Durable.Stored].
type Stored struct {
	Client string // the client ID
	Owner  Owner
	State  *State
}

// Counter is a Store that counts offline sessions and expired sessions.
type Counter interface {
	Count() (offline, expired int)
}
