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

// Forever is the Expiry of an MQTT 3 session. It stays until the client ends it, or for Config.Expiry.
const Forever uint32 = math.MaxUint32

// TakeoverPause is how long a connection keeps its client id if it has taken the id from another open connection. Two
// devices with one id would otherwise replace each other hundreds of times a second, with a write to flash each time.
const TakeoverPause = time.Second

// ReturnTime is how long a client may take to connect again after its gateway has stopped or died.
// Then its will is published.
const ReturnTime = 20 * time.Second

// State is a client's session while the client is away.
type State struct {
	Subscriptions []packet.Subscription

	// Positions are the offsets from which the client needs records.
	Positions map[metadata.PartitionID]int64

	// Unacked are the deliveries without an acknowledgement, oldest first. The client gets them
	// again with the same packet ids. Positions are after them.
	Unacked []Delivery

	// Received are the stored QoS 2 messages of the client for which PUBREL has not come.
	Received []Received

	// The client's QoS 2 messages are numbered, and their records have the numbers. Received is
	// complete for the messages before Number. Records of later ones can only be in the partitions
	// Published, from the given offsets on. After a crash, the missing packet ids are read from
	// there.
	Number    uint32
	Published map[metadata.PartitionID]int64

	// Interrupted means that Received may lack packet ids. Open also sets it if Close was not
	// called for the last connection, since its gateway has crashed or can't be reached.
	Interrupted bool

	// IsUnsaved means that the subscriptions are not on flash yet. Only Open sets it.
	IsUnsaved bool
}

// Received is a QoS 2 message that is stored.
type Received struct {
	PacketID uint16
	Content  uint32 // checksum of topic and payload, since the client may use the packet id for another message
}

// Delivery is a message that was sent to the client.
type Delivery struct {
	PacketID  uint16
	QoS       byte // 1 or 2
	Retain    bool // the retain flag
	Received  bool // PUBREC has come, so only PUBREL has to be sent again
	Partition metadata.PartitionID
	Offset    int64
}

// Expected returns the type of the packet with which the client has to answer.
func (d *Delivery) Expected() packet.Type {
	switch {
	case d.QoS == 1:
		return packet.TypePuback
	case d.Received:
		return packet.TypePubcomp
	}
	return packet.TypePubrec
}

// Will is the message that is published when a client has disappeared.
type Will struct {
	Message packet.Publish // shares no memory with the CONNECT
	Delay   uint32         // seconds after the end of the connection; the will is dropped if the client is back by then
}

// Owner is the user to whom a session belongs, which is the user of the last connection.
type Owner struct {
	User      string `msgpack:"u,omitempty"`
	Certified bool   `msgpack:"k,omitempty"` // the user has logged in with a certificate, and need not be in the list of users
	Address   string `msgpack:"h,omitempty"` // of a client whose user name proves nothing, as in share.Holder

	// The remaining fields say which permissions apply to the will. They don't affect who may use the session.
	Claimed string `msgpack:"claimed,omitempty"` // a user name that the listener has not verified; User is "" then
	ACL     string `msgpack:"acl,omitempty"`     // the listener's own ACL file, or NoACL; "" for the server's ACL
}

// NoACL is Owner.ACL for a client of a listener without an ACL.
const NoACL = "-"

// Holder returns the holder for which the owner's sessions are counted.
func (o Owner) Holder() quota.Holder {
	if o.Address != "" {
		return quota.Holder{Address: o.Address}
	}
	return quota.Holder{User: o.User}
}

// Client has the part of a CONNECT that is about the session.
type Client struct {
	Key string // see the function Key
	Owner

	// MayUseSession reports whether the client may continue or replace what is stored under its key. If not, Open changes
	// nothing, and returns an *OwnerError. If MayUseSession is nil, the client may have all sessions.
	MayUseSession func(KeyUse) bool

	// OnlyResumes means that the client gets no new session: Open then sets Expiry to 0.
	OnlyResumes bool
	// TookOver means that the client has ended another open connection with its id. Open sets it if
	// that was a connection to another gateway.
	TookOver bool

	CleanStart bool
	Will       *Will // nil: no will

	// Expiry is how many seconds the session stays after the end of the connection. With 0 it ends
	// with the connection. Open sets it to 0 if there is no room for the session.
	Expiry uint32

	// These functions are called from any goroutine until Close returns. They must not block.

	// TakenOver is called when the client has connected to another gateway. It has to end the
	// connection here. Close then sends the session to the other gateway.
	TakenOver func()
	// GiveWay is called when the session has ended, since its holder has the most. It has to end the connection.
	GiveWay func()
	// IsIdle reports whether the client has acknowledged all records up to the live position of
	// each partition, and has no QoS 2 packet id in use.
	IsIdle func() bool
	// State returns the current session, or nil while it is incomplete. Then the last saved session
	// is kept. Deliveries that are acknowledged during the call may still be in it.
	State func() *State
}

