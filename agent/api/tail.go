package api

import (
	"net/url"
	"strconv"
	"time"
	"unicode/utf8"
)

// TailQuery selects committed records. A tail starts with the next new record, unless Beginning, Since or
// Last selects an earlier one.
type TailQuery struct {
	Filter    string    // MQTT topic filter
	Stream    string    // "" for all streams except internal ones
	Beginning bool      // start at the oldest stored record
	Since     time.Time // if not zero, omit the stored records with an earlier timestamp, and start with the others
	Until     time.Time // if not zero, omit the records with a later timestamp; Follow is then ignored
	Last      int64     // if not 0, start with this many of the newest stored records
	Limit     int64     // stop after this many records; 0 for no limit
	Follow    bool      // wait for new records at the end

	// Viewer is set by the server for a user of the web UI, and nil for an administrator. A viewer receives
	// only the topics that it may read, at a limited speed.
	Viewer Viewer
	// OnGap, if set, is called when a tail that follows skips records. Returning an error ends the tail.
	OnGap func(TailGap) error
}

// GapsHeader, with any value, makes a tail that follows send a GapLine wherever it skips records. It is optional because
// other clients take every line for a record, and a header because 0.10.0 rejects unknown parameters.
const GapsHeader = "Cistern-Gaps"

// GapLine is a line of a tail that stands for records that can't be read.
type GapLine struct {
	Gap *TailGap `json:"gap"`
}

// TailGap is a range of records that were lost, or deleted before the tail got to them. They may have had any topic.
type TailGap struct {
	Stream    string `json:"stream"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`   // the first offset
	To        int64  `json:"to"`     // the offset after the last
	Reason    string `json:"reason"` // for people
}

// Viewer decides which topics a user of the web UI may read.
type Viewer interface {
	MayReceive(topic string) bool
}

// TailRecord is one committed record. The payload is in Value if it is valid UTF-8, and in ValueBase64
// otherwise. Both are nil if the record has no payload.
type TailRecord struct {
	Stream      string       `json:"stream"`
	Partition   int32        `json:"partition"`
	Offset      int64        `json:"offset"`
	Time        time.Time    `json:"time"`
	Topic       string       `json:"topic"`
	Key         string       `json:"key"`
	Value       *string      `json:"value"`
	ValueBase64 []byte       `json:"value_base64,omitempty"`
	Headers     []TailHeader `json:"headers,omitempty"`
	// TimeUncertain means that Time is from a clock that was not set, and can't be corrected, or not yet.
	TimeUncertain bool `json:"time_uncertain,omitempty"`
}

// TailHeader is one header of a record.
type TailHeader struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// SetValue sets Value or ValueBase64 to b.
func (r *TailRecord) SetValue(b []byte) {
	r.Value = nil
	r.ValueBase64 = nil
	switch {
	case b == nil:
	case utf8.Valid(b):
		r.Value = new(string(b))
	default:
		r.ValueBase64 = append([]byte(nil), b...)
	}
}

func (q TailQuery) encode() string {
	v := url.Values{"filter": {q.Filter}, "from": {"end"}, "follow": {strconv.FormatBool(q.Follow)},
		"last": {strconv.FormatInt(q.Last, 10)}, "limit": {strconv.FormatInt(q.Limit, 10)}}
	if q.Stream != "" {
		v.Set("stream", q.Stream)
	}
	if q.Beginning {
		v.Set("from", "beginning")
	}
	if !q.Since.IsZero() {
		v.Set("since", q.Since.UTC().Format(time.RFC3339Nano))
	}
	if !q.Until.IsZero() {
		v.Set("until", q.Until.UTC().Format(time.RFC3339Nano))
	}
	return v.Encode()
}
