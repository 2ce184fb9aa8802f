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

// TableName and TableBytes are the name and the size of Config.Table.
const (
	TableName  = "downlink"
	TableBytes = 8 << 20
)

// State is the state of a command. All but Pending are final.
type State string

// The states.
const (
	Pending   State = "pending"   // the site has it on disk, and its addressee has not acknowledged it yet
	Delivered State = "delivered" // the addressee has acknowledged it, or the site has carried it out
	Expired   State = "expired"   // it was never sent to the addressee, and its time is over
	Rejected  State = "rejected"  // the site will never send it, or the addressee has responded with an error
	Unknown   State = "unknown"   // the addressee may have got it, and the site will not send it again
)

// IsFinal reports whether s is one of the final states.
func (s State) IsFinal() bool {
	return slices.Contains([]State{Delivered, Expired, Rejected, Unknown}, s)
}

// Keys of the table. An offset is that of the command in its stream, in hex digits that sort.
const (
	checkpointKey = "checkpoint"
	entryPrefix   = "c/" // offset
	notePrefix    = "n/" // offset/name
	legacyPrefix  = "w/" // offset; earlier versions wrote the ID and Topic of an entry there
	offsetDigits  = 12
)

func entryKey(offset int64) string { return fmt.Sprintf("%s%0*x", entryPrefix, offsetDigits, offset) }

func noteKey(offset int64, name string) string {
	return fmt.Sprintf("%s%0*x/%s", notePrefix, offsetDigits, offset, name)
}

// offsetOf returns the offset in a key. ok is false if the key has another prefix.
func offsetOf(key, prefix string) (offset int64, ok bool) {
	digits, ok := strings.CutPrefix(key, prefix)
	if !ok || len(digits) < offsetDigits {
		return 0, false
	}
	offset, err := strconv.ParseInt(digits[:offsetDigits], 16, 64)
	return offset, err == nil
}

// encode returns the msgpack of a value of the table.
func encode(v any) []byte {
	b, _ := msgpack.Marshal(v) // the types have only strings and numbers
	return b
}

