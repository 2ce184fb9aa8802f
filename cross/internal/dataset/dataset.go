// Package dataset provides the machine readings that the demo and the reference benchmark replay. They are
// either read from a CSV file or generated. Start with [Load].
//
// A file is UTF-8 CSV (RFC 4180), optionally compressed with gzip:
//
//	time,machine,item,value
//	2026-03-02T08:00:00.614Z,lathe-1,x_position,75.64501
//	2026-03-02T08:00:01.007Z,mill-1,execution,ACTIVE
//
// The header must name these four columns, in any order; other columns are ignored. The time is in RFC 3339
// format, machine and item become levels of the MQTT topic, and the value can be any text.
package dataset

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Reading is the value of one item of a machine at one time.
type Reading struct {
	Time    time.Time
	Machine string
	Item    string
	Value   string
}

// Topic returns the MQTT topic of the reading: shop/MACHINE/ITEM.
func (r Reading) Topic() string { return "shop/" + r.Machine + "/" + r.Item }

// Payload returns the reading as JSON, typically about 100 bytes. The value is encoded as a number if it is a
// valid JSON number, and as a string otherwise. seq is the message's sequence number within its topic, which
// rig.Ledger uses to identify it.
func (r Reading) Payload(seq int64) []byte {
	value := r.Value
	if !isNumber(value) {
		value = quote(value)
	}
	return fmt.Appendf(nil, `{"seq":%d,"time":"%s","machine":%s,"item":%s,"value":%s}`,
		seq, r.Time.UTC().Format("2006-01-02T15:04:05.000Z"), quote(r.Machine), quote(r.Item), value)
}

func isNumber(s string) bool {
	var n json.Number
	return s != "" && json.Unmarshal([]byte(s), &n) == nil && string(n) == s
}

func quote(s string) string {
	b, _ := json.Marshal(s) // cannot fail for a string
	return string(b)
}

// Set is a non-empty list of readings, in replay order.
type Set struct {
	Name     string // for display: the file's base name, or "generated"
	Readings []Reading
}

// At returns reading i of an endless replay that wraps around at the end of the set. Each pass has later
// timestamps than the one before.
func (s *Set) At(i int) Reading {
	n := len(s.Readings)
	period := s.Readings[n-1].Time.Sub(s.Readings[0].Time).Abs() + time.Second
	r := s.Readings[i%n]
	r.Time = time.UnixMilli(r.Time.UnixMilli() + int64(i/n)*period.Milliseconds())
	return r
}

// Multiply returns the readings of a shop with n times as many machines. The copies of a machine get the
// suffixes -1 to -n. Their readings are interleaved, and each copy replays the whole set from a different
// starting point.
func (s *Set) Multiply(n int) *Set {
	if n <= 1 {
		return s
	}
	shop := &Set{Name: s.Name}
	for i := range s.Readings {
		for k := range n {
			r := s.At(i + k*len(s.Readings)/n)
			r.Machine = fmt.Sprint(r.Machine, "-", k+1)
			shop.Readings = append(shop.Readings, r)
		}
	}
	return shop
}

// Split divides the readings among n devices, or fewer if there are fewer topics. Each topic is assigned to a
// single device, because MQTT only preserves order per publisher. Within that constraint, the devices get
// about the same number of readings.
func (s *Set) Split(n int) []*Set {
	counts := map[string]int{}
	for _, r := range s.Readings {
		counts[r.Topic()]++
	}
	busiestFirst := slices.SortedFunc(maps.Keys(counts), func(a, b string) int {
		return cmp.Or(counts[b]-counts[a], cmp.Compare(a, b))
	})
	totals := make([]int, min(n, len(counts)))
	deviceOf := map[string]int{}
	for _, topic := range busiestFirst {
		idlest := slices.Index(totals, slices.Min(totals))
		deviceOf[topic] = idlest
		totals[idlest] += counts[topic]
	}
	devices := make([]*Set, len(totals))
	for i := range devices {
		devices[i] = &Set{Name: s.Name}
	}
	for _, r := range s.Readings {
		d := devices[deviceOf[r.Topic()]]
		d.Readings = append(d.Readings, r)
	}
	return devices
}
