package status

import (
	"cmp"
	"strings"
	"time"

	"cistern/gossip/metadata"
)

// PartitionDrain is the state of one partition's drain, as shown by `cistern status --json`. State, Reason
// and Since come from the flow that is in the worst state.
type PartitionDrain struct {
	Partition  metadata.PartitionID `json:"-"`
	Cursor     int64                `json:"drained_offset"`   // first offset that is not yet upstream; -1 if not drained by this gateway
	Target     string               `json:"target,omitempty"` // topic or subject, plus the partition if there is one
	State      string               `json:"drain,omitempty"`
	Reason     string               `json:"error,omitempty"`
	Since      time.Time            `json:"drain_since,omitzero"`
	Paused     bool                 `json:"drain_paused,omitempty"`
	Flows      []FlowStatus         `json:"drain_flows,omitempty"` // in offset order, with the live flow last
	Lag        int64                `json:"-"`                     // records still to be sent, across all flows
	LagIsBound bool                 `json:"-"`                     // the previous drainer may have sent some of them, and there has been no lookup yet

	DeadLettered int64 `json:"records_dead_lettered"`          // rejected by the upstream, or damaged
	Missed       int64 `json:"records_missed,omitempty"`       // deleted or lost before they were sent
	Skipped      int64 `json:"records_skipped,omitempty"`      // skipped by an operator
	Restamped    int64 `json:"records_restamped,omitempty"`    // given a new timestamp upstream, with the original in a header
	Abandoned    int64 `json:"records_abandoned,omitempty"`    // stored upstream but lost locally, for example in an unclean election
	TimeIgnored  int64 `json:"records_time_ignored,omitempty"` // sent with their time of arrival, for want of a usable one in the payload, since the drain started
	Resent       int64 `json:"batches_resent,omitempty"`       // since the drain started

	Behind *BacklogGrowth `json:"falling_behind,omitempty"` // nil unless the backlog keeps growing

	// Times is the upstream's last known timestamp policy.
	Times TimestampPolicy `json:"-"`

	Throughput

	ProducerID int64 `json:"-"` // used by the live flow
}

// States of a partition's drain.
const (
	DrainOff        = "off"        // not running
	DrainConnecting = "connecting" // waiting for the uplink, the topic or the position
	DrainActive     = "draining"
	DrainIdle       = "idle"      // all records are upstream
	DrainRetrying   = "retrying"  // backing off after the failure in Reason
	DrainStopped    = "stopped"   // needs operator action; see Reason
	DrainPaced      = "paced"     // held back by the rate limit, the schedule or the daily budget
	DrainWaiting    = "waiting"   // waiting for an older flow, or for the gateway named in Reason
	DrainPaused     = "paused"    // see drain.Drainer.Pause
	DrainRepairing  = "repairing" // the disk lost the next records, but another replica may have them
)

// FlowStatus is the state of a flow.
type FlowStatus struct {
	Kind     FlowKind `json:"kind"`
	Position int64    `json:"position"`
	To       int64    `json:"end"`     // offset after the last record; -1 if the flow is unbounded
	Lag      int64    `json:"records"` // records still to be sent
	State    string   `json:"state"`
	Reason   string   `json:"reason,omitempty"`
	// InDoubt is set if the upstream may already have records at or after Position.
	InDoubt bool `json:"in_doubt,omitempty"`
	// FailedAt is the time of the last failure, or zero if records have been delivered since. While it is
	// set, Reason describes the failure, even during the next attempt.
	FailedAt time.Time `json:"failed_at,omitzero"`
}

// FlowKind is the kind of a flow: live, backfill or replay.
type FlowKind uint8

const (
	Live     FlowKind = iota // new records
	Backfill                 // a bounded range: the backlog from an outage, or the rest of a previous producer session
	Replay                   // used only in an Opening, by package replay; its offsets are not the partition's
)

// String returns "live", "backfill" or "replay".
func (f FlowKind) String() string {
	if f == Replay {
		return "replay"
	}
	if f == Backfill {
		return "backfill"
	}
	return "live"
}

