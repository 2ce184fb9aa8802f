package packet

import "encoding/binary"

// The properties allowed in each packet, as bit sets.
var (
	inConnect     = bits(SessionExpiryInterval, AuthenticationMethod, AuthenticationData, RequestProblemInfo, RequestResponseInfo, ReceiveMaximum, TopicAliasMaximum, UserProperty, MaximumPacketSize)
	inWill        = bits(PayloadFormatIndicator, MessageExpiryInterval, ContentType, ResponseTopic, CorrelationData, WillDelayInterval, UserProperty)
	inConnack     = bits(SessionExpiryInterval, AssignedClientID, ServerKeepAlive, AuthenticationMethod, AuthenticationData, ResponseInformation, ServerReference, ReasonString, ReceiveMaximum, TopicAliasMaximum, MaximumQoS, RetainAvailable, UserProperty, MaximumPacketSize, WildcardAvailable, SubscriptionIDAvailable, SharedAvailable)
	inPublish     = bits(PayloadFormatIndicator, MessageExpiryInterval, ContentType, ResponseTopic, CorrelationData, SubscriptionIdentifier, TopicAlias, UserProperty)
	inAck         = bits(ReasonString, UserProperty)
	inSubscribe   = bits(SubscriptionIdentifier, UserProperty)
	inUnsubscribe = bits(UserProperty)
	inDisconnect  = bits(SessionExpiryInterval, ServerReference, ReasonString, UserProperty)
)

func bits(ids ...Property) (set uint64) {
	for _, id := range ids {
		set |= 1 << id
	}
	return set
}

// properties reads the property length and the properties into p.
func (f *fieldReader) properties(p *Properties, allowed uint64) {
	p.Reset()
	inner := fieldReader{b: f.take(int(f.varint()))}
	p.raw = inner.b
	for len(inner.b) > 0 && inner.err == nil {
		inner.property(p, allowed)
	}
	if inner.err == nil && p.Has(AuthenticationData) && !p.Has(AuthenticationMethod) {
		inner.fail(protocol("authentication data without a method"))
	}
	if inner.err != nil {
		f.fail(inner.err)
	}
}

func (f *fieldReader) property(p *Properties, allowed uint64) {
	id := f.varint()
	if f.err != nil {
		return
	}
	if id > maxProperty || allowed&(1<<id) == 0 {
		f.fail(malformed("a property is not allowed in this packet"))
		return
	}
	property := Property(id)
	if p.Has(property) && property == SubscriptionIdentifier && allowed == inPublish {
		p.moreSubscriptions = append(p.moreSubscriptions, f.varint())
		return
	}
	if p.Has(property) && property != UserProperty {
		f.fail(protocol("a property appears twice"))
		return
	}
	p.set |= 1 << id
	slot := kinds[id].slot
	switch kinds[id].kind {
	case kindFlag:
		p.numbers[slot] = uint32(f.uint8())
	case kindUint16:
		p.numbers[slot] = uint32(f.uint16())
	case kindUint32:
		p.numbers[slot] = f.uint32()
	case kindVarint:
		p.numbers[slot] = f.varint()
	case kindText:
		p.fields[slot] = f.text()
	case kindBinary:
		p.fields[slot] = f.binary()
	case kindPair:
		f.text()
		f.text()
		p.userCount++
	}
	if f.err == nil {
		f.checkValue(p, property)
	}
}

// checkValue checks the value of a property that was just read.
func (f *fieldReader) checkValue(p *Properties, id Property) {
	v := p.numbers[kinds[id].slot]
	switch id {
	case TopicAlias:
		if v == 0 {
			f.fail(&Error{TopicAliasInvalid, "topic alias 0"})
		}
	case ReceiveMaximum, MaximumPacketSize:
		if v == 0 {
			f.fail(protocol("a property that must be nonzero is 0"))
		}
	case SubscriptionIdentifier:
		if v == 0 {
			f.fail(malformed("subscription identifier 0"))
		}
	case ResponseTopic:
		if !ValidTopic(p.Field(id)) {
			f.fail(protocol("the response topic is empty or has wildcards"))
		}
	case UserProperty:
		if p.userCount > MaxUserProperties {
			f.fail(&Error{ImplementationSpecificError, "more user properties than this server accepts"})
		}
	default:
		if kinds[id].kind == kindFlag && v > 1 {
			f.fail(protocol("a boolean property is neither 0 nor 1"))
		}
	}
}

// size returns the encoded size of p without its length prefix.
func (p *Properties) size() int {
	n := 0
	for id := Property(1); id <= maxProperty; id++ {
		if !p.Has(id) {
			continue
		}
		switch k := kinds[id]; k.kind {
		case kindFlag:
			n += 2
		case kindUint16:
			n += 3
		case kindUint32:
			n += 5
		case kindVarint:
			n += 1 + varintSize(p.numbers[k.slot])
		case kindText, kindBinary:
			n += 3 + len(p.fields[k.slot])
		}
	}
	for _, id := range p.moreSubscriptions {
		n += 1 + varintSize(id)
	}
	for name, value := range p.UserProperties() {
		n += 5 + len(name) + len(value)
	}
	return n + p.cutBytes
}

// sizeWithPrefix returns the number of bytes that appendTo adds.
func (p *Properties) sizeWithPrefix() int {
	n := p.size()
	return varintSize(uint32(n)) + n
}

// appendTo appends p to dst, with its length prefix.
func (p *Properties) appendTo(dst []byte) []byte {
	if p.set == 0 {
		return append(dst, 0)
	}
	dst = appendVarint(dst, uint32(p.size()))
	for id := Property(1); id <= maxProperty; id++ {
		if p.Has(id) {
			dst = p.appendOne(dst, id)
		}
	}
	for _, id := range p.moreSubscriptions {
		dst = appendVarint(append(dst, byte(SubscriptionIdentifier)), id)
	}
	return p.appendUserProperties(dst)
}

func (p *Properties) appendUserProperties(dst []byte) []byte {
	for name, value := range p.UserProperties() {
		dst = appendField(appendField(append(dst, byte(UserProperty)), name), value)
	}
	return dst
}

// CutUserProperties removes the user properties and returns them in encoded form. All sizes and lengths still include
// them, so with MQTT 5 the caller must write them after [Publish.AppendHead].
func (p *Properties) CutUserProperties() []byte {
	users := p.appendUserProperties(make([]byte, 0, len(p.raw)))
	p.raw = nil
	p.userCount = 0
	p.cutBytes = len(users)
	return users
}

func (p *Properties) appendOne(dst []byte, id Property) []byte {
	k := kinds[id]
	if k.kind == kindPair {
		return dst
	}
	dst = append(dst, byte(id))
	switch k.kind {
	case kindFlag:
		return append(dst, byte(p.numbers[k.slot]))
	case kindUint16:
		return appendUint16(dst, uint16(p.numbers[k.slot]))
	case kindUint32:
		return binary.BigEndian.AppendUint32(dst, p.numbers[k.slot])
	case kindVarint:
		return appendVarint(dst, p.numbers[k.slot])
	}
	return appendField(dst, p.fields[k.slot])
}
