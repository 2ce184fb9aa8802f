package session

import (
	"encoding/binary"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt/packet"
	"cistern/segstore/table"
)

// entry is the value of a client in the table.
type entry struct {
	version

	Process   uint32 `msgpack:"l"`           // the gateway process of the last connection
	Connected bool   `msgpack:"c,omitempty"` // the client is still connected to it
	Idle      bool   `msgpack:"i,omitempty"` // process.Positions apply where they are higher than those of State
	Clean     bool   `msgpack:"n,omitempty"` // the session began with this connection
	TookOver  bool   `msgpack:"t,omitempty"` // the connection has ended another one, see TakeoverPause
	Resumed   bool   `msgpack:"r,omitempty"` // the session has had more than one connection
	Adopted   uint64 `msgpack:"a,omitempty"` // version.opened of the last connection, if its gateway was declared dead

	EndedAt uint64 `msgpack:"g,omitempty"` // when the connection ended, by the clock of the site
	Expiry  uint32 `msgpack:"e,omitempty"` // see Client
	State   []byte `msgpack:"s,omitempty"` // see encodeState; nil without a session

	Owner
	Will      []byte `msgpack:"w,omitempty"` // see encodeWill; nil without a will
	WillDelay uint64 `msgpack:"d,omitempty"` // milliseconds from EndedAt until the will is published
}

// version orders the entries of a client. opened increases with each connection, and step with each
// change until the next one. So an entry that reaches the log late never replaces a newer one.
type version struct{ opened, step uint64 }

// Steps of a connection.
const (
	stepClaim  = iota // the new gateway waits for the session from the former one
	stepAnswer        // the former gateway has sent the session
	stepOwn           // all other changes
)

func (v version) isOlder(than version) bool {
	return v.opened < than.opened || v.opened == than.opened && v.step < than.step
}

// isReplacedBy reports whether o, the entry in the table, is newer than e, or has the same version
// and is from another gateway.
func (e *entry) isReplacedBy(o *entry) bool {
	return e.isOlder(o.version) || e.version == o.version && e.Process != o.Process
}

// isClaim reports whether another gateway waits for the session.
func (e *entry) isClaim() bool { return e.Connected && e.step == stepClaim }

// isEmpty reports whether the entry can be removed: it has no session and no will, and no late
// entry has to be ignored.
func (e *entry) isEmpty() bool {
	return !e.Connected && e.State == nil && e.Will == nil && e.Expiry == 0
}

// First bytes of the values in the table.
const (
	formatEntry   = 1
	formatProcess = 2
	formatIDOwner = 3 // in Config.IDOwners
)

// encode returns the value of an entry. The value of an empty entry is only its version: see
// Choose.
func (e *entry) encode() []byte {
	b := binary.AppendUvarint(binary.AppendUvarint([]byte{formatEntry}, e.opened), e.step)
	if e.isEmpty() {
		return b
	}
	return append(b, encode(e)...)
}

// splitVersion returns the version of an encoded entry, and the rest.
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

// Choose is the table.Config.Choose for the table of a Durable.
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
	last := 1 // index of the last byte of the length, which the first byte of the packet replaces
	for b[last] >= 0x80 {
		last++
	}
	b[last] = b[0]
	return b[last:]
}

// decodeWill returns nil if b is no will.
func decodeWill(b []byte) *Will {
	w := &Will{}
	if len(b) == 0 || w.Message.Decode(packet.V5, b[0]&0xf, b[1:]) != nil {
		return nil
	}
	w.Message.PacketID = 0
	return w
}
