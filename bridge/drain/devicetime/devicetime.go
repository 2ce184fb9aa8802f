// Package devicetime reads the time that a device has written into a JSON payload.
//
// That time is only a claim. It becomes a record's timestamp in Kafka, whereas the site goes on using the time of arrival.
package devicetime

import (
	"bytes"
	"encoding/json/jsontext"
	"math"
	"strconv"
	"strings"
	"time"

	"cistern/bridge/record"
)

const (
	// MaxAhead is how much later than its arrival a device's time may be. Clocks that are set differ a little too.
	MaxAhead = time.Minute
	// setFrom is the start of 2001, in Unix milliseconds. A clock that was never set counts from 1970, from 1980 in
	// a GPS receiver, or from 2000 in most real-time clock chips.
	setFrom = 978_307_200_000
)

// Problem says why a payload has no usable time. It completes the sentence "The payload …".
type Problem string

// Values of Problem. None of them quotes the payload, so anyone may see them.
const (
	NotJSON    Problem = "is not valid JSON"
	Missing    Problem = "has no such field"
	Unreadable Problem = "has neither an RFC 3339 time nor a Unix time there"
	NoZone     Problem = "has a time without a zone or an offset"
	Unset      Problem = "has a time before 2001, so the device's clock is not set"
	Future     Problem = "has a time in the future"
)

// Reader reads times from payloads. The zero value is ready to use. It is not safe for concurrent use.
type Reader struct {
	payload bytes.Buffer // the decoder reads this type without copying it
	decoder jsontext.Decoder
}

// Read returns the time at pointer in a payload that arrived at the given time. Both times are in Unix milliseconds.
// If there is a problem, Read returns the time of arrival.
func (r *Reader) Read(payload []byte, pointer jsontext.Pointer, arrival int64) (unixMilli int64, problem Problem) {
	value, problem := r.find(payload, pointer)
	if problem != "" {
		return arrival, problem
	}
	unixMilli, problem = parse(value)
	switch {
	case problem != "":
		return arrival, problem
	case unixMilli < setFrom:
		return arrival, Unset
	case unixMilli-MaxAhead.Milliseconds() > arrival:
		return arrival, Future
	}
	return unixMilli, ""
}

// find returns the value at pointer. It reads no further than that, and takes the first of two fields with one name.
func (r *Reader) find(payload []byte, pointer jsontext.Pointer) (jsontext.Value, Problem) {
	r.payload = *bytes.NewBuffer(bytes.TrimPrefix(payload, []byte("\uFEFF"))) // .NET writes a byte order mark
	d := &r.decoder
	d.Reset(&r.payload, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)) // firmware writes "°C" in Latin-1
	for name := range pointer.Tokens() {
		found, err := enter(d, name)
		if err != nil {
			return nil, NotJSON
		}
		if !found {
			return nil, Missing
		}
	}
	value, err := d.ReadValue()
	if err != nil {
		return nil, NotJSON
	}
	return value, ""
}

// enter advances d from an object or an array to its member with the given name or index.
func enter(d *jsontext.Decoder, name string) (found bool, err error) {
	start, err := d.ReadToken()
	switch start.Kind() {
	case jsontext.KindBeginObject:
		return skipToField(d, name)
	case jsontext.KindBeginArray:
		return skipToElement(d, name)
	}
	return false, err
}

func skipToField(d *jsontext.Decoder, name string) (found bool, err error) {
	for err == nil && d.PeekKind() != jsontext.KindEndObject {
		var quoted jsontext.Value
		if quoted, err = d.ReadValue(); err != nil {
			break
		}
		if string(unquote(quoted)) == name {
			return true, nil
		}
		_, err = d.ReadValue() // faster than SkipValue, since the whole payload is in memory
	}
	return false, err
}

func skipToElement(d *jsontext.Decoder, index string) (found bool, err error) {
	wanted, notIndex := strconv.Atoi(index)
	if notIndex != nil {
		return false, nil //nolint:nilerr // an array has no fields
	}
	for i := 0; err == nil && d.PeekKind() != jsontext.KindEndArray; i++ {
		if i == wanted {
			return true, nil
		}
		_, err = d.ReadValue()
	}
	return false, err
}

// unquote returns the text of a JSON string that the decoder has read.
func unquote(quoted jsontext.Value) []byte {
	if bytes.IndexByte(quoted, '\\') < 0 {
		return quoted[1 : len(quoted)-1]
	}
	text, _ := jsontext.AppendUnquote(nil, quoted) // it replaces invalid UTF-8, which is the only error left
	return text
}

// maxTimeBytes is longer than any time, and spares the parsers a payload's megabyte of digits.
const maxTimeBytes = 100

// parse converts a JSON value to Unix milliseconds.
func parse(value jsontext.Value) (int64, Problem) {
	switch kind := value.Kind(); {
	case kind == jsontext.KindNull:
		return 0, Missing
	case len(value) > maxTimeBytes:
		return 0, Unreadable
	case kind == jsontext.KindNumber:
		return parseUnix(record.UnsafeString(value))
	case kind != jsontext.KindString:
		return 0, Unreadable
	}
	text := record.UnsafeString(unquote(value))
	if len(text) > len(time.DateOnly) && text[len("2006")] == '-' {
		return parseDate(text)
	}
	return parseUnix(text)
}

// parseUnix parses a Unix time. Its magnitude tells the unit: from 1973 to 5138, those of the four units don't overlap.
func parseUnix(text string) (int64, Problem) {
	number, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsNaN(number) {
		return 0, Unreadable
	}
	const secondsBelow = 1e11
	micros := number * 1e6
	for range 3 { // milliseconds, microseconds, nanoseconds
		if micros >= secondsBelow*1e6 {
			micros /= 1000
		}
	}
	// A float64 is exact only to a quarter of a microsecond here, so cutting it off at once would turn .123 into .122.
	micros = math.Round(min(max(micros, 0), secondsBelow*1e6))
	return int64(micros) / 1000, ""
}

// The layouts of RFC 3339, and their common variants. Java leaves out the seconds if they are zero, and strftime
// writes an offset without a colon. A layout with seconds also accepts a fraction.
var (
	dateLayouts = []string{"2006-01-02T15:04:05", "2006-01-02T15:04"}
	zoneLayouts = []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " UTC"}
)

func parseDate(text string) (int64, Problem) {
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t.UnixMilli(), ""
	}
	text, _, _ = strings.Cut(strings.ToUpper(text), "[") // RFC 9557 adds the zone's name after the offset
	if date := len(time.DateOnly); len(text) > date && text[date] == ' ' {
		text = text[:date] + "T" + text[date+1:]
	}
	for _, date := range dateLayouts {
		if _, err := time.Parse(date, text); err == nil {
			return 0, NoZone
		}
		for _, zone := range zoneLayouts {
			if t, err := time.Parse(date+zone, text); err == nil {
				return t.UnixMilli(), ""
			}
		}
	}
	return 0, Unreadable
}