// checkOwner returns an *OwnerError if the client may not use the session of o.
func (c *Client) checkOwner(o Owner, isConnected bool) error {
	if c.MayUseSession == nil || c.MayUseSession(KeyUse{Key: c.Key, Owner: o, IsConnected: isConnected}) {
		return nil
	}
	return &OwnerError{o}
}

// OwnerError is the error of Open if another user has the session key. The client needs another key.
type OwnerError struct{ Owner }

func (e *OwnerError) Error() string {
	return fmt.Sprintf("the user %q has just taken the session", e.User)
}

// End describes the end of a connection.
type End struct {
	State  *State // nil if the session ends, too
	Expiry uint32 // as in Client; an MQTT 5 client may change it with its DISCONNECT
	Will   bool   // the will has to be published

	// Stopped means that this gateway stops. TakenOver means that the client has a new connection
	// to this gateway. In both cases the will is published only if the client does not come back,
	// or if its new connection ends the session. (A will that waits for its delay is dropped when
	// the client connects, also with CleanStart: MQTT-3.1.2-8.)
	Stopped, TakenOver bool
}

// Publish stores the will of a client as a record. It does not block. done is called when the
// record is on flash, or with an error. After an error, Publish has to be called again. The records
// of one caller keep their order. client is the client id, not the session key.
type Publish func(client string, o Owner, w *Will, done func(error))

// Store keeps the sessions of a site.
type Store interface {
	// Keys returns the session keys that are in use for a client id, beginning with the plain id. The error is that of ctx.
	Keys(ctx context.Context, id string) ([]KeyUse, error)

	// Open is called when a client connects. It returns the client's session, or nil if the client
	// has none, or wants a new one. If the client is connected to another gateway, that connection
	// is ended first. When Open returns, a session with an Expiry is on flash, so the client finds
	// it even if this gateway dies. Before Open, the caller has to end all connections of the
	// client to this gateway, and call Close for each.
	Open(ctx context.Context, c *Client) (*State, error)

	// Save replaces the session of a connected client. It returns when the session is on flash.
	// After a crash of this gateway, the client continues with it. Save calls state once. Several
	// goroutines may call Save: an older state never replaces a newer one.
	Save(ctx context.Context, key string, state func() *State) error

	// Close is called when a connection has ended. It does not wait for flash. The next Open
	// returns the session in e.
	Close(key string, e End)

	// Seconds returns the time of the site's clock, which all gateways share. It does not change
	// when a system clock is set.
	Seconds() int64
}

// Registry is a Store that knows to whom client ids belong, also those without a session.
type Registry interface {
	// ClaimID makes o, a verified user, the owner of a client id, or renews its ownership. It has no effect if the id has
	// another owner than o and the user replaces. It does not wait for the disk, and writes about once a week for an id
	// that stays in use.
	ClaimID(id string, o Owner, replaces string)
	// IDOwner returns the owner of a client id. If none is registered, that is a verified user that has a session with the id.
	// It does not block, and may be called with any lock held.
	IDOwner(id string) (Owner, bool)
	// SessionOwners returns the verified users that have a session with a client id. It does not block either.
	SessionOwners(id string) []Owner
	// Forget ends the sessions of all users with a client id at all gateways, drops their wills, and forgets the id's owner.
	// It returns when that is on flash. No client with the id may be connected to this gateway.
	Forget(ctx context.Context, id string) error
}

// Lister is a Store that lists the clients that have a session and are connected to no gateway.
type Lister interface {
	Away() iter.Seq[Away]
}

// Away is a client that has a session and is connected to no gateway.
type Away struct {
	Client, User string
	For          time.Duration // time since the end of the last connection; negative if it is not known
}

// Stored is a session that outlasts its connections: see Durable.Stored.
type Stored struct {
	Client string // the client id
	Owner  Owner
	State  *State
}

// Counter is a Store that counts the sessions of clients that are away, and the sessions that have
// expired.
type Counter interface {
	Count() (away, expired int)
}
