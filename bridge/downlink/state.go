package downlink

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt"
	"cistern/bridge/record"
	"cistern/bridge/status"
)

// TableName and TableBytes are the name and size limit of Config.Table.
const (
	TableName  = "downlink"
	TableBytes = 8 << 20
)

// State is the state of a command. Every state except [Pending] is final.
type State string

// The states of a command.
const (
	Pending   State = "pending"   // stored on disk, but not yet acknowledged by the addressee
	Delivered State = "delivered" // acknowledged by the addressee, or executed by the site
	Expired   State = "expired"   // expired without ever being sent to the addressee
	Rejected  State = "rejected"  // the site will never send it, or the addressee responded with an error
	Unknown   State = "unknown"   // the addressee may have received it, and the site will not send it again
)

// IsFinal reports whether s is one of the final states.
func (s State) IsFinal() bool {
	return slices.Contains([]State{Delivered, Expired, Rejected, Unknown}, s)
}

// Table keys. An offset is the command's offset in its stream, in fixed-width hex so that keys sort in offset
// order.
const (
	checkpointKey = "checkpoint"
	entryPrefix   = "c/" // offset
	noticePrefix  = "n/" // offset/name
	offsetDigits  = 12
)

func entryKey(offset int64) string { return fmt.Sprintf("%s%0*x", entryPrefix, offsetDigits, offset) }

func noticeKey(offset int64, name string) string {
	return fmt.Sprintf("%s%0*x/%s", noticePrefix, offsetDigits, offset, name)
}

// parseOffset returns the offset in a key. ok is false if the key has another prefix.
func parseOffset(key, prefix string) (offset int64, ok bool) {
	digits, ok := strings.CutPrefix(key, prefix)
	if !ok || len(digits) < offsetDigits {
		return 0, false
	}
	offset, err := strconv.ParseInt(digits[:offsetDigits], 16, 64)
	return offset, err == nil
}

// encode encodes a table value as msgpack.
func encode(v any) []byte {
	b, _ := msgpack.Marshal(v) // cannot fail: the types contain only strings and numbers
	return b
}

// checkpoint is the ledger's state apart from the entries. It is the last change in every write. The encoded
// field names are part of the on-disk format.
type checkpoint struct {
	Step     uint64               `msgpack:"step"`     // number of writes so far
	Next     int64                `msgpack:"next"`     // all records in the commands stream below this offset have been registered
	Bytes    int64                `msgpack:"bytes"`    // total size of those records
	Unpinned int64                `msgpack:"unpinned"` // retention may delete the records below this offset
	Stale    int64                `msgpack:"stale"`    // retained commands below this offset come from a restored disk image and are not served
	Last     map[int32]Origin     `msgpack:"last"`     // by upstream partition; kept here because retention deletes the records that carry them
	Counts   status.CommandCounts `msgpack:"counts"`

	LastRejection *status.DownlinkEvent `msgpack:"last_rejection"`
	LastFailure   *status.DownlinkEvent `msgpack:"last_failure"`
	LastHeldBack  *status.DownlinkEvent `msgpack:"last_held_back"`
	LastGap       *status.DownlinkEvent `msgpack:"last_gap"`
}

// checkpoint returns the latest checkpoint that this gateway has.
func (d *Downlink) checkpoint() (checkpoint, error) {
	var c checkpoint
	if value, ok := d.c.Table.Get(checkpointKey); ok {
		if err := msgpack.Unmarshal(value, &c); err != nil {
			return checkpoint{}, fmt.Errorf("the downlink's checkpoint can't be read: %w", err)
		}
	}
	if c.Last == nil {
		c.Last = map[int32]Origin{}
	}
	return c, nil
}

