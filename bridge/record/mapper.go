package record

import (
	"cmp"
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
	emptyValue = []byte{} // a zero-length value, as opposed to nil, which means null
)

// Mapper converts PUBLISH packets to records. A record aliases its packet's memory, and is valid only until
// the next conversion.
type Mapper struct {
	Dropped int // number of user properties dropped from the last packet because their names are reserved

	record batch.Record
	number [20]byte // buffer for a numeric header
	id     [20]byte // buffer for headerID
	mark   [64]byte // buffer for the header that marks an unset clock
}

// Options holds the parts of a record that do not come from the PUBLISH.
type Options struct {
	Key       []byte
	Topic     string // written to a header unless empty; required if the key is not the topic
	Client    string // written to a header unless empty
	User      string // written to a header unless empty; must be verified
	Tombstone bool   // an empty payload becomes a null value
	Site      []byte // written to a header unless empty

	// Number is the sequence number of a QoS 2 message within its session, if IsNumbered is set. It is stored
	// in the record along with the packet ID, so that the gateway can tell after a crash whether the message
	// was stored.
	Number   uint32
	Numbered bool

	Principal quota.Principal // written to a header if the message is retained

	// MayBeCopy keeps the user property that marks a copy; see [IsCopy]. It hides a message from the site, so
	// it is only for publishers that are trusted to forward another site's records.
	MayBeCopy bool

	Rejection *Rejection // nil unless the message was rejected

	// ClockMark appends the value of the cistern.clock header. It is nil if the clock is correct.
	ClockMark func(dst []byte, now time.Time) []byte
}

// ToRecord converts p to a record.
func (m *Mapper) ToRecord(p *packet.Publish, f *Options, now time.Time) *batch.Record {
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
	if f.Numbered {
		m.add(headerID, appendID(m.id[:0], p.PacketID, f.Number))
	}
	if !p.Properties.Empty() {
		m.addProperties(&p.Properties, f.MayBeCopy)
	}
	if f.Rejection != nil {
		m.addRejection(f.Rejection, f.User)
	}
	if p.Retain {
		m.addText(HeaderUser, cmp.Or(f.Principal.User, f.User))
		m.addText(headerAddress, f.Principal.Address)
	} else {
		m.addText(HeaderUser, f.User)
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

// Reuse makes the next record reuse the header slice of r.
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

func (m *Mapper) add(name string, value []byte) {
	m.record.Headers = append(m.record.Headers, batch.RecordHeader{Key: name, Value: value})
}

// addText adds a header, unless its value is empty.
func (m *Mapper) addText(name, value string) {
	if value != "" {
		m.add(name, UnsafeBytes(value))
	}
}

func (m *Mapper) addProperties(p *packet.Properties, mayBeCopy bool) {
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
	for name, value := range p.UserProperties() {
		key := UnsafeString(name)
		isTrustedMark := mayBeCopy && key == HeaderReplayed
		if IsReserved(key) && !isTrustedMark {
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
