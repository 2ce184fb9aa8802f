package drain

import (
	"cmp"
	"slices"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/gossip/metadata"
)

// States of the uplink.
const (
	UplinkNone       = "none"       // not configured
	UplinkOff        = "off"        // not running
	UplinkStandby    = "standby"    // not connected, since another gateway of the site has the one client id of a bridge
	UplinkConnecting = "connecting" // the first attempt, or a check after a failure
	UplinkUp         = "up"         // a request was answered recently
	UplinkDown       = "down"       // the last attempt failed, or the upstream is silent
)

// Uplink is the state of the connection to the centre, as `cistern status --json` shows it.
type Uplink struct {
	Kind      string    `json:"kind,omitempty"` // kafka or mqtt; set by the agent
	State     string    `json:"state"`
	Since     time.Time `json:"since,omitzero"` // of State
	LastError string    `json:"error,omitempty"`
	Brokers   []string  `json:"brokers,omitempty"`
	ClusterID string    `json:"cluster_id,omitempty"`
	// Mode is the sink's method against duplicates, and ModeWhy the reason for its choice. Both are empty if
	// the sink has only one method, or has not chosen yet.
	Mode    string `json:"mode,omitempty"`
	ModeWhy string `json:"mode_why,omitempty"`
	// TooOld names the requests that the brokers lack for exactly once. It is empty if at_least_once is configured.
	TooOld string `json:"too_old,omitempty"`
	// Drops describes the acknowledged records that the centre does not keep, as far as is known.
	Drops string `json:"drops,omitempty"`
	// Bottleneck is a sentence for people that says what limits the throughput and how to raise it. It is empty unless
	// the sink itself knows the limit.
	Bottleneck string `json:"bottleneck,omitempty"`
	// Repeated counts the records that were sent again although an MQTT broker may already have had them. Reordered counts
	// those that it accepted ahead of an earlier record of the same topic. Both count from the start of the sink.
	Repeated  int64 `json:"records_repeated,omitempty"`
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
	Pacing *pace.Status `json:"pacing,omitempty"` // nil: records leave as fast as they can

	Ups         int64     `json:"-"` // how often the connection has come up
	LastAnswer  time.Time `json:"-"`
	LastErrorAt time.Time `json:"-"`
	Awaited     Awaited   `json:"-"`
}

// Awaited describes the next response that a sink expects to its records. It is zero while none are in flight.
type Awaited struct {
	Since    time.Time     // from when the response could have come, on an infinitely fast link
	Transfer time.Duration // that the request may need to reach the upstream: see TransferTime
}

// assumedRate is the rate that is assumed for a link that was not measured, in bytes per second.
const assumedRate = 2 << 10

// TransferTime returns how long a request may travel. TCP can't see its progress behind a proxy, or behind a middlebox that
// acknowledges packets itself. bytesPerSecond is a rate that the link has recently reached; 0: not known.
func TransferTime(bytes int, bytesPerSecond float64) time.Duration {
	return time.Duration(float64(bytes) / cmp.Or(bytesPerSecond, assumedRate) * float64(time.Second))
}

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

	Quarantined int64 `json:"records_quarantined"`         // refused by the centre, or damaged
	Missed      int64 `json:"records_missed,omitempty"`    // deleted or lost before they were sent
	Skipped     int64 `json:"records_skipped,omitempty"`   // skipped by an operator
	Retimed     int64 `json:"records_retimed,omitempty"`   // have new timestamps upstream, and their own in a header
	Abandoned   int64 `json:"records_abandoned,omitempty"` // at the centre, but lost here, for example by an unclean election
	Resent      int64 `json:"batches_resent,omitempty"`    // since Run

	Behind *Behind `json:"falling_behind,omitempty"` // nil unless the backlog keeps growing

	// Times has the last known settings of the centre.
	Times Times `json:"-"`

	Throughput

	ProducerID int64 `json:"-"` // of the live flow
}

// Status is the state of the whole drain.
type Status struct {
	Uplink         Uplink
	Partitions     []PartitionStatus // in the order in which they were added
	BufferBytes    int
	BufferBytesMax int
}

// Status returns the state of the drain.
func (d *Drainer) Status() Status {
	d.mu.Lock()
	order := append([]*partition(nil), d.order...)
	d.mu.Unlock()
	now := d.cfg.Now()
	s := Status{Uplink: d.cfg.Sink.Uplink(), BufferBytes: d.budget.inUse(), BufferBytesMax: d.budget.max}
	s.Uplink.Throughput = d.meter.read(now)
	if limiter := d.cfg.Limiter.Status(); limiter.Limits() {
		s.Uplink.Pacing = &limiter
	}
	for _, p := range order {
		s.Partitions = append(s.Partitions, p.status(now))
	}
	return s
}

// severity orders states: a partition has the worst of its flows' states.
var severity = map[string]int{
	StateOff: 0, StateIdle: 1, StateWaiting: 2, StateDraining: 3, StatePaced: 4, StateConnecting: 5, StateRetrying: 6, StateMending: 7, StateStopped: 8,
}

func (p *partition) status(now time.Time) PartitionStatus {
	hw := p.log.HighWatermark()
	p.mu.Lock()
	defer p.mu.Unlock()
	s := PartitionStatus{Partition: p.id, Cursor: p.lowest(), Target: p.live.view.target, Paused: p.paused,
		Quarantined: p.counts.Quarantined.Records, Missed: p.counts.Gaps.Records, Skipped: p.counts.Skipped.Records,
		Retimed: p.counts.Retimed.Records, Abandoned: p.counts.Abandoned.Records, Resent: p.resent.Load(), Throughput: p.meter.read(now),
		ProducerID: p.live.view.producer, Times: p.times, Behind: p.growth.behind()}
	if metadata.IsForeign(p.id.Stream) {
		s.Abandoned = 0 // its site has gone on with the same producer id
	}
	for i, f := range append(slices.Clone(p.older), p.live) {
		v := f.view.FlowStatus
		v.Kind, v.To = f.kind, f.end
		v.Lag = max(0, min(hw, v.To)-v.Position)
		if f.kind == Live {
			v.To = -1
		}
		v.State = p.stateOf(f, i)
		if v.Reason == "" && (v.State == StateConnecting || v.State == StateDraining) {
			v.Reason = f.view.failure
		}
		if s.State == "" || severity[v.State] > severity[s.State] {
			s.State, s.Reason, s.Since = v.State, v.Reason, f.view.since
		}
		if s.Target == "" {
			s.Target = f.view.target
		}
		s.Lag += v.Lag
		s.Flows = append(s.Flows, v)
	}
	return s
}

// setTimes updates the partition's Times for the status.
func (p *partition) setTimes(t Times) {
	p.mu.Lock()
	p.times = t
	p.mu.Unlock()
}

// publish updates the status, and calls OnCursor if the cursor has moved.
func (f *flow) publish() {
	f.show()
	f.notifyCursor()
	if metadata.IsForeign(f.id.Stream) {
		f.d.notifyOlderLog(f.partition)
	}
}

// show copies the cursor to the view.
func (f *flow) show() {
	f.mu.Lock()
	defer f.mu.Unlock()
	v := &f.view
	if position := min(f.cursor.reached(), f.end); position != v.Position {
		v.Position, v.FailedAt, v.failure = position, time.Time{}, ""
	}
	v.producer, v.InDoubt = f.cursor.Producer, f.cursor.InDoubt
}

// flowView is the part of a flow that the status shows.
type flowView struct {
	FlowStatus
	failure  string // Reason of FailedAt
	since    time.Time
	target   string
	producer int64
}
