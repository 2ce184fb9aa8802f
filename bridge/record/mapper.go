package record

import (
	"strconv"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/quota"
	"cistern/segstore/batch"
)

var (
	valueOne   = []byte("1")
	valueZero  = []byte("0")
	valueTwo   = []byte("2")
	emptyValue = []byte{} // a value of no bytes, where nil would be null
)

// Mapper converts PUBLISHes to records. A record shares memory with its packet, and is valid until
// the next call of Make.
type Mapper struct {
	Dropped int // user properties of the last packet that the record lacks, since their names are reserved

	record batch.Record
	number [20]byte // text of a numeric header
	id     [20]byte // text of headerID
	mark   [64]byte // text of the header for an unset clock
}

// Form has the parts of a record that are not in the PUBLISH.
type Form struct {
	Key       []byte
	Topic     string // written to a header unless it is empty; has to be set if the key is not the topic
	Client    string // written to a header unless it is empty
	Tombstone bool   // an empty payload becomes a null value
	Site      []byte // written to a header unless it is empty

	// Number is the number of a QoS 2 message in its session, if IsNumbered. The record has it with
	// the packet id, to find out after a crash whether the message is stored.
	Number     uint32
	IsNumbered bool

	Holder quota.Holder // written to a header if the message is retained

	Refusal *Refusal // nil if the message was not refused

	// ClockMark appends the value of the header cistern.clock. It is nil if the clock is right.
	ClockMark func(dst []byte, now time.Time) []byte
}

// Refusal is why a message was refused, and where it came from.
type Refusal struct {
	Reason, Client, User, Address string

	Size int // of the whole payload
}

// Make returns the record of p.
func (m *Mapper) Make(p *packet.Publish, f *Form, now time.Time) *batch.Record {
	r := &m.record
	m.Dropped = 0
	r.Timestamp = now.UnixMilli()
	r.Key, r.Value = f.Key, p.Payload
	r.Headers = r.Headers[:0]
	switch {
	case len(p.Payload) == 0 && f.Tombstone:
		r.Value = nil
	case p.Payload == nil:
		r.Value = emptyValue
	}
	m.addFlags(p)
	m.addText(HeaderTopic, f.Topic)
	m.addText(HeaderClient, f.Client)
	if f.IsNumbered {
		m.add(headerID, appendID(m.id[:0], p.PacketID, f.Number))
	}
	if !p.Properties.Empty() {
		m.addProperties(&p.Properties)
	}
	if f.Refusal != nil {
		m.addRefusal(f.Refusal)
	}
	if p.Retain {
		m.addText(headerUser, f.Holder.User)
		m.addText(headerAddress, f.Holder.Address)
	}
	if len(f.Site) > 0 {
		m.add(HeaderSite, f.Site)
	}
	if f.ClockMark != nil {
		if mark := f.ClockMark(m.mark[:0], now); len(mark) > 0 {
			m.add(headerClock, mark)
		}
	}
	return r
}

// Reuse lets the next record reuse the headers of an older one.
func (m *Mapper) Reuse(r *batch.Record) { m.record.Headers = r.Headers }

func (m *Mapper) addFlags(p *packet.Publish) {
	switch p.QoS {
	case 0:
		m.add(HeaderQoS, valueZero)
	case 2:
		m.add(HeaderQoS, valueTwo)
	}
	if p.Retain {
		m.add(HeaderRetain, valueOne)
	}
	if p.Dup {
		m.add(headerDup, valueOne)
	}
}

func (m *Mapper) addRefusal(r *Refusal) {
	m.add(HeaderRefused, UnsafeBytes(r.Reason))
	m.addText(HeaderClient, r.Client)
	m.addText(headerUser, r.User)
	m.addText(headerAddress, r.Address)
	m.add(headerSize, strconv.AppendInt(nil, int64(r.Size), 10))
}

func (m *Mapper) add(name string, value []byte) {
	m.record.Headers = append(m.record.Headers, batch.RecordHeader{Key: name, Value: value})
}

// addText adds a header, unless its value is empty.
func (m *Mapper) addText(name, value string) {
	if value != "" {
		m.add(name, UnsafeBytes(value))
	}
}

func (m *Mapper) addProperties(p *packet.Properties) {
	for _, f := range [...]struct {
		id   packet.Property
		name string
	}{
		{packet.ContentType, headerContentType},
		{packet.ResponseTopic, headerResponseTopic},
		{packet.CorrelationData, headerCorrelationData},
	} {
		if p.Has(f.id) {
			m.add(f.name, p.Field(f.id))
		}
	}
	if p.Number(packet.PayloadFormatIndicator, 0) == 1 { // 0 is the default
		m.add(headerPayloadFormat, valueOne)
	}
	if p.Has(packet.MessageExpiryInterval) {
		m.add(HeaderExpiry, strconv.AppendUint(m.number[:0], uint64(p.Number(packet.MessageExpiryInterval, 0)), 10))
	}
	for name, value := range p.Users() {
		if key := UnsafeString(name); IsReserved(key) && !isCopyMark(key) {
			m.Dropped++
		} else {
			m.add(key, value)
		}
	}
}

// Clear drops the references to the last packet.
func (m *Mapper) Clear() {
	clear(m.record.Headers[:cap(m.record.Headers)])
	m.record = batch.Record{Headers: m.record.Headers[:0]}
}
