package api

import (
	"errors"
	"time"
)

// Orders for the drain.
var (
	// PauseDrain stops or resumes the drain of partitions, also of those that other gateways of the site drain.
	PauseDrain = order[PauseOrder, PauseResponse](Route{Pattern: "POST /drain/pause", Unavailable: ErrNoUplink, BetweenGateways: true, FromWebUI: true})
	// SkipDrain lets the drain of a partition leave out records.
	SkipDrain = order[SkipOrder, SkipResponse](Route{Pattern: "POST /drain/skip", Unavailable: ErrNoUplink})
	// RetryDrain sends quarantined records to the centre again.
	RetryDrain = order[RetryOrder, RetryResponse](Route{Pattern: "POST /drain/retry", Unavailable: ErrNoUplink, BetweenGateways: true})
)

// ErrNoUplink is returned for an order to the drain if the gateway has no uplink.
var ErrNoUplink = errors.New("this gateway has no uplink: it buffers, and drains nothing")

// AllPartitions in an order means every partition of its stream.
const AllPartitions = -1

// PauseOrder pauses or resumes the drain of partitions.
type PauseOrder struct {
	Stream    string `json:"stream"`          // "": every stream
	Partition int32  `json:"partition"`       // or AllPartitions
	On        bool   `json:"on"`              // pause; false resumes
	Local     bool   `json:"local,omitempty"` // only the partitions that this gateway drains; otherwise it asks the other gateways of the site
}

// PauseResponse is the result of a PauseOrder.
type PauseResponse struct {
	Done   list[string]    `json:"done"`   // paused or resumed partitions
	Failed list[DrainedAt] `json:"failed"` // partitions that could not be paused or resumed
}

// DrainedAt names the gateway that drains a partition.
type DrainedAt struct {
	Partition string `json:"partition"`
	Gateway   string `json:"gateway"`         // "" if no gateway drains it now
	Error     string `json:"error,omitempty"` // why the partition could not be paused or resumed
}

// String implements fmt.Stringer.
func (d DrainedAt) String() string {
	if d.Gateway == "" {
		return d.Partition + " is drained by no gateway now"
	}
	return d.Partition + " is drained by " + d.Gateway
}

// SkipOrder lets the drain leave out all records below offset To. If To is inside a batch,
// that batch is drained.
type SkipOrder struct {
	Stream    string `json:"stream"`
	Partition int32  `json:"partition"`
	To        int64  `json:"to"`                 // or SkipToEnd
	Reason    string `json:"reason"`             // for the log
	DryRun    bool   `json:"dry_run"`            // only report the result that the order would have
	Exported  bool   `json:"exported,omitempty"` // ignored; older command lines send it
}

// SkipToEnd stands for the high watermark at the moment of the order.
const SkipToEnd = -1

// SkipResponse describes the records that the drain leaves out: offsets First to Next-1.
type SkipResponse struct {
	First     int64     `json:"first_offset"`
	Next      int64     `json:"next_offset"`
	Records   int64     `json:"records"`
	FirstTime time.Time `json:"first_time,omitzero"` // of the first record; zero if it can't be read
	LastTime  time.Time `json:"last_time,omitzero"`  // of the last record; likewise
}

// RetryOrder sends the quarantined records of partitions again.
type RetryOrder struct {
	Stream    string `json:"stream"`          // "": every stream
	Partition int32  `json:"partition"`       // or AllPartitions
	Local     bool   `json:"local,omitempty"` // only records in this gateway's quarantine; otherwise it asks the other gateways of the site
}

// RetryResponse is the result of a RetryOrder.
type RetryResponse struct {
	Done   list[Retry]  `json:"done"`
	Failed list[string] `json:"failed"` // other gateways with quarantined records that did not take the order, each with the reason
}
