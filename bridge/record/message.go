package record

import (
	"strconv"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Message is an MQTT message in flight to subscribers. It is shared between them and must not be modified.
type Message struct {
	Topic      string
	Client     string          // the publisher's client ID, if the record has it
	Principal  quota.Principal // the publisher, if the record has it; a retained message counts against its quota
	Payload    []byte
	QoS        byte
	Retain     bool
	Time       time.Time // when a gateway received it, by that gateway's clock
	ClockUnset bool      // that clock was not set; see batch.HeaderClock
	Expires    time.Time // zero if it never expires
	Properties packet.Properties
	Command    *Command // nil unless the message is a command from the upstream

	// Partition and Offset locate the record. Partition is empty for messages that have no record, such as
	// $SYS messages.
	Partition metadata.PartitionID
	Offset    int64
	// Size is the memory that the message occupies in a queue, in bytes.
	Size int
	// Queues is the number of subscriber queues that hold the message. It is the only mutable field.
	Queues atomic.Int32
}

// Overhead is the size of a Message in bytes, excluding its payload, topic and headers.
const Overhead = 512

// headerOverhead is the size of a user property, excluding its name and value.
const headerOverhead = 5

// FromRecord converts a record of partition p to a message. topic must be TopicOf(r). The message does not
// alias the record's memory.
func FromRecord(p metadata.PartitionID, r *batch.Record, topic string) *Message {
	m := &Message{Topic: topic, Payload: append([]byte(nil), r.Value...), QoS: 1, Partition: p, Offset: r.Offset,
		Time: time.UnixMilli(r.Timestamp), ClockUnset: r.ClockMark() != nil}
	m.Size = Overhead + len(topic) + len(m.Payload)
	for i := range r.Headers {
		m.setHeader(r.Headers[i].Key, r.Headers[i].Value)
		m.Size += headerOverhead + len(r.Headers[i].Key) + len(r.Headers[i].Value)
	}
	if p.Stream == metadata.CommandsStream { // in other streams, a Kafka client with permission to mirror could set these headers
		m.setCommand(r)
	}
	m.SetExpires()
	return m
}

// Clone returns a copy of m that is in no queue. It shares the payload and the properties.
func (m *Message) Clone() *Message {
	return &Message{
		Topic: m.Topic, Client: m.Client, Principal: m.Principal, Payload: m.Payload, QoS: m.QoS, Retain: m.Retain, Time: m.Time, ClockUnset: m.ClockUnset,
		Expires: m.Expires, Properties: m.Properties, Command: m.Command, Partition: m.Partition, Offset: m.Offset, Size: m.Size,
	}
}

func (m *Message) setCommand(r *batch.Record) {
	if id := header(r, HeaderCommand); id != nil {
		m.Command = &Command{Device: string(header(r, HeaderDevice)), After: ParseBarrier(string(header(r, HeaderAfter)))}
		m.Properties.AddUserProperty(HeaderCommand, string(id))
	}
}

// SetExpires sets Expires from Time and the expiry interval. If the clock was unset, the interval starts now.
func (m *Message) SetExpires() {
	if !m.Properties.Has(packet.MessageExpiryInterval) {
		return
	}
	begin := m.Time
	if m.ClockUnset {
		begin = time.Now()
	}
	m.Expires = begin.Add(m.expiry())
}

// expiry returns the lifetime that the publisher set for the message.
func (m *Message) expiry() time.Duration {
	return time.Duration(m.Properties.Number(packet.MessageExpiryInterval, 0)) * time.Second
}

func (m *Message) setHeader(name string, value []byte) {
	id := PropertyFor(name)
	// A second content-type header is a user property. The first is always treated as the content type, even
	// if it was also a user property, because the record does not distinguish them.
	if id == packet.ContentType && m.Properties.Has(id) {
		id = 0
	}
	switch id {
	case packet.ContentType, packet.ResponseTopic, packet.CorrelationData:
		if isValidField(id, value) {
			m.Properties.SetField(id, append([]byte(nil), value...))
		}
		return
	case packet.PayloadFormatIndicator:
		m.Properties.SetNumber(id, 1)
		return
	case packet.MessageExpiryInterval:
		if seconds, err := strconv.ParseUint(string(value), 10, 32); err == nil {
			m.Properties.SetNumber(id, uint32(seconds))
		}
		return
	}
	switch name {
	case HeaderQoS:
		if len(value) == 1 {
			m.QoS = min(2, value[0]-'0')
		}
	case HeaderRetain:
		m.Retain = true
	case HeaderClient:
		m.Client = string(value)
	case HeaderUser:
		m.Principal.User = string(value)
	case headerAddress:
		m.Principal = quota.Principal{Address: string(value)} // a user before it is only Options.User
	default:
		if !IsReserved(name) && isValidString(UnsafeBytes(name)) && isValidString(value) {
			m.Properties.AddUserProperty(name, string(value))
		}
	}
}

// isValidField reports whether value is valid for the string or binary property id.
func isValidField(id packet.Property, value []byte) bool {
	switch id {
	case packet.CorrelationData:
		return len(value) <= packet.MaxStringBytes
	case packet.ResponseTopic:
		return isValidString(value) && IsTopic(string(value))
	}
	return isValidString(value)
}

// isValidString reports whether b is valid text and short enough for a string in an MQTT packet.
func isValidString(b []byte) bool { return len(b) <= packet.MaxStringBytes && isText(b) }

// Expired reports whether the message may no longer be delivered.
func (m *Message) Expired(now time.Time) bool {
	return !m.Expires.IsZero() && !now.Before(m.Expires)
}

// Publish returns the packet that delivers m, at QoS 0 and without the retain flag.
func (m *Message) Publish(now time.Time) packet.Publish {
	p := packet.Publish{Topic: UnsafeBytes(m.Topic), Payload: m.Payload, Properties: m.Properties}
	if !m.Expires.IsZero() {
		// If the clock is wrong, the remaining time could exceed the whole interval.
		rest := min(max(0, m.Expires.Sub(now)), m.expiry())
		p.Properties.SetNumber(packet.MessageExpiryInterval, uint32((rest+time.Second-1)/time.Second)) // rounded up
	}
	return p
}
