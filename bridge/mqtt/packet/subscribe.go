package packet

import (
	"bytes"
	"iter"
)

// Options are the subscription options of one topic filter (MQTT 5, section 3.8.3.1). MQTT 3.1.1 has only the
// QoS.
type Options byte

// BridgeOptions are the options implied for every subscription of a Mosquitto bridge that uses MQTT 3.1 or
// 3.1.1: No Local and Retain As Published.
const BridgeOptions Options = 4 | 8

// QoS returns the highest QoS the subscriber wants.
func (o Options) QoS() byte { return byte(o & 3) }

// NoLocal reports whether the subscriber does not want its own messages.
func (o Options) NoLocal() bool { return o&4 != 0 }

// RetainAsPublished reports whether the retain flag must be preserved on delivery.
func (o Options) RetainAsPublished() bool { return o&8 != 0 }

// RetainHandling returns when retained messages are sent: 0 on every SUBSCRIBE, 1 only if the subscription is
// new, 2 never.
func (o Options) RetainHandling() byte { return byte(o >> 4 & 3) }

// Subscription is a topic filter and its options, as requested by a client.
type Subscription struct {
	Filter  string
	Options Options
	ID      uint32 // subscription identifier, or 0 if none
}

func (o Options) validate(v Version) error {
	switch {
	case o.QoS() == 3:
		return malformed("subscription QoS 3 does not exist")
	case v != V5 && o&^3 != 0, o&0xC0 != 0:
		return malformed("reserved bits of the subscription options are set")
	case o&0x30 == 0x30:
		return malformed("retain handling 3 does not exist")
	}
	return nil
}

// Subscribe is a SUBSCRIBE packet (MQTT 5, section 3.8).
type Subscribe struct {
	PacketID   uint16
	Properties Properties
	filters    []byte
}

// Decode decodes the body of a SUBSCRIBE. It returns an [*Error] if the body is invalid.
func (s *Subscribe) Decode(v Version, body []byte) error {
	c := fieldReader{b: body}
	s.decodeHead(&c, v, inSubscribe)
	for len(c.b) > 0 && c.err == nil {
		filter := c.text()
		o := Options(c.uint8())
		if err := checkFilter(filter, o, v); err != nil && c.err == nil {
			return err
		}
	}
	return c.err
}

func (s *Subscribe) decodeHead(c *fieldReader, v Version, allowed uint64) {
	s.Properties.Reset()
	s.PacketID = c.uint16()
	if s.PacketID == 0 {
		c.fail(malformed("packet identifier 0"))
	}
	if v == V5 {
		c.properties(&s.Properties, allowed)
	}
	s.filters = c.b
	if len(c.b) == 0 {
		c.fail(malformed("a SUBSCRIBE or UNSUBSCRIBE without topic filters"))
	}
}

func checkFilter(filter []byte, o Options, v Version) error {
	if !ValidFilter(string(filter)) {
		return malformed("a topic filter is empty or has a misplaced wildcard")
	}
	if o.NoLocal() && bytes.HasPrefix(filter, []byte(SharedPrefix)) {
		return protocol("No Local on a shared subscription")
	}
	return o.validate(v)
}

// Filters iterates over the topic filters in order.
func (s *Subscribe) Filters() iter.Seq2[[]byte, Options] {
	return func(yield func([]byte, Options) bool) {
		c := fieldReader{b: s.filters}
		for len(c.b) > 0 {
			if !yield(c.binary(), Options(c.uint8())) {
				return
			}
		}
	}
}

// Add adds a topic filter to an outgoing packet.
func (s *Subscribe) Add(filter string, o Options) {
	s.filters = append(appendField(s.filters, filter), byte(o))
}

// AppendTo appends the encoded packet to dst.
func (s *Subscribe) AppendTo(dst []byte, v Version) []byte {
	return appendRequest(dst, TypeSubscribe, v, s.PacketID, &s.Properties, s.filters)
}

// Unsubscribe is an UNSUBSCRIBE packet (MQTT 5, section 3.10).
type Unsubscribe Subscribe

// Decode decodes the body of an UNSUBSCRIBE. It returns an [*Error] if the body is invalid.
func (u *Unsubscribe) Decode(v Version, body []byte) error {
	c := fieldReader{b: body}
	(*Subscribe)(u).decodeHead(&c, v, inUnsubscribe)
	for len(c.b) > 0 && c.err == nil {
		if err := checkFilter(c.text(), 0, v); err != nil && c.err == nil {
			return err
		}
	}
	return c.err
}

// Filters iterates over the topic filters in order.
func (u *Unsubscribe) Filters() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		c := fieldReader{b: u.filters}
		for len(c.b) > 0 {
			if !yield(c.binary()) {
				return
			}
		}
	}
}

// Add adds a topic filter to an outgoing packet.
func (u *Unsubscribe) Add(filter string) { u.filters = appendField(u.filters, filter) }

// AppendTo appends the encoded packet to dst.
func (u *Unsubscribe) AppendTo(dst []byte, v Version) []byte {
	return appendRequest(dst, TypeUnsubscribe, v, u.PacketID, &u.Properties, u.filters)
}

func appendRequest(dst []byte, t Type, v Version, id uint16, props *Properties, filters []byte) []byte {
	size := 2 + len(filters)
	if v == V5 {
		size += props.sizeWithPrefix()
	}
	dst = appendUint16(appendHeader(dst, t, 2, size), id)
	if v == V5 {
		dst = props.appendTo(dst)
	}
	return append(dst, filters...)
}
