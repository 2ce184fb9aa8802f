package status

import "time"

// Ledger says which records of a log the upstream should have: all below Drained, except for the Omissions. All of its
// ranges are offsets in the log, from From up to but not including To.
type Ledger struct {
	Log      string    `json:"log"` // as in the header cistern.id
	Orphaned bool      `json:"orphaned,omitempty"`
	Drained  int64     `json:"drained"`
	Last     time.Time `json:"last,omitzero"`   // the record before Drained was stored by then; zero if unknown
	Stale    bool      `json:"stale,omitempty"` // another gateway drains the log, and has passed Drained
	// Backdated is true if some records have a device's time as their timestamp, which precedes their arrival.
	Backdated bool `json:"backdated,omitempty"`

	Branches     []Branch      `json:"branches,omitempty"`     // the last few below Drained, newest first
	Destinations []Destination `json:"destinations,omitempty"` // the last few, oldest first; they may overlap
	Omissions    []Omission    `json:"omissions,omitempty"`

	LeftBehind LeftBehind `json:"-"` // zero if there is none; see Uplink.LeftBehind
}

// Branch is the drained part of a leader epoch. The oldest branch of a Ledger may have started before From.
type Branch struct {
	Name string `json:"name"` // as in the header cistern.id
	From int64  `json:"from,omitempty"`
	To   int64  `json:"to"`
}

// Destination is a topic that may have received the records of a range, and how they were sent.
type Destination struct {
	Cluster    string `json:"-" msgpack:"c"`
	Topic      string `json:"topic" msgpack:"t"`
	From       int64  `json:"from,omitempty" msgpack:"from,omitempty"`
	To         int64  `json:"to,omitempty" msgpack:"to,omitempty"` // 0 while it is in use
	WithoutIDs bool   `json:"without_ids,omitempty" msgpack:"bare,omitempty"`
	LiveFirst  bool   `json:"live_first,omitempty" msgpack:"live,omitempty"`
}

// Overlaps reports whether d covers any of the offsets [from, to).
func (d Destination) Overlaps(from, to int64) bool { return d.From < to && (d.To == 0 || from < d.To) }

// Omission is a range with records whose IDs the drain has not sent.
type Omission struct {
	Reason  OmissionReason `json:"reason" msgpack:"r"`
	From    int64          `json:"from" msgpack:"f"`
	To      int64          `json:"to" msgpack:"t"`
	Records int64          `json:"records" msgpack:"n"` // may be fewer than the range holds
}

// IsScattered reports whether only some records of the range were omitted. It is not known which.
func (o Omission) IsScattered() bool { return o.Records < o.To-o.From }

// Overlap returns how many of the offsets [from, to) are in the range.
func (o Omission) Overlap(from, to int64) int64 { return max(0, min(o.To, to)-max(o.From, from)) }

// OmissionReason is the reason for an Omission.
type OmissionReason string

// Values of OmissionReason.
const (
	OmittedSkipped      OmissionReason = "skipped"       // by an operator
	OmittedDropped      OmissionReason = "dropped"       // by a size or age limit
	OmittedSiteOnly     OmissionReason = "site-only"     // the stream is no longer drained
	OmittedLost         OmissionReason = "lost"          // no replica can read them
	OmittedDeadLettered OmissionReason = "dead-lettered" // a retry may have sent them since
	OmittedID           OmissionReason = "without-id"    // sent, but too large to take the header
)

// LeftBehind is the range of a log that was drained to earlier Kafka clusters. The present one lacks these records,
// unless somebody has copied them.
type LeftBehind struct {
	Partition string `json:"partition"` // such as "mqtt/0"
	Cluster   string `json:"-"`         // the present one's ID
	From      int64  `json:"from"`
	To        int64  `json:"to"`
	Stored    int64  `json:"stored"` // the number of them that retention has not deleted yet
	// Unplanned means that a cluster was replaced although the config kept its address.
	Unplanned bool `json:"unplanned,omitempty"`
}
