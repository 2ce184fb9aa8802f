package mqttsink

import (
	"context"
	"encoding/base64"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/segstore/batch"
)

// suffixBase64 is appended to the name of a user property whose value is base64-encoded because it is not a
// valid MQTT string.
const suffixBase64 = "-base64"

// message returns the PUBLISH packet for a record, without the retain flag, and sets f.topic. It returns nil
// if the record should not be sent, along with a rejection if that counts as a failure.
func (p *publisher) message(ctx context.Context, r *queuedRecord, f *inflightMsg) (*packet.Publish, error) {
	s := p.conn.sink
	switch {
	case p.reader != nil:
		return p.reader.packetFor(ctx, p.conn, &r.Record, f)
	case record.IsFrom(&r.Record, s.cfg.URL):
		return nil, nil
	}
	f.topic = s.topicOf(p.partition, r.Key)
	return p.drained(r, f.topic, time.Now()), nil
}

// drained returns a PUBLISH packet that carries every part of a record. The packet shares the record's
// memory.
func (p *publisher) drained(r *queuedRecord, topic string, now time.Time) *packet.Publish {
	publish := &packet.Publish{QoS: p.conn.qos, Topic: []byte(topic), Payload: r.Value}
	if p.conn.version != packet.V5 {
		return publish
	}
	prefix := p.conn.sink.cfg.Prefix
	for i := range r.Headers {
		h := &r.Headers[i]
		if isImplied := h.Key == record.HeaderTopic && topic == prefix+string(h.Value); !isImplied {
			addHeader(publish, h, now.Sub(time.UnixMilli(r.Timestamp)))
		}
	}
	if len(r.Key) > 0 && topic != prefix+string(r.Key) {
		addUser(publish, record.PropertyKey, r.Key)
	}
	if !slices.ContainsFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == record.HeaderTime }) {
		addUser(publish, record.HeaderTime, strconv.AppendInt(nil, r.Timestamp, 10))
	}
	p.conn.sink.cfg.Origin.Mark(publish)
	return publish
}

// addHeader adds a record header to p. A header that was an MQTT property of the device's message becomes
// that property again, and any other header becomes a user property. The last argument is the age of the
// record.
func addHeader(p *packet.Publish, h *batch.RecordHeader, age time.Duration) {
	switch id := record.PropertyFor(h.Key); id {
	case packet.CorrelationData:
		p.Properties.SetField(id, h.Value)
		return
	case packet.ContentType, packet.ResponseTopic:
		if isText(string(h.Value)) {
			p.Properties.SetField(id, h.Value)
			return
		}
	case packet.PayloadFormatIndicator:
		if utf8.Valid(p.Payload) { // otherwise the broker may reject the message
			p.Properties.SetNumber(id, 1)
			return
		}
	case packet.MessageExpiryInterval:
		// An expired record is sent without an interval, because the broker would otherwise delete it. The
		// user property keeps the original interval.
		seconds, err := strconv.ParseUint(string(h.Value), 10, 32)
		if remaining := int64(seconds) - int64(max(0, age)/time.Second); err == nil && remaining > 0 {
			p.Properties.SetNumber(id, uint32(remaining))
		}
	}
	addUser(p, h.Key, h.Value)
}

func addUser(p *packet.Publish, name string, value []byte) {
	if text := string(value); isText(text) {
		p.Properties.AddUserProperty(name, text)
	} else {
		p.Properties.AddUserProperty(name+suffixBase64, base64.RawStdEncoding.EncodeToString(value))
	}
}
