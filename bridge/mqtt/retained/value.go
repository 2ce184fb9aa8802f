package retained

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
)

// value is the encoding of a retained message in the table and in the recent set:
//
//	1 kind · v partition · v offset · v time in Unix ms · v length · stream ·
//	v length · client id, 0, address, 0, user · if kind is kindInline: the message as an MQTT 5 PUBLISH without its topic
//
// where v is a varint. For a command from the upstream, the user is followed by 0, the barrier, 0 and the
// device.
type value []byte

// Value kinds and flags. Unknown kinds, written by later versions, are ignored.
const (
	kindInline  = 1 // the value contains the message
	kindInLog   = 2 // only the record's location, because there was no space for the message
	kindDeleted = 3 // the topic no longer has a retained message

	kindMask       = 0x0f
	flagUnstored   = 0x20 // the message has no record and directly follows the one at its offset
	flagExpires    = 0x40 // the message has an expiry interval
	flagClockUnset = 0x80 // see record.Message
)

// valueHeader is the first part of a value.
type valueHeader struct {
	kind      byte
	flags     byte
	partition metadata.PartitionID
	offset    int64
	time      int64 // Unix milliseconds
}

// encode returns the encoding of m.
func encode(m *record.Message, kind byte) value {
	p := valueHeader{kind: kind, partition: m.Partition, offset: m.Offset, time: m.Time.UnixMilli()}
	if m.ClockUnset {
		p.flags |= flagClockUnset
	}
	if !m.Expires.IsZero() {
		p.flags |= flagExpires
	}
	v := p.append(make([]byte, 0, 64+len(m.Client))) // no capacity for the payload, which only inline values have
	sender := m.Client + "\x00" + m.Principal.Address + "\x00" + m.Principal.User
	if m.Command != nil {
		sender += "\x00" + m.Command.After.String() + "\x00" + m.Command.Device
	}
	v = appendText(v, sender)
	if kind != kindInline {
		return v
	}
	publish := packet.Publish{Topic: placeholderTopic, QoS: m.QoS, PacketID: 1, Payload: m.Payload, Properties: m.Properties}
	return publish.AppendTo(v, packet.V5)
}

// placeholderTopic is a placeholder for the topic, which is already stored as the key.
var placeholderTopic = []byte("t")

func (h *valueHeader) append(v []byte) value {
	v = append(v, h.kind|h.flags)
	v = binary.AppendVarint(v, int64(h.partition.Partition))
	v = binary.AppendVarint(v, h.offset)
	v = binary.AppendVarint(v, h.time)
	return appendText(v, h.partition.Stream)
}

func appendText(v []byte, s string) []byte {
	return append(binary.AppendVarint(v, int64(len(s))), s...)
}

// header returns the header of v and the remaining bytes. If v is malformed, the kind is 0.
func (v value) header() (p valueHeader, rest []byte) {
	if len(v) == 0 {
		return p, nil
	}
	r := reader{v[1:]}
	p.partition.Partition = int32(r.number())
	p.offset = r.number()
	p.time = r.number()
	p.partition.Stream = string(r.text())
	if r.b != nil {
		p.kind = v[0] & kindMask
		p.flags = v[0] &^ kindMask
	}
	return p, r.b
}

// sender returns the client ID and principal of the message's publisher, and the bytes that follow them.
func (v value) sender() (client string, h quota.Principal, rest []byte) {
	_, rest = v.header()
	r := reader{rest}
	client, h.Address, _ = strings.Cut(string(r.text()), "\x00")
	h.Address, h.User, _ = strings.Cut(h.Address, "\x00")
	h.User, _, _ = strings.Cut(h.User, "\x00")
	return client, h, r.b
}

