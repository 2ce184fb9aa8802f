package api

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
)

// Admin requests for replays. The site key suffices, because gateways forward these requests to each other.
var (
	// ListReplayable returns the partitions that a gateway drains, with the time range that each has stored.
	ListReplayable = endpoint[ReplayableQuery, []Replayable](Route{Pattern: "POST /api/v1/drain/replayable", Unsupported: ErrNoUplink, BetweenGateways: true, ReadOnly: true})
	// ReplayRoute is the route of Client.Replay.
	ReplayRoute = declare(Route{Pattern: "POST /api/v1/drain/replay", BetweenGateways: true})
)

const (
	// ReplayInterval is how often a gateway reports the progress of a replay, even if there has been none.
	ReplayInterval = 500 * time.Millisecond
	// replayIdleTimeout is how long the client waits for a progress report before it considers the gateway down.
	replayIdleTimeout = 30 * time.Second
	// MaxReplayBytes limits a request or a report, which may name every partition.
	MaxReplayBytes = 4 << 20
)

// ReplayableQuery selects partitions for ListReplayable.
type ReplayableQuery struct {
	Stream string `json:"stream"` // as in ReplayRequest
}

// Replayable is a partition that a gateway can replay.
type Replayable struct {
	Partition metadata.PartitionID   `json:"partition"`
	Stored    status.ReplayableRange `json:"stored"`
}

// ReplayRequest sends stored records upstream again, from all gateways in the site. Closing the connection
// cancels the replay.
type ReplayRequest struct {
	Stream  string    `json:"stream"`            // "": every stream that is drained, except for delivery receipts
	Topic   string    `json:"topic,omitempty"`   // an MQTT topic filter; "": all records
	Since   time.Time `json:"since,omitzero"`    // the earliest timestamp; zero: all that are stored
	Until   time.Time `json:"until,omitzero"`    // exclusive; zero: no limit
	Force   bool      `json:"force,omitempty"`   // even if records of the range were deleted
	Records string    `json:"records,omitempty"` // only these offsets of one log, as LOG:FIRST-LAST; see `cistern verify`. Or PreviousCluster

	// A gateway sets these when it asks another gateway to replay some of the partitions that the latter
	// drains.
	ID         string                 `json:"id,omitempty"`
	Partitions []metadata.PartitionID `json:"partitions,omitempty"`
}

// PreviousCluster is the value of ReplayRequest.Records that selects the records in status.Uplink.LeftBehind.
const PreviousCluster = "previous-cluster"

// ReplayProgress is the state of a replay, over all gateways that take part.
type ReplayProgress struct {
	ID string `json:"id"` // the value of the header cistern.replayed
	status.ReplayProgress
}

// ReplayLine is one line of the response. The replay has finished only if the final line arrives.
type ReplayLine struct {
	Progress *ReplayProgress `json:"progress,omitempty"` // nil in the last line
	Error    *ProblemDetails `json:"error,omitempty"`
}

// Replay sends stored records upstream again and calls report with the progress. It returns nil only if the
// gateway reported the end of the replay. It returns [fault.NoUplink] if the gateway has no uplink, an error if
// the gateway stops responding, or one of the errors listed at [Client]. Records that were not sent are not
// an error: see Problems in the progress.
func (c *Client) Replay(ctx context.Context, r ReplayRequest, report func(ReplayProgress)) error {
	request, err := json.Marshal(r)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// Before its first report, the gateway may wait for others that don't respond.
	silence := time.AfterFunc(2*RequestTimeout+replayIdleTimeout, func() { cancel(errors.New("the gateway does not respond")) })
	defer silence.Stop()
	body, err := c.Request(ctx, http.MethodPost, "/api/v1/drain/replay", request)
	if err != nil {
		return err
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, MaxReplayBytes)
	for lines.Scan() {
		silence.Stop()
		var line ReplayLine
		if json.Unmarshal(escapeControls(lines.Bytes()), &line) != nil {
			break // the line was truncated
		}
		switch {
		case line.Error != nil:
			return line.Error
		case line.Progress == nil:
			return nil
		}
		report(*line.Progress)
		silence.Reset(replayIdleTimeout)
	}
	return fault.OutcomeUnknown.Wrap(cmp.Or(context.Cause(ctx), errors.New("the connection to the gateway was lost")))
}