// entry is a command's row in the table. Times are Unix milliseconds according to Downlink.now.
type entry struct {
	ID          string `msgpack:"i,omitempty"` // for receipts; "" if the sender wants none
	Topic       string `msgpack:"t"`
	Device      string `msgpack:"d,omitempty"`  // see record.Command
	After       string `msgpack:"b,omitempty"`  // the command's record.Barrier
	QoS         byte   `msgpack:"q,omitempty"`  // the subscription may downgrade it
	Retain      bool   `msgpack:"r,omitempty"`  // later subscribers may receive it too
	Expires     int64  `msgpack:"e,omitempty"`  // 0 if it never expires
	StoredAt    int64  `msgpack:"s,omitempty"`  // 0 if it was never pending for a device
	BytesBefore int64  `msgpack:"bt,omitempty"` // checkpoint.Bytes just before its record

	State    State    `msgpack:"st"`
	At       int64    `msgpack:"a,omitempty"` // when it reached its final state
	Reason   string   `msgpack:"re,omitempty"`
	By       receiver `msgpack:"by,omitempty"` // the client that determined the final state, if any
	Response []byte   `msgpack:"an,omitempty"` // see Config.HandleRequest

	// Withdrawn is set once the command may no longer be sent to anyone. It becomes the final state if no one
	// has received the command.
	Withdrawn State `msgpack:"w,omitempty"`
	// Successor is the position of the first newer local message on the command's topic, encoded as a
	// [record.Barrier]; see successor.go.
	Successor string `msgpack:"su,omitempty"`
	// Replaced is set when a local retained message has replaced a retained command. Empty is set if the
	// command only deletes a retained message.
	Replaced bool `msgpack:"rl,omitempty"`
	Empty    bool `msgpack:"em,omitempty"`
	// MaybeSent is set when a connection closes without acknowledging the command.
	MaybeSent bool `msgpack:"m,omitempty"`
	// Reported is the last state whose receipt has been written to the receipts stream.
	Reported State `msgpack:"rp,omitempty"`

	offset  int64
	barrier record.Barrier
}

// decodeEntry decodes an entry. It returns nil if value is empty or corrupt.
func decodeEntry(offset int64, value []byte) *entry {
	e := &entry{offset: offset}
	if len(value) == 0 || msgpack.Unmarshal(value, e) != nil {
		return nil
	}
	return e
}

// entry returns a command's current entry from this gateway's copy of the table, or nil.
func (d *Downlink) entry(offset int64) *entry {
	value, _ := d.c.Table.Get(entryKey(offset))
	return decodeEntry(offset, value)
}

// isOpen reports whether the command may still be sent to its addressee.
func (e *entry) isOpen() bool { return e.State == Pending && e.Withdrawn == "" }

func (e *entry) isDeliveredTo(r receiver) bool { return e.State == Delivered && e.By.is(r) }

// isState is the equivalent of [record.Message.IsState]. Such a command is sent without a claim, because
// subscribers must receive retained messages even when the site has no majority. The site can therefore never
// guarantee that it was not delivered.
func (e *entry) isState() bool { return e.Retain && e.Expires == 0 }

// isRequest reports whether the command is an admin request for the gateways; see Config.HandleRequest.
func (e *entry) isRequest() bool { return strings.HasPrefix(e.Topic, RequestPrefix) }

func (e *entry) pendingCommand() *mqtt.PendingCommand {
	return &mqtt.PendingCommand{Topic: e.Topic, Device: e.Device, QoS: e.QoS, Offset: e.offset}
}

// receiver is a client that a command was sent to.
type receiver struct {
	Client string `msgpack:"c,omitempty"`
	User   string `msgpack:"u,omitempty"` // see mqtt.CommandSubscriber
	Group  string `msgpack:"g,omitempty"` // the shared subscription that the command was delivered through, if any
}

// IsZero lets msgpack omit an empty receiver.
func (r receiver) IsZero() bool { return r == receiver{} }

// is reports whether two receivers are the same client or members of the same shared subscription.
func (r receiver) is(other receiver) bool {
	sameClient := r.Client != "" && r.Client == other.Client && r.User == other.User
	return sameClient || (r.Group != "" && r.Group == other.Group)
}

// notice is a gateway's report to the ledger about a command. The ledger deletes it after merging it into the
// entry.
type notice struct {
	Kind   noticeKind `msgpack:"k"`
	By     receiver   `msgpack:"by,omitempty"`
	State  State      `msgpack:"s,omitempty"` // for entry.Withdrawn
	Reason string     `msgpack:"r,omitempty"`
	At     int64      `msgpack:"a,omitempty"` // Unix milliseconds
}

type noticeKind byte

// The kinds of notice. The first six are stages of a single claim and overwrite each other.
const (
	noticeClaimed      noticeKind = iota + 1 // the gateway may have sent the command and is waiting for the acknowledgment
	noticeAcked                              // acknowledged with PUBACK or PUBREC
	noticeDeclined                           // declined with a reason code, or larger than the client's Maximum Packet Size
	noticeSentAtQoS0                         // there will be no acknowledgment
	noticeAmbiguousAck                       // acknowledged by a client whose ID is also used by another user
	noticeAbandoned                          // sent, but the connection closed without an acknowledgment
	noticeAwaited                            // a connected addressee has not reached the command yet
	noticeWithdrawn                          // an addressee will never receive the command, so the ledger must withdraw it
)

// withdrawnName is the name of every noticeWithdrawn notice. It is fixed so that any gateway can look the
// notice up.
const withdrawnName = "withdrawn"
