package record

import (
	"encoding/hex"
	"fmt"
	"hash/fnv"

	"cistern/bridge/mqtt/packet"
	"cistern/segstore/batch"
)

// Origin returns an id that all gateways of a site share. It marks the messages that the site drains to an MQTT 5 broker,
// and recognises them if they come back. The site's name can't do that, since two sites may have the same. A nil Origin
// marks and recognises no message.
type Origin func() string

// Mark adds the site's mark to p.
func (o Origin) Mark(p *packet.Publish) {
	if o != nil {
		p.Properties.AddUser(propertyOrigin, o.markOf(p))
	}
}

// IsOwn reports whether this site has drained p.
func (o Origin) IsOwn(p *packet.Publish) bool {
	if o == nil || p.Properties.Empty() {
		return false
	}
	for name, value := range p.Properties.Users() {
		if string(name) == propertyOrigin && string(value) == o.markOf(p) {
			return true
		}
	}
	return false
}

// markOf depends on topic and payload, since some programs copy the properties of a message to their answer.
func (o Origin) markOf(p *packet.Publish) string {
	h := fnv.New64a()
	fmt.Fprintf(h, "%s\x00%s\x00", o(), p.Topic)
	h.Write(p.Payload)
	return hex.EncodeToString(h.Sum(nil))
}

// IsFrom reports whether a record was read from the broker with this URL: see HeaderSource.
func IsFrom(r *batch.Record, url string) bool {
	from := header(r, HeaderSource)
	return from != nil && string(from) == url
}