// command returns the fields of a command from the upstream, or nil for any other message.
func (v value) command() *record.Command {
	h, rest := v.header()
	if h.partition.Stream != metadata.CommandsStream {
		return nil
	}
	r := reader{rest}
	fields := strings.Split(string(r.text()), "\x00")
	if len(fields) < 5 {
		return nil
	}
	return &record.Command{After: record.ParseBarrier(fields[3]), Device: fields[4]}
}

// follows reports whether v is a command that the site accepted after the other message. ok is false if v is
// not a command or its barrier is inconclusive.
func (v value) follows(other valueHeader) (follows, ok bool) {
	c := v.command()
	if c == nil || v.isMigrated() {
		return false, false
	}
	barrier, ok := c.After.In(other.partition)
	atBarrier := other.flags&flagUnstored != 0 && other.offset == barrier-1
	return other.offset < barrier, ok && !atBarrier
}

// withoutMessage returns a value that holds only the location of v's record.
func (v value) withoutMessage() value {
	p, _ := v.header()
	_, h, _ := v.sender()
	return encode(&record.Message{Partition: p.partition, Offset: p.offset, Time: time.UnixMilli(p.time), Principal: h, Command: v.command()}, kindInLog)
}

// reader reads the fields of a value. After an error, b is nil and all reads return zero values.
type reader struct{ b []byte }

func (r *reader) number() int64 {
	n, size := binary.Varint(r.b)
	if size <= 0 {
		r.b = nil
		return 0
	}
	r.b = r.b[size:]
	return n
}

func (r *reader) text() (s []byte) {
	n := r.number()
	if r.b == nil || n < 0 || n > int64(len(r.b)) {
		r.b = nil
		return nil
	}
	s = r.b[:n]
	r.b = r.b[n:]
	return s
}

// isNewer reports whether v supersedes old.
func (v value) isNewer(old value) bool {
	if len(old) == 0 || old.isMigrated() {
		return true
	}
	a, _ := v.header()
	b, _ := old.header()
	if a.partition == b.partition {
		return a.offset > b.offset || (a.offset == b.offset && a.flags&flagUnstored != 0)
	}
	if follows, ok := v.follows(b); ok {
		return follows
	}
	if follows, ok := old.follows(a); ok {
		return !follows
	}
	return a.time >= b.time
}

func (v value) isUnstored() bool { return len(v) > 0 && v[0]&flagUnstored != 0 }

// repeats reports whether v and old are indistinguishable to subscribers.
func (v value) repeats(old value) bool {
	a, messageA := v.header()
	b, messageB := old.header()
	bothInline := a.kind == kindInline && b.kind == kindInline
	eitherExpires := (a.flags|b.flags)&flagExpires != 0
	return bothInline && !eitherExpires && bytes.Equal(messageA, messageB)
}

// message decodes the message in v. It returns nil if v is malformed or does not contain the message.
func (v value) message(topic string) *record.Message {
	p, _ := v.header()
	client, principal, rest := v.sender()
	if p.kind != kindInline || len(rest) == 0 {
		return nil
	}
	_, n := binary.Uvarint(rest[1:]) // the remaining length of the PUBLISH
	var publish packet.Publish
	if n <= 0 || publish.Decode(packet.V5, rest[0]&0x0f, slices.Clone(rest[1+n:])) != nil {
		return nil
	}
	m := &record.Message{Topic: topic, Client: client, Principal: principal, Payload: publish.Payload, QoS: publish.QoS, Retain: true,
		Time: time.UnixMilli(p.time), ClockUnset: p.flags&flagClockUnset != 0, Properties: publish.Properties, Command: v.command(),
		Partition: p.partition, Offset: p.offset, Size: record.Overhead + len(topic) + len(v)}
	if v.isUnstored() {
		m.Partition = metadata.PartitionID{}
		m.Offset = 0
	}
	m.SetExpires()
	return m
}

// kindOf returns the kind of value for m. A message without a payload is a deletion.
func kindOf(m *record.Message) byte {
	if len(m.Payload) == 0 {
		return kindDeleted
	}
	return kindInline
}
