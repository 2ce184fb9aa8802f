package api

import (
	"time"

	"cistern/bridge/drain/preflight"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
)

// Admin requests for the drain.
var (
	// PauseDrain pauses or resumes the drain of partitions, including those that other gateways in the site
	// drain.
	PauseDrain = endpoint[PauseRequest, PauseResponse](Route{Pattern: "POST /api/v1/drain/pause", Unsupported: ErrNoUplink, BetweenGateways: true, FromWebUI: true})
	// SkipDrain makes the drain of a partition skip records.
	SkipDrain = endpoint[SkipRequest, SkipResponse](Route{Pattern: "POST /api/v1/drain/skip", Unsupported: ErrNoUplink})
	// RetryDrain sends dead-lettered records upstream again, and the rejected messages that are allowed now.
	RetryDrain = endpoint[RetryRequest, RetryResponse](Route{Pattern: "POST /api/v1/drain/retry", Unsupported: ErrNoUplink, BetweenGateways: true})
	// CheckUpstream tests each step of a new connection from the gateway to its upstream. It writes nothing there.
	CheckUpstream = endpoint[struct{}, preflight.Report](Route{Pattern: "POST /api/v1/uplink/check", Unsupported: ErrNoUplink, BetweenGateways: true, ReadOnly: true, Unaudited: true})
)

// ErrNoUplink is returned for a drain request if the gateway has no uplink.
var ErrNoUplink = fault.NoUplink.Errorf("no upstream is configured: this gateway only buffers records")

// AllPartitions selects every partition of the request's stream.
const AllPartitions = -1

// PauseRequest pauses or resumes the drain of partitions.
type PauseRequest struct {
	Stream    string `json:"stream"`          // "": every stream
	Partition int32  `json:"partition"`       // or AllPartitions for all of them
	On        bool   `json:"on"`              // true pauses, false resumes
	Local     bool   `json:"local,omitempty"` // only the partitions that this gateway drains; otherwise it asks the other gateways of the site
}

// PauseResponse is the result of a PauseRequest.
type PauseResponse struct {
	Done   list[string]    `json:"done"`   // paused or resumed partitions
	Failed list[DrainedAt] `json:"failed"` // partitions that could not be paused or resumed
}

// DrainedAt names the gateway that drains a partition.
type DrainedAt struct {
	Partition string     `json:"partition"`
	Gateway   string     `json:"gateway"`         // "" if no gateway currently drains it
	Error     string     `json:"error,omitempty"` // why the partition could not be paused or resumed
	Code      fault.Code `json:"code,omitempty"`  // the class of that error
}

// String implements fmt.Stringer.
func (d DrainedAt) String() string {
	if d.Gateway == "" {
		return d.Partition + " is not being drained by any gateway"
	}
	return d.Partition + " is drained by " + d.Gateway
}

// SkipRequest makes the drain skip all records below offset To. If To falls inside a batch, that batch is still
// drained.
type SkipRequest struct {
	Stream    string `json:"stream"` // must not be empty
	Partition int32  `json:"partition"`
	To        int64  `json:"to"`      // an offset, or SkipToEnd for the high watermark
	Reason    string `json:"reason"`  // for the log
	DryRun    bool   `json:"dry_run"` // only report what the request would do
}

// SkipToEnd stands for the high watermark at the time of the request.
const SkipToEnd = -1

// SkipResponse describes the skipped records, which have the offsets First to Next-1.
type SkipResponse struct {
	First     int64     `json:"first_offset"`
	Next      int64     `json:"next_offset"`
	Records   int64     `json:"records"`
	FirstTime time.Time `json:"first_time,omitzero"` // of the first record; zero if it can't be read, or its time is unknown
	LastTime  time.Time `json:"last_time,omitzero"`  // of the last record; likewise
}

// RetryRequest resends the dead-lettered records and the rejected messages that belong to partitions.
type RetryRequest struct {
	Stream    string `json:"stream"`          // "": every stream; cistern.dlq or cistern.rejected: all of that kind
	Partition int32  `json:"partition"`       // or AllPartitions for all of them
	Local     bool   `json:"local,omitempty"` // only dead letters, and without asking the gateways that have some to themselves
}

// Selects reports whether the request applies to a partition.
func (r *RetryRequest) Selects(p metadata.PartitionID) bool {
	selectsStream := r.Stream == "" || r.Stream == p.Stream
	selectsPartition := r.Partition == AllPartitions || r.Partition == p.Partition
	return selectsStream && selectsPartition
}

// RetryResponse is the result of a RetryRequest.
type RetryResponse struct {
	Done   list[Retry]  `json:"done"`
	Failed list[string] `json:"failed"` // other gateways with dead letters that did not accept the request, each with the reason

	Rejected *RejectedRetry `json:"rejected,omitempty"` // nil if the site keeps no rejected messages
}