// checkpoint is the state of the ledger, apart from the entries. It is the last change of each write. The field names are stored.
type checkpoint struct {
	Step     uint64           // counts the writes
	Next     int64            `msgpack:"Orders"` // the records of the commands stream below this offset have their entries
	Bytes    int64            // the size of these records
	Unpinned int64            // retention may delete the records below this offset
	Stale    int64            // retained commands below this offset are from an old image of the disk, and are not served
	Last     map[int32]Origin // by partition upstream, since retention deletes the records that had them
	Counts   status.Counts

	LastRejection *status.Event `msgpack:"LastRefusal"`
	LastFailure   *status.Event
	LastHeldBack  *status.Event
	LastGap       *status.Event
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

// entry is a command in the table. Times are in ms since 1970, by Downlink.now.
type entry struct {
	ID        string `msgpack:"i,omitempty"` // for receipts; "" if the sender wants none
	Topic     string `msgpack:"t"`
	Device    string `msgpack:"d,omitempty"`  // see message.Command
	After     string `msgpack:"b,omitempty"`  // its message.Barrier
	QoS       byte   `msgpack:"q,omitempty"`  // of the command; the subscription may lower it
	Retain    bool   `msgpack:"r,omitempty"`  // a later subscriber may get it too
	Expires   int64  `msgpack:"e,omitempty"`  // 0: never
	StoredAt  int64  `msgpack:"s,omitempty"`  // 0 if it has never been pending for a device
	BytesThen int64  `msgpack:"bt,omitempty"` // checkpoint.Bytes before its record

	State    State    `msgpack:"st"`
	At       int64    `msgpack:"a,omitempty"` // when it reached its final state
	Reason   string   `msgpack:"re,omitempty"`
	By       receiver `msgpack:"by,omitempty"` // the client that its final state is about, if any
	Response []byte   `msgpack:"an,omitempty"` // see Config.Response

	// Withdrawn is set when no one may get the command any more. It is the final state if no one has got it.
	Withdrawn State `msgpack:"w,omitempty"`
	// Successor is the position of the first local message on its topic that is newer, as a message.Barrier: see successor.go.
	Successor string `msgpack:"su,omitempty"`
	// Replaced is set when a local retained message has replaced a retained command, and Empty if it only deletes such a message.
	Replaced bool `msgpack:"rl,omitempty"`
	Empty    bool `msgpack:"em,omitempty"`
	// MayBeSent is set when a connection has ended without acknowledging the command.
	MayBeSent bool `msgpack:"m,omitempty"`
	// Reported is the last state whose receipt is in the receipts stream.
	Reported State `msgpack:"rp,omitempty"`

	offset  int64
	barrier record.Barrier
}

// decodeEntry returns nil if value is empty or damaged.
func decodeEntry(offset int64, value []byte) *entry {
	e := &entry{offset: offset}
	if len(value) == 0 || msgpack.Unmarshal(value, e) != nil {
		return nil
	}
	return e
}

// entry returns a command's entry as this gateway's table has it now, or nil.
func (d *Downlink) entry(offset int64) *entry {
	value, _ := d.c.Table.Get(entryKey(offset))
	return decodeEntry(offset, value)
}

// isOpen reports whether the command may still be sent to its addressee.
func (e *entry) isOpen() bool { return e.State == Pending && e.Withdrawn == "" }

func (e *entry) isDeliveredTo(r receiver) bool { return e.State == Delivered && e.By.is(r) }

// isState is message.Message.IsState. Such a command is sent without a claim, since a subscriber must get retained messages even
// if the site has no majority. So the site can never promise that it was not delivered.
func (e *entry) isState() bool { return e.Retain && e.Expires == 0 }

// isRequest reports whether the command is for the gateways: see Config.Response.
func (e *entry) isRequest() bool { return strings.HasPrefix(e.Topic, RequestPrefix) }

func (e *entry) pendingCommand() *mqtt.PendingCommand {
	return &mqtt.PendingCommand{Topic: e.Topic, Device: e.Device, QoS: e.QoS, Offset: e.offset}
}

// receiver is a client that a command was sent to.
type receiver struct {
	Client string `msgpack:"c,omitempty"`
	User   string `msgpack:"u,omitempty"` // see mqtt.CommandSubscriber
	Group  string `msgpack:"g,omitempty"` // the shared subscription, if it got the command through one
}

// IsZero lets msgpack omit an empty receiver.
func (r receiver) IsZero() bool { return r == receiver{} }

// is reports whether two receivers are one client, or members of one shared subscription.
func (r receiver) is(other receiver) bool {
	sameClient := r.Client != "" && r.Client == other.Client && r.User == other.User
	return sameClient || r.Group != "" && r.Group == other.Group
}

// note is what a gateway tells the ledger about a command. The ledger deletes it when it has become part of the entry.
type note struct {
	Kind   noteKind `msgpack:"k"`
	By     receiver `msgpack:"by,omitempty"`
	State  State    `msgpack:"s,omitempty"` // for entry.Withdrawn
	Reason string   `msgpack:"r,omitempty"`
	At     int64    `msgpack:"a,omitempty"` // in ms since 1970
}

type noteKind byte

// The kinds of notes. The first six are the steps of one claim, and replace each other.
const (
	noteClaimed      noteKind = iota + 1 // the gateway may have sent the command, and waits for the acknowledgment
	noteAcknowledged                     // by PUBACK or PUBREC
	noteDeclined                         // by a reason code, or by the client's Maximum Packet Size
	noteSentAtQoS0                       // there will be no acknowledgment
	noteUnproven                         // it was acknowledged by a client whose id another user has too
	noteAbandoned                        // it was sent, and the connection has ended without an acknowledgment
	noteAwaited                          // a connected addressee has not got to the command yet
	noteWithdrawn                        // an addressee will never get the command, so the ledger has to withdraw it
)

// withdrawnName is the name of every note of the kind noteWithdrawn, so that a gateway can look it up.
const withdrawnName = "withdrawn"
