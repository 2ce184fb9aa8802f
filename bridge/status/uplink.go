package status

import (
	"slices"
	"strings"
	"time"
)

// Uplink is the state of the connection to the upstream, as shown by `cistern status --json`.
type Uplink struct {
	Kind      string    `json:"kind,omitempty"` // kafka or mqtt; set by the agent
	State     string    `json:"state"`
	Since     time.Time `json:"since,omitzero"` // when State was entered
	LastError string    `json:"error,omitempty"`
	Brokers   []string  `json:"brokers,omitempty"`
	ClusterID string    `json:"cluster_id,omitempty"`
	// Mode is the method that the sink uses to prevent duplicates, and ModeReason is why it was chosen. Both
	// are empty if the sink has only one method or has not chosen yet.
	Mode       string `json:"mode,omitempty"`
	ModeReason string `json:"mode_reason,omitempty"`
	// TooOld names the requests that exactly-once delivery needs but the brokers do not support. It is empty
	// if at_least_once is configured.
	TooOld string `json:"too_old,omitempty"`
	// Drops describes any records that the upstream is known to acknowledge without keeping them.
	Drops string `json:"drops,omitempty"`
	// Bottleneck is a human-readable sentence that says what limits throughput and how to raise it. It is
	// empty unless the sink itself knows the limit.
	Bottleneck string `json:"bottleneck,omitempty"`
	// ReadQuota is a human-readable sentence that names the quotas to raise while Kafka throttles the gateway's reads,
	// which delays commands and the drain's lookups. It is empty otherwise.
	ReadQuota string `json:"read_quota,omitempty"`
	// Resent counts the records that were resent even though an MQTT broker may already have had them.
	// Reordered counts those that the broker accepted ahead of an earlier record on the same topic. Both
	// count from when the sink started.
	Resent    int64 `json:"records_resent,omitempty"`
	Reordered int64 `json:"records_reordered,omitempty"`
	// ClockAheadSeconds is the gateway's time minus the upstream's, or 0 if unknown.
	ClockAheadSeconds int64 `json:"clock_ahead_seconds,omitempty"`
	// Fallbacks lists the fallbacks in use because the upstream lacks some feature.
	Fallbacks []Fallback `json:"fallbacks,omitempty"`
	// Created lists the topics that this process has created.
	Created []string `json:"topics_created,omitempty"`
	// Misplaced has a sentence for each stream whose keys are not in the partitions that Kafka's producers choose.
	Misplaced []string `json:"misplaced_keys,omitempty"`
	// LeftBehind lists what earlier clusters have received, until an operator replays or dismisses it. It is set by
	// the agent.
	LeftBehind []LeftBehind `json:"left_behind,omitempty"`

	// RoundTripSeconds is the latency of a small request, including any proxy, or 0 if unknown. It is set by
	// the agent.
	RoundTripSeconds float64 `json:"round_trip_seconds,omitempty"`
	// SaturatedBytesPerSecond is the throughput of a link that has had data queued for about 20 seconds, or 0
	// if the link is not saturated. It is set by the agent.
	SaturatedBytesPerSecond float64 `json:"saturated_bytes_per_second,omitempty"`
	// BytesPerMonth is the size of all IP packets in both directions in 30 days, at the rate of the last ten minutes.
	// It is 0 shortly after a start, and unless the uplink is up. It is set by the agent.
	BytesPerMonth int64 `json:"bytes_per_month,omitempty"`

	Throughput
	Pacing *Pacing `json:"pacing,omitempty"` // nil if records are sent as fast as possible

	Ups     int64           `json:"-"` // number of times the connection has come up
	Awaited PendingResponse `json:"-"`
}

// States of the uplink.
const (
	UplinkNone       = "none"       // not configured
	UplinkOff        = "off"        // not running
	UplinkConnecting = "connecting" // the first attempt, or a check after a failure
	UplinkUp         = "up"         // a request got a response recently
	UplinkDown       = "down"       // the last attempt failed, or the upstream is unresponsive
)

// FallbackNames returns the names of the uplink's fallbacks as a comma-separated list, or "" if there are
// none.
func (u *Uplink) FallbackNames() string {
	var names []string
	for _, f := range u.Fallbacks {
		names = append(names, f.Name)
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), ", ")
}

// Fallback is a degraded mode that the gateway uses because the upstream lacks a feature or denies access to
// it.
type Fallback struct {
	Name   string `json:"name"`   // one of the constants in package drain
	Detail string `json:"detail"` // human-readable cause and effect
}

// Throughput holds the records and bytes sent since the drain started, and their rates over the last 30
// seconds.
type Throughput struct {
	Records          int64   `json:"records_drained"`
	Bytes            int64   `json:"bytes_drained"`
	RecordsPerSecond float64 `json:"records_per_second"`
	BytesPerSecond   float64 `json:"bytes_per_second"`
}

// PendingResponse describes the next response that a sink expects for the records it has sent. It is zero while none
// are in flight.
type PendingResponse struct {
	Since    time.Time     // earliest time the response could have arrived over an infinitely fast link
	Transfer time.Duration // how long the request may take to reach the upstream; see drain.TransferTime
}

// Pacing is the state of a pace.Limiter.
type Pacing struct {
	Open           bool          `json:"open"`
	Reason         string        `json:"reason,omitempty"`           // pace.ClosedSchedule, ClosedBudget or ClosedRamp
	Until          time.Time     `json:"until,omitzero"`             // wall-clock time; zero if open or unknown
	ClockUnset     bool          `json:"clock_unset,omitempty"`      // the schedule is ignored, and a day is 24 hours of uptime
	Schedule       []string      `json:"schedule,omitempty"`         // windows in local time
	BytesToday     int64         `json:"bytes_today"`                // counted against the daily budget
	DailyBytes     int64         `json:"daily_bytes,omitempty"`      // the daily budget; 0 means unlimited
	BytesPerSecond int64         `json:"bytes_per_second,omitempty"` // the current rate cap; 0 means none
	Ramping        bool          `json:"ramping,omitempty"`          // the cap is ramping up after an outage
	InFlight       int64         `json:"in_flight_bytes"`
	MaxBackfill    int64         `json:"max_backfill_in_flight_bytes,omitempty"` // with LiveFirst, the limit on backfill in flight; 0 means one batch
	Classes        []PacingClass `json:"classes,omitempty"`
}

// IsLimiting reports whether the limiter is closed or has a rate cap, a daily budget or a schedule.
func (p *Pacing) IsLimiting() bool {
	capped := p.BytesPerSecond > 0 || p.DailyBytes > 0
	return !p.Open || capped || len(p.Schedule) > 0
}

// IsBudgetSpent reports whether the daily budget is used up.
func (p *Pacing) IsBudgetSpent() bool { return p.DailyBytes > 0 && p.BytesToday >= p.DailyBytes }

// PacingClass is the state of one of the limiter's traffic classes.
type PacingClass struct {
	Lane     string `json:"lane"`
	Backfill bool   `json:"backfill,omitempty"`
	Queued   int64  `json:"queued_bytes"`
	InFlight int64  `json:"in_flight_bytes"`
	Sent     int64  `json:"sent_bytes"` // since this process started
}
