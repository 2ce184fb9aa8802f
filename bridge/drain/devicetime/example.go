package devicetime

import (
	"encoding/json/jsontext"

	"cistern/bridge/record"
	"cistern/bridge/status"
)

// Limits of the parts of an example, in bytes.
const (
	topicBytes   = 100
	valueBytes   = 60
	payloadBytes = 200
)

// Example returns an excerpt of a message whose time could not be used, for an operator to read.
func (r *Reader) Example(topic, payload []byte, pointer jsontext.Pointer) *status.TimeExample {
	value, _ := r.find(payload, pointer) // nil if the problem is that there is none
	return &status.TimeExample{
		Topic:   record.Excerpt(topic, topicBytes),
		Payload: record.Excerpt(payload, payloadBytes),
		Value:   record.Excerpt(value, valueBytes),
	}
}
