package packet

import (
	"bytes"
	"iter"
)

// Property identifies an MQTT 5 property.
type Property byte

// The properties of MQTT 5, section 2.2.2.2.
const (
	PayloadFormatIndicator  Property = 1
	MessageExpiryInterval   Property = 2
	ContentType             Property = 3
	ResponseTopic           Property = 8
	CorrelationData         Property = 9
	SubscriptionIdentifier  Property = 11
	SessionExpiryInterval   Property = 17
	AssignedClientID        Property = 18
	ServerKeepAlive         Property = 19
	AuthenticationMethod    Property = 21
	AuthenticationData      Property = 22
	RequestProblemInfo      Property = 23
	WillDelayInterval       Property = 24
	RequestResponseInfo     Property = 25
	ResponseInformation     Property = 26
	ServerReference         Property = 28
	ReasonString            Property = 31
	ReceiveMaximum          Property = 33
	TopicAliasMaximum       Property = 34
	TopicAlias              Property = 35
	MaximumQoS              Property = 36
	RetainAvailable         Property = 37
	UserProperty            Property = 38
	MaximumPacketSize       Property = 39
	WildcardAvailable       Property = 40
	SubscriptionIDAvailable Property = 41
	SharedAvailable         Property = 42

	maxProperty = 42
)

// kind is the encoding of a property's value.
type kind byte

const (
	kindNone kind = iota
	kindFlag      // one byte, 0 or 1
	kindUint16
	kindUint32
	kindVarint
	kindText
	kindBinary
	kindPair
)

// kinds maps each property to its encoding and to the index of its value in Properties.numbers or
// Properties.fields.
var kinds = [maxProperty + 1]struct {
	kind kind
	slot byte
}{
	PayloadFormatIndicator: {kindFlag, 0}, MessageExpiryInterval: {kindUint32, 1}, SubscriptionIdentifier: {kindVarint, 2},
	SessionExpiryInterval: {kindUint32, 3}, ServerKeepAlive: {kindUint16, 4}, RequestProblemInfo: {kindFlag, 5},
	WillDelayInterval: {kindUint32, 6}, RequestResponseInfo: {kindFlag, 7}, ReceiveMaximum: {kindUint16, 8},
	TopicAliasMaximum: {kindUint16, 9}, TopicAlias: {kindUint16, 10}, MaximumQoS: {kindFlag, 11},
	RetainAvailable: {kindFlag, 12}, MaximumPacketSize: {kindUint32, 13}, WildcardAvailable: {kindFlag, 14},
	SubscriptionIDAvailable: {kindFlag, 15}, SharedAvailable: {kindFlag, 16},
	ContentType: {kindText, 0}, ResponseTopic: {kindText, 1}, CorrelationData: {kindBinary, 2},
	AssignedClientID: {kindText, 3}, AuthenticationMethod: {kindText, 4}, AuthenticationData: {kindBinary, 5},
	ResponseInformation: {kindText, 6}, ServerReference: {kindText, 7}, ReasonString: {kindText, 8},
	UserProperty: {kindPair, 0},
}

// Properties holds the properties of one packet, either decoded or to be encoded. The zero value is empty.
type Properties struct {
	set               uint64 // bit n is set if property n is present
	numbers           [17]uint32
	fields            [9][]byte
	raw               []byte   // encoded properties, from which UserProperties reads
	userCount         int      // number of user properties in raw
	cutBytes          int      // see CutUserProperties
	moreSubscriptions []uint32 // subscription identifiers after the first
}

// Reset removes all properties.
func (p *Properties) Reset() {
	p.set = 0
	p.raw = nil
	p.userCount = 0
	p.cutBytes = 0
	p.moreSubscriptions = nil
}

// Empty reports whether there are no properties.
func (p *Properties) Empty() bool { return p.set == 0 }

// Has reports whether id is present.
func (p *Properties) Has(id Property) bool { return p.set&(1<<id) != 0 }

// Number returns a numeric property, or fallback if it is absent.
func (p *Properties) Number(id Property, fallback uint32) uint32 {
	if !p.Has(id) {
		return fallback
	}
	return p.numbers[kinds[id].slot]
}

// Field returns a string or binary property, or nil if it is absent.
func (p *Properties) Field(id Property) []byte {
	if !p.Has(id) {
		return nil
	}
	return p.fields[kinds[id].slot]
}

// UserProperties iterates over the user properties in order. Names may repeat.
func (p *Properties) UserProperties() iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		c := fieldReader{b: p.raw}
		for remaining := p.userCount; remaining > 0 && c.err == nil; {
			id := Property(c.varint())
			if id != UserProperty {
				c.skip(id)
				continue
			}
			remaining--
			if name, value := c.binary(), c.binary(); c.err != nil || !yield(name, value) {
				return
			}
		}
	}
}

// UserPropertyCount returns the number of user properties.
func (p *Properties) UserPropertyCount() int { return p.userCount }

// SetNumber sets a numeric property.
func (p *Properties) SetNumber(id Property, v uint32) {
	p.set |= 1 << id
	p.numbers[kinds[id].slot] = v
}

// SetField sets a string or binary property. It does not copy the bytes.
func (p *Properties) SetField(id Property, v []byte) {
	p.set |= 1 << id
	p.fields[kinds[id].slot] = v
}

// Remove removes a property. It does not support user properties.
func (p *Properties) Remove(id Property) { p.set &^= 1 << id }

// AddUserProperty adds a user property to an outgoing packet.
func (p *Properties) AddUserProperty(name, value string) {
	p.raw = append(p.raw, byte(UserProperty))
	p.raw = appendField(appendField(p.raw, name), value)
	p.set |= 1 << UserProperty
	p.userCount++
}

// AddSubscriptions adds subscription identifiers. A PUBLISH carries one for each matching subscription.
func (p *Properties) AddSubscriptions(ids []uint32) {
	if len(ids) > 0 {
		p.SetNumber(SubscriptionIdentifier, ids[0])
		p.moreSubscriptions = ids[1:]
	}
}

// Subscriptions returns all subscription identifiers.
func (p *Properties) Subscriptions() []uint32 {
	if !p.Has(SubscriptionIdentifier) {
		return nil
	}
	return append([]uint32{p.Number(SubscriptionIdentifier, 0)}, p.moreSubscriptions...)
}

// Clone returns a copy that shares no memory with p.
func (p *Properties) Clone() Properties {
	c := *p
	for i, f := range c.fields {
		c.fields[i] = bytes.Clone(f)
	}
	c.raw = bytes.Clone(c.raw)
	return c
}

// skip skips the value of a property that has already been validated.
func (f *fieldReader) skip(id Property) {
	switch kinds[min(id, maxProperty)].kind {
	case kindFlag:
		f.take(1)
	case kindUint16:
		f.take(2)
	case kindUint32:
		f.take(4)
	case kindVarint:
		f.varint()
	default:
		f.binary()
	}
}
