package api

import (
	"net/url"
	"strconv"
	"time"
	"unicode/utf8"
)

// TailQuery selects committed records.
type TailQuery struct {
	Filter    string // MQTT topic filter
	Stream    string // "" for all streams except internal ones
	Beginning bool   // start at the oldest stored record instead of the next new one
	Count     int64  // stop after that many records; 0 for no limit
	Follow    bool   // wait for new records at the end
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
}

// TailHeader is one header of a record.
type TailHeader struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// SetValue sets Value or ValueBase64 to b.
func (r *TailRecord) SetValue(b []byte) {
	r.Value, r.ValueBase64 = nil, nil
	switch {
	case b == nil:
	case utf8.Valid(b):
		r.Value = new(string(b))
	default:
		r.ValueBase64 = append([]byte(nil), b...)
	}
}

func (q TailQuery) encode() string {
	v := url.Values{"filter": {q.Filter}, "from": {"end"}, "n": {strconv.FormatInt(q.Count, 10)}, "follow": {strconv.FormatBool(q.Follow)}}
	if q.Stream != "" {
		v.Set("stream", q.Stream)
	}
	if q.Beginning {
		v.Set("from", "beginning")
	}
	return v.Encode()
}
