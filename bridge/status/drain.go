package status

import (
	"time"

	"cistern/gossip/metadata"
)

// PartitionStatus is the state of one partition's drain, as `cistern status --json` shows it. State, Reason and
// Since are those of the flow with the worst state.
type PartitionStatus struct {
	Partition metadata.PartitionID `json:"-"`
	Cursor    int64                `json:"drained_offset"`   // the first offset that is not at the centre; -1: not drained here
	Target    string               `json:"target,omitempty"` // topic or subject, and partition if there are any
	State     string               `json:"drain,omitempty"`
	Reason    string               `json:"error,omitempty"`
	Since     time.Time            `json:"drain_since,omitzero"`
	Paused    bool                 `json:"drain_paused,omitempty"`
	Flows     []FlowStatus         `json:"drain_flows,omitempty"` // in the order of offsets, the live one last
	Lag       int64                `json:"-"`                     // records that all flows have left to send

	DeadLettered int64 `json:"records_dead_lettered"`       // refused by the centre, or damaged
	Missed       int64 `json:"records_missed,omitempty"`    // deleted or lost before they were sent
	Skipped      int64 `json:"records_skipped,omitempty"`   // skipped by an operator
	Restamped    int64 `json:"records_restamped,omitempty"` // have new timestamps upstream, and their own in a header
	Abandoned    int64 `json:"records_abandoned,omitempty"` // at the centre, but lost here, for example by an unclean election
	Resent       int64 `json:"batches_resent,omitempty"`    // since Run

	Behind *Behind `json:"falling_behind,omitempty"` // nil unless the backlog keeps growing

	// Times has the last known settings of the centre.
	Times Times `json:"-"`

	Throughput

	ProducerID int64 `json:"-"` // of the live flow
}

// States of a partition's drain.
const (
	StateOff        = "off"        // not running
	StateConnecting = "connecting" // waits for uplink, topic, position
	StateDraining   = "draining"
	StateIdle       = "idle"      // everything is at the centre
	StateRetrying   = "retrying"  // after the failure in Reason
	StateStopped    = "stopped"   // needs an operator, for the cause in Reason
	StatePaced      = "paced"     // waits at the limiter: rate, hours, daily budget
	StateWaiting    = "waiting"   // for an older flow, or for the other gateway in Reason
	StatePaused     = "paused"    // see drain.Drainer.Pause
	StateRepairing  = "repairing" // flash lost the next records, and another replica may have them
)

// FlowStatus is the state of a flow.
type FlowStatus struct {
	Kind     Flow   `json:"kind"`
	Position int64  `json:"position"`
	To       int64  `json:"end"`     // offset behind the last record; -1: the flow has no end
	Lag      int64  `json:"records"` // left to send
	State    string `json:"state"`
	Reason   string `json:"reason,omitempty"`
	// InDoubt: the centre may already have records from Position on.
	InDoubt bool `json:"in_doubt,omitempty"`
	// FailedAt is the time of the last failure; zero: records have arrived since. While it is set, Reason has
	// the failure, even during the next attempt.
	FailedAt time.Time `json:"failed_at,omitzero"`
}

// Flow is the kind of a flow: live or backfill.
type Flow uint8

const (
	Live     Flow = iota // new records
	Backfill             // a range: the backlog of an outage, or the rest of a former tenure
	Replay               // only in an Opening: a flow of package replay, whose offsets are not those of the partition
)

// String returns "live", "backfill" or "replay".
func (f Flow) String() string {
	if f == Replay {
		return "replay"
	}
	if f == Backfill {
		return "backfill"
	}
	return "live"
}

// MarshalText implements encoding.TextMarshaler.
func (f Flow) MarshalText() ([]byte, error) { return []byte(f.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (f *Flow) UnmarshalText(b []byte) error {
	*f = Live
	if string(b) == "backfill" {
		*f = Backfill
	}
	return nil
}

// Behind describes a partition whose backlog keeps growing. All values are means of the time in which it did.
type Behind struct {
	InPerSecond  float64 `json:"in_per_second"`  // records that were added to the backlog
	OutPerSecond float64 `json:"out_per_second"` // records that the upstream acknowledged
	InFlight     float64 `json:"in_flight"`      // records

	// The shares of the drain's time, from 0 to 1. The rest was idle.
	AwaitingAck float64 `json:"awaiting_ack"`
	Paced       float64 `json:"paced"`     // held back by the limiter
	Preparing   float64 `json:"preparing"` // reading, merging and compressing records, and saving the cursor
	Retrying    float64 `json:"retrying"`  // between two attempts, or looking up the position

	Failure string `json:"failure,omitempty"` // the last one in that time
}

// Times describes how the centre treats the timestamps of records. If the centre would replace a
// timestamp, or refuse or delete the record because of it, the record has its own time in the header
// message.HeaderTime.
type Times struct {
	// Replaced: the centre sets each timestamp to the time of arrival.
	Replaced bool `msgpack:"r,omitempty"`
	// MaxAge is the age from which on the centre refuses a record, or deletes it soon after its arrival;
	// 0: no limit is known.
	MaxAge time.Duration `msgpack:"a,omitempty"`
	// MaxAhead is how far in the future a timestamp may be; 0: no limit is known. The drain applies such a limit only
	// after a rejection, since its own clock may be behind.
	MaxAhead time.Duration `msgpack:"-"`
	// Setting is the name of the centre's setting behind Replaced or MaxAge, such as retention.ms. The
	// status shows how to change it.
	Setting string `msgpack:"s,omitempty"`
}

// Restamped counts the records that have lost their timestamps upstream, since an operator last dismissed that.
type Restamped struct {
	Records int64 `json:"records" msgpack:"n"`
	// Streams has the numbers of the first 20 streams that were affected.
	Streams map[string]int64 `json:"streams" msgpack:"s"`
}

// UnprovenList is what a gateway has sent without proof since an operator last dismissed it.
type UnprovenList struct {
	Ranges []Unproven `json:"ranges" msgpack:"r"` // the newest last
	// Unlisted is the number of records in older ranges, for which the list has no room.
	Unlisted int64 `json:"records_unlisted,omitempty" msgpack:"u,omitempty"`
}

// Records returns how many records may be affected at most.
func (l UnprovenList) Records() int64 {
	n := l.Unlisted
	for _, u := range l.Ranges {
		n += u.Records()
	}
	return n
}

// Unproven is a range of records that may arrive upstream twice, or after newer ones.
type Unproven struct {
	Stream    string `json:"stream" msgpack:"s"` // the log's name at that time; see metadata.Origin
	Partition int32  `json:"partition" msgpack:"p"`
	First     int64  `json:"first" msgpack:"f"` // offsets in that log, both inclusive
	Last      int64  `json:"last" msgpack:"l"`
	Doubt     Doubt  `json:"reason" msgpack:"d"`
}

// Records returns the number of records in the range.
func (u Unproven) Records() int64 { return u.Last + 1 - u.First }

// Doubt is the reason why records were sent without proof that they arrive exactly once and in order. Package drain has the values.
type Doubt string

// Range is a range of offsets: From to To-1.
type Range struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}