// MarshalText implements encoding.TextMarshaler.
func (f FlowKind) MarshalText() ([]byte, error) { return []byte(f.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (f *FlowKind) UnmarshalText(b []byte) error {
	*f = Live
	if string(b) == "backfill" {
		*f = Backfill
	}
	return nil
}

// BacklogGrowth describes a partition whose backlog keeps growing. All values are averages over the period of
// growth.
type BacklogGrowth struct {
	InPerSecond  float64 `json:"in_per_second"`  // records added to the backlog
	OutPerSecond float64 `json:"out_per_second"` // records acknowledged by the upstream
	InFlight     float64 `json:"in_flight"`      // records

	// Fractions of the drain's time, from 0 to 1. It was idle for the remainder.
	AwaitingAck float64 `json:"awaiting_ack"`
	Paced       float64 `json:"paced"`     // held back by the limiter
	Preparing   float64 `json:"preparing"` // reading, merging and compressing records, and saving the cursor
	Retrying    float64 `json:"retrying"`  // backing off between attempts, or looking up the position

	Failure string `json:"failure,omitempty"` // the last failure during that period
}

// TimestampPolicy describes how the upstream treats record timestamps. If the upstream would overwrite a record's
// timestamp, or would reject or delete the record because of it, the original time is sent in the
// record.HeaderTime header.
type TimestampPolicy struct {
	// Replaced is set if the upstream overwrites every timestamp with the time of arrival.
	Replaced bool `msgpack:"r,omitempty"`
	// MaxAge is the age at which the upstream rejects a record or deletes it soon after it arrives. It is 0
	// if no limit is known.
	MaxAge time.Duration `msgpack:"a,omitempty"`
	// MaxAhead is how far in the future a timestamp may be, or 0 if no limit is known. The drain applies this
	// limit only after a rejection, since its own clock may be behind.
	MaxAhead time.Duration `msgpack:"-"`
	// Setting names the upstream option responsible for Replaced or MaxAge, such as retention.ms. The status
	// uses it to suggest a fix.
	Setting string `msgpack:"s,omitempty"`
}

// RestampedCounts counts the records that were sent with a new or uncorrected timestamp. It is reset after
// a day of running time without any.
type RestampedCounts struct {
	Records int64 `json:"records" msgpack:"n"`
	// Streams holds the counts for the first 20 affected streams.
	Streams map[string]int64 `json:"streams" msgpack:"s"`
}

// IgnoredTimes describes the records of a stream that were sent with their time of arrival, because their payloads
// had no usable time.
type IgnoredTimes struct {
	Stream  string       `json:"stream"`
	Pointer string       `json:"pointer"` // the stream's option time
	Records int64        `json:"records"`
	Problem string       `json:"problem"`           // what is wrong with the payload of a recent one, such as "has no such field"
	Example *TimeExample `json:"example,omitempty"` // that record; nil for a client that may not read all topics
}

// TimeExample is an excerpt of a message whose time could not be used. A device has chosen all of its texts.
type TimeExample struct {
	Topic   string `json:"topic"`
	Payload string `json:"payload"`
	Value   string `json:"value,omitempty"` // the JSON value that the pointer leads to
}

// String returns the example for an operator to read. It must be escaped before it is printed to a terminal.
func (e *TimeExample) String() string {
	payload := cmp.Or(e.Payload, "(empty)")
	if !strings.Contains(payload, e.Value) { // the excerpt ends before it
		payload += " with the time " + e.Value
	}
	return e.Topic + " " + payload
}

// InDoubtList lists the ranges that a gateway has sent without an exactly-once guarantee. It is emptied
// after a day of running time without a new one.
type InDoubtList struct {
	Ranges []InDoubtRange `json:"ranges" msgpack:"r"` // newest last
	// Unlisted is the number of records in older ranges that no longer fit in the list.
	Unlisted int64 `json:"records_unlisted,omitempty" msgpack:"u,omitempty"`
}

// Records returns an upper bound on the number of affected records.
func (l InDoubtList) Records() int64 {
	n := l.Unlisted
	for _, u := range l.Ranges {
		n += u.Records()
	}
	return n
}

// InDoubtRange is a range of records that may arrive upstream twice or out of order.
type InDoubtRange struct {
	Stream    string      `json:"stream" msgpack:"s"` // the log's name at the time; see metadata.Origin
	Partition int32       `json:"partition" msgpack:"p"`
	First     int64       `json:"first" msgpack:"f"` // offsets in that log, both inclusive
	Last      int64       `json:"last" msgpack:"l"`
	Doubt     DoubtReason `json:"reason" msgpack:"d"`
}

// Records returns the number of records in the range.
func (r InDoubtRange) Records() int64 { return r.Last + 1 - r.First }

// DoubtReason is the reason why records were sent without a guarantee that they arrive exactly once and in order.
// The values are defined in package drain.
type DoubtReason string

// OffsetRange is the half-open offset range [From, To).
type OffsetRange struct {
	From int64 `json:"from" msgpack:"from"`
	To   int64 `json:"to" msgpack:"to"`
}
