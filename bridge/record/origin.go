package record

import (
	"encoding/hex"
	"fmt"
	"hash/fnv"

	"cistern/bridge/mqtt/packet"
	"cistern/segstore/batch"
)

// Origin returns an ID that all gateways of a site share. It is used to mark the messages that the site
// drains to an MQTT 5 broker, and to recognize them if they come back. The site's name would not do, since
// two sites may have the same name. A nil Origin neither marks nor recognizes any message.
type Origin func() string

// OfBridges returns the Origin with which bridges mark messages. Only bridges look for it, since one may connect to its
// own site in order to rename topics.
func (o Origin) OfBridges() Origin {
	if o == nil {
		return nil
	}
	return func() string { return o() + " bridges" }
}

// Mark adds the site's marker to p.
func (o Origin) Mark(p *packet.Publish) {
	if o != nil {
		p.Properties.AddUserProperty(propertyOrigin, o.markerFor(p))
	}
}

// IsOwn reports whether p was drained by this site.
func (o Origin) IsOwn(p *packet.Publish) bool {
	if o == nil || p.Properties.Empty() {
		return false
	}
	for name, value := range p.Properties.UserProperties() {
		if string(name) == propertyOrigin && string(value) == o.markerFor(p) {
			return true
		}
	}
	return false
}

// markerFor returns the marker for p. It depends on the topic and payload, since some applications copy a
// message's properties to their response.
func (o Origin) markerFor(p *packet.Publish) string {
	h := fnv.New64a()
	fmt.Fprintf(h, "%s\x00%s\x00", o(), p.Topic)
	h.Write(p.Payload)
	return hex.EncodeToString(h.Sum(nil))
}

// IsFrom reports whether a record was read from the broker at url; see [HeaderSource].
func IsFrom(r *batch.Record, url string) bool {
	from := header(r, HeaderSource)
	return from != nil && string(from) == url
}

// BridgeOf returns the value of [HeaderBridge], or "".
func BridgeOf(r *batch.Record) string { return string(header(r, HeaderBridge)) }
