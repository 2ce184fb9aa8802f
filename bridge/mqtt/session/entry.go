package session

import (
	"encoding/binary"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt/packet"
	"cistern/segstore/table"
)

// entry is a client's value in the table.
type entry struct {
	version

	Process   uint32 `msgpack:"l"`           // the gateway process of the last connection
	Connected bool   `msgpack:"c,omitempty"` // the client is still connected to it
	Idle      bool   `msgpack:"i,omitempty"` // process.Positions override those in State where they are higher
	Clean     bool   `msgpack:"n,omitempty"` // the session started with this connection
	TookOver  bool   `msgpack:"t,omitempty"` // the connection took over from another one; see TakeoverDelay
	Resumed   bool   `msgpack:"r,omitempty"` // the session has had more than one connection
	Adopted   uint64 `msgpack:"a,omitempty"` // version.opened of the last connection, if its gateway was declared dead

	EndedAt uint64 `msgpack:"g,omitempty"` // when the connection closed, by the site clock
	Expiry  uint32 `msgpack:"e,omitempty"` // see Client
	State   []byte `msgpack:"s,omitempty"` // see encodeState; nil without a session

	Owner
	Will      []byte `msgpack:"w,omitempty"` // see encodeWill; nil without a will
	WillDelay uint64 `msgpack:"d,omitempty"` // milliseconds from EndedAt until the will is published
}

// version orders a client's entries. opened increases with each connection, and step with each change until
// the next connection. This ensures that an entry that reaches the log late never replaces a newer one.
type version struct{ opened, step uint64 }

// Steps of a connection.
const (
	stepClaim    = iota // the new gateway is waiting for the previous one to hand over the session
	stepHandover        // the previous gateway has handed over the session
	stepOwn             // all other changes
)

func (v version) isOlder(than version) bool {
	return v.opened < than.opened || (v.opened == than.opened && v.step < than.step)
}

// isReplacedBy reports whether o, the entry in the table, is newer than e, or has the same version but comes
// from another gateway.
func (e *entry) isReplacedBy(o *entry) bool {
	return e.isOlder(o.version) || (e.version == o.version && e.Process != o.Process)
}

// isClaim reports whether another gateway is waiting for the session.
func (e *entry) isClaim() bool { return e.Connected && e.step == stepClaim }

// isEmpty reports whether the entry can be removed: it has no session and no will, and is not needed to fence
// off late entries.
func (e *entry) isEmpty() bool {
	return !e.Connected && !e.hasSessionOrWill() && e.Expiry == 0
}

func (e *entry) hasSessionOrWill() bool { return e.State != nil || e.Will != nil }

// Format tags, stored as the first byte of each table value.
const (
	formatEntry   = 1
	formatProcess = 2
	formatIDOwner = 3 // in Config.IDOwners
)

// encode returns the encoding of an entry. An empty entry is encoded as just its version; see Choose.
func (e *entry) encode() []byte {
	b := binary.AppendUvarint(binary.AppendUvarint([]byte{formatEntry}, e.opened), e.step)
	if e.isEmpty() {
		return b
	}
	return append(b, encode(e)...)
}

// splitVersion returns the version of an encoded entry and the remaining bytes.
func splitVersion(b []byte) (v version, rest []byte, ok bool) {
	if len(b) == 0 || b[0] != formatEntry {
		return v, nil, false
	}
	opened, n := binary.Uvarint(b[1:])
	if n <= 0 {
		return v, nil, false
	}
	step, m := binary.Uvarint(b[1+n:])
	if m <= 0 {
		return v, nil, false
	}
	return version{opened, step}, b[1+n+m:], true
}

// decodeEntry returns nil and false if there is no entry.
func decodeEntry(b []byte) (*entry, bool) {
	v, rest, ok := splitVersion(b)
	if !ok || len(rest) == 0 {
		return nil, false
	}
	e := &entry{}
	if err := msgpack.Unmarshal(rest, e); err != nil {
		return nil, false
	}
	e.version = v
	return e, true
}

// Choose implements table.Config.Choose for a Durable's table.
func Choose(_ string, old, new []byte) table.Choice {
	v, rest, ok := splitVersion(new)
	if !ok {
		return table.Replace
	}
	if before, _, ok := splitVersion(old); ok && v.isOlder(before) {
		return table.Keep
	}
	if len(rest) == 0 {
		return table.Remove
	}
	return table.Replace
}

// encodeWill returns the will as a PUBLISH without its length, or nil if w is nil.
func encodeWill(w *Will) []byte {
	if w == nil {
		return nil
	}
	p := w.Message
	if p.QoS > 0 {
		p.PacketID = 1 // must not be 0
	}
	b := p.AppendTo(nil, packet.V5)
	last := 1 // index of the length's last byte, which is overwritten with the packet's first byte
	for b[last] >= 0x80 {
		last++
	}
	b[last] = b[0]
	return b[last:]
}

// decodeWill returns nil if b does not hold a valid will.
func decodeWill(b []byte) *Will {
	w := &Will{}
	if len(b) == 0 || w.Message.Decode(packet.V5, b[0]&0xf, b[1:]) != nil {
		return nil
	}
	w.Message.PacketID = 0
	return w
}
