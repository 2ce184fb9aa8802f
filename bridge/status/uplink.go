package status

import (
	"slices"
	"strings"
	"time"
)

// Uplink is the state of the connection to the centre, as `cistern status --json` shows it.
type Uplink struct {
	Kind      string    `json:"kind,omitempty"` // kafka or mqtt; set by the agent
	State     string    `json:"state"`
	Since     time.Time `json:"since,omitzero"` // of State
	LastError string    `json:"error,omitempty"`
	Brokers   []string  `json:"brokers,omitempty"`
	ClusterID string    `json:"cluster_id,omitempty"`
	// Mode is the sink's method against duplicates, and ModeReason the reason for its choice. Both are empty if
	// the sink has only one method, or has not chosen yet.
	Mode       string `json:"mode,omitempty"`
	ModeReason string `json:"mode_reason,omitempty"`
	// TooOld names the requests that the brokers lack for exactly once. It is empty if at_least_once is configured.
	TooOld string `json:"too_old,omitempty"`
	// Drops describes the acknowledged records that the centre does not keep, as far as is known.
	Drops string `json:"drops,omitempty"`
	// Bottleneck is a sentence for people that says what limits the throughput and how to raise it. It is empty unless
	// the sink itself knows the limit.
	Bottleneck string `json:"bottleneck,omitempty"`
	// Resent counts the records that were sent again although an MQTT broker may already have had them. Reordered counts
	// those that it accepted ahead of an earlier record of the same topic. Both count from the start of the sink.
	Resent    int64 `json:"records_resent,omitempty"`
	Reordered int64 `json:"records_reordered,omitempty"`
	// Expired counts the records that a bridge has not sent, since their message expiry interval was over.
	Expired int64 `json:"records_expired,omitempty"`
	// ClockAheadSeconds is the gateway's time minus the centre's; 0: not known.
	ClockAheadSeconds int64 `json:"clock_ahead_seconds,omitempty"`
	// Fallbacks are in use because the upstream lacks features.
	Fallbacks []Fallback `json:"fallbacks,omitempty"`
	// Created are the topics that this process has created.
	Created []string `json:"topics_created,omitempty"`

	// RoundTripSeconds is the time that a small request takes, also through a proxy; 0: not known. Set by the agent.
	RoundTripSeconds float64 `json:"round_trip_seconds,omitempty"`
	// SaturatedBytesPerSecond is the rate of a link on which bytes have queued for about 20 s; 0: they have not. Set by the agent.
	SaturatedBytesPerSecond float64 `json:"saturated_bytes_per_second,omitempty"`

	Throughput
	Pacing *Pacing `json:"pacing,omitempty"` // nil: records leave as fast as they can

	Ups          int64     `json:"-"` // how often the connection has come up
	LastResponse time.Time `json:"-"`
	LastErrorAt  time.Time `json:"-"`
	Awaited      Awaited   `json:"-"`
}

// States of the uplink.
const (
	UplinkNone       = "none"       // not configured
	UplinkOff        = "off"        // not running
	UplinkStandby    = "standby"    // not connected, since another gateway of the site has the one client id of a bridge
	UplinkConnecting = "connecting" // the first attempt, or a check after a failure
	UplinkUp         = "up"         // a request was answered recently
	UplinkDown       = "down"       // the last attempt failed, or the upstream is silent
)

// FallbackNames returns the names of the uplink's fallbacks as a list for people, or "" if there are none.
func (u *Uplink) FallbackNames() string {
	var names []string
	for _, f := range u.Fallbacks {
		names = append(names, f.Name)
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), ", ")
}

// Fallback is a weaker way of working that the gateway uses because the upstream lacks a feature, or denies it.
type Fallback struct {
	Name   string `json:"name"`   // one of the constants in package drain
	Detail string `json:"detail"` // for people: the cause and its effect
}

// Throughput has the records and bytes that were sent since Run, and their rates in the last 30 seconds.
type Throughput struct {
	Records          int64   `json:"records_drained"`
	Bytes            int64   `json:"bytes_drained"`
	RecordsPerSecond float64 `json:"records_per_second"`
	BytesPerSecond   float64 `json:"bytes_per_second"`
}

// Awaited describes the next response that a sink expects to its records. It is zero while none are in flight.
type Awaited struct {
	Since    time.Time     // from when the response could have come, on an infinitely fast link
	Transfer time.Duration // that the request may need to reach the upstream: see drain.TransferTime
}

// Pacing is the state of a pace.Limiter.
type Pacing struct {
	Open           bool          `json:"open"`
	Reason         string        `json:"reason,omitempty"`           // pace.ClosedSchedule, ClosedBudget or ClosedRamp
	Until          time.Time     `json:"until,omitzero"`             // wall clock; zero: open, or not known
	ClockUnset     bool          `json:"clock_unset,omitempty"`      // the schedule is ignored, and a day is 24 hours of running
	Schedule       []string      `json:"schedule,omitempty"`         // windows of local time
	BytesToday     int64         `json:"bytes_today"`                // counted for the daily budget
	DailyBytes     int64         `json:"daily_bytes,omitempty"`      // the daily budget; 0: no limit
	BytesPerSecond int64         `json:"bytes_per_second,omitempty"` // the current cap; 0: none
	Ramping        bool          `json:"ramping,omitempty"`          // the cap rises after an outage
	InFlight       int64         `json:"in_flight_bytes"`
	MaxBackfill    int64         `json:"max_backfill_in_flight_bytes,omitempty"` // with LiveFirst, the limit of the backlog in flight; 0: one batch
	Classes        []PacingClass `json:"classes,omitempty"`
}

// Limits reports whether the limiter is closed, or has a cap, a daily budget or a schedule.
func (s *Pacing) Limits() bool {
	return !s.Open || s.BytesPerSecond > 0 || s.DailyBytes > 0 || len(s.Schedule) > 0
}

// IsSpent reports whether the daily budget is used up.
func (s *Pacing) IsSpent() bool { return s.DailyBytes > 0 && s.BytesToday >= s.DailyBytes }

// PacingClass is the state of one class.
type PacingClass struct {
	Lane     string  `json:"lane"`
	Backfill bool    `json:"backfill,omitempty"`
	Weight   float64 `json:"weight"`
	Queued   int64   `json:"queued_bytes"`
	InFlight int64   `json:"in_flight_bytes"`
	Sent     int64   `json:"sent_bytes"` // by this process
}
