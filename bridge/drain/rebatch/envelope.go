package rebatch

import (
	"bytes"
	"encoding/json"
	"time"

	"cistern/bridge/record"
	"cistern/segstore/batch"
)

// envelope is the value of a record when Options.Envelope is set. It is documented for consumers in
// docs/reference/records.md.
type envelope struct {
	Topic  string `json:"topic"`
	Time   string `json:"time"`            // the record's original timestamp, in timeLayout
	Clock  string `json:"clock,omitempty"` // "unset" if Time is wrong; see batch.HeaderClock
	Site   string `json:"site,omitempty"`
	Value  any    `json:"value,omitempty"` // JSON is embedded as is, other text as a string
	Base64 []byte `json:"value_base64,omitempty"`
}

// timeLayout is RFC 3339 in UTC. It always includes milliseconds, because some consumers need a fixed layout.
const timeLayout = "2006-01-02T15:04:05.000Z"

// envelopes holds the buffers for encoding one envelope at a time.
type envelopes struct {
	text   bytes.Buffer
	record []byte
}

// wrap returns r with its value wrapped in an envelope that has the given time. The result is valid until the next call.
// A null value stays null, because it is a tombstone in a compacted topic.
func (e *envelopes) wrap(r *batch.Raw, unixMilli int64, isCorrect bool) (wrapped batch.Raw) {
	_, value := r.Fields()
	if value == nil {
		return *r
	}
	site, _ := r.Header(record.HeaderSite)
	v := envelope{Topic: string(record.RawTopic(r)), Time: time.UnixMilli(unixMilli).UTC().Format(timeLayout), Site: string(site)}
	if !isCorrect {
		v.Clock = "unset"
	}
	switch {
	case record.IsJSON(value):
		v.Value = json.RawMessage(value)
	case record.IsPlainText(value):
		v.Value = string(value)
	default:
		v.Base64 = value
	}
	e.text.Reset()
	encoder := json.NewEncoder(&e.text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(&v) // can't fail: the only part that could is known to be valid JSON
	wrapped, e.record = r.WithValue(e.record, bytes.TrimSuffix(e.text.Bytes(), []byte("\n")))
	return wrapped
}
