package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"time"
	"unicode/utf8"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// TailQuery selects committed records.
type TailQuery struct {
	Filter    string // MQTT topic filter
	Stream    string // "" for all streams except internal ones
	Beginning bool   // begin with the oldest stored record; otherwise with the next new one
	Count     int64  // stop after that many records; 0 for no limit
	Follow    bool   // wait for new records at the end
}

// TailRecord is one committed record. Value has the payload if it is valid UTF-8, otherwise
// ValueBase64 has it. Both are nil for a record without a payload.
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

// RefusedReason returns the client and the reason if the record is a refused message, else "".
func (r *TailRecord) RefusedReason() string {
	value := map[string]string{}
	for _, h := range r.Headers {
		value[h.Key] = h.Value
	}
	reason := value[record.HeaderRefused]
	if client := value[record.HeaderClient]; reason != "" && client != "" {
		return client + ": " + reason
	}
	return reason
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

// errQuery is returned for a TailQuery that can't be parsed.
var errQuery = errors.New("bad query")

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

func parseTailQuery(v url.Values) (TailQuery, error) {
	q := TailQuery{Filter: cmp.Or(v.Get("filter"), "#"), Stream: v.Get("stream"), Follow: true}
	if !packet.ValidFilter(q.Filter) {
		return q, fmt.Errorf("%w: %q is not a topic filter: + stands for one level, # for all the rest, each alone between slashes", errQuery, q.Filter)
	}
	switch v.Get("from") {
	case "beginning":
		q.Beginning = true
	case "", "end":
	default:
		return q, fmt.Errorf("%w: from is %q; allowed are beginning, end", errQuery, v.Get("from"))
	}
	var err error
	if n := v.Get("n"); n != "" {
		if q.Count, err = strconv.ParseInt(n, 10, 64); err != nil || q.Count < 0 {
			return q, fmt.Errorf("%w: n is %q; allowed are whole numbers from 0", errQuery, n)
		}
	}
	if f := v.Get("follow"); f != "" {
		if q.Follow, err = strconv.ParseBool(f); err != nil {
			return q, fmt.Errorf("%w: follow is %q; allowed are true, false", errQuery, f)
		}
	}
	return q, nil
}
