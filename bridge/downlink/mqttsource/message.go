package mqttsource

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"cistern/bridge/downlink"
	"cistern/bridge/mqtt/message"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/human"
	"cistern/segstore/batch"
)

// publish is a PUBLISH of the broker.
type publish struct {
	packet.Publish
	refusal error // it is too large or malformed, and has only some of its fields
}

// decode returns an error only if the message can't even be acknowledged.
func decode(v packet.Version, h packet.Header, body []byte) (*publish, error) {
	m := new(publish)
	if err := m.Decode(v, h.Flags, body); err != nil {
		if !m.DecodePartly(v, body) {
			return nil, fmt.Errorf("the broker violated the MQTT protocol: %w", err)
		}
		m.Payload = nil // it may begin with the expiry, which differs between sends
		m.refusal = fmt.Errorf("it is no valid MQTT message: %w", err)
	}
	if h.Cut {
		m.refusal = fmt.Errorf("it has %s bytes, which is too large for an order", human.Count(h.Length))
	}
	return m, nil
}

var (
	errDrained = errors.New("it is a record that a gateway has drained: give that site a prefix in [uplink.mqtt] outside of the orders")
	errNoTime  = errors.New("its user property mqtt.expiry needs cistern.time: the time of sending, in ms since 1970")
)

// order returns the order of a message. It shares the message's memory. Of its origin only Time is set.
func (m *publish) order(below string, received time.Time) (*downlink.Order, identity) {
	topic, isBelow := bytes.CutPrefix(m.Topic, []byte(below+"/"))
	plain := m.Publish
	plain.Dup = false // this and the expiry differ between two sends
	plain.Properties.Remove(packet.MessageExpiryInterval)
	o := &downlink.Order{Record: *new(message.Mapper).Make(&plain, &message.Form{Key: topic}, time.UnixMilli(0)), Refusal: m.refusal}
	if !isBelow {
		o.Refusal = fmt.Errorf("its topic at the broker does not begin with %q", below+"/")
	}
	m.addReserved(o)
	o.Timestamp = o.Origin.Time
	id := newIdentity(downlink.SumOf(&o.Record), has(o, message.HeaderReceipt), m.PacketID)

	switch hasOwnExpiry := has(o, message.HeaderExpiry); {
	case hasOwnExpiry && o.Origin.Time <= 0:
		o.Refusal = cmp.Or(o.Refusal, errNoTime)
	case !hasOwnExpiry && m.Properties.Has(packet.MessageExpiryInterval):
		left := strconv.AppendUint(nil, uint64(m.Properties.Number(packet.MessageExpiryInterval, 0)), 10)
		o.Headers, o.Received = append(o.Headers, batch.RecordHeader{Key: message.HeaderExpiry, Value: left}), received
	}
	return o, id
}

// addReserved adds the user properties with reserved names, which a message.Mapper leaves out.
func (m *publish) addReserved(o *downlink.Order) {
	for key, value := range m.Properties.Users() {
		switch name := string(key); name {
		case message.HeaderReceipt, message.HeaderDevice, message.HeaderSite, message.HeaderExpiry:
			o.Headers = append(o.Headers, batch.RecordHeader{Key: name, Value: value})
		case message.HeaderQoS, message.HeaderRetain: // in place of the flag: a broker keeps no message with QoS 0
			o.Headers = slices.DeleteFunc(o.Headers, func(h batch.RecordHeader) bool { return h.Key == name })
			o.Headers = append(o.Headers, batch.RecordHeader{Key: name, Value: value})
		case message.HeaderTime:
			o.Origin.Time, _ = strconv.ParseInt(string(value), 10, 64) // order checks it, if it is needed
		case message.HeaderID:
			o.Headers, o.Refusal = nil, errDrained // it may be a receipt, and must not cause another one
			return
		default:
			if message.IsReserved(name) { // mqtt.topic too: the broker's access list has checked only the real topic
				o.Refusal = cmp.Or(o.Refusal, fmt.Errorf("an order has no user property %.50q; docs/orders.md lists them", name))
			}
		}
	}
}

// has reports whether an order has a header with a value.
func has(o *downlink.Order, name string) bool {
	return slices.ContainsFunc(o.Headers, func(h batch.RecordHeader) bool { return h.Key == name && len(h.Value) > 0 })
}
