package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Admin requests for replays. As for an import, the site's key is enough: gateways pass them on to each other.
var (
	// ListReplayable returns the partitions that a gateway drains, with the time range that each has stored.
	ListReplayable = order[ReplayableQuery, []Replayable](Route{Pattern: "POST /drain/replayable", Unavailable: ErrNoUplink, BetweenGateways: true})
	// ReplayRoute is the route of Client.Replay.
	ReplayRoute = declare(Route{Pattern: "POST /drain/replay", BetweenGateways: true})
)

const (
	// ReplayInterval is how often a gateway reports the progress of a replay, also if there is none.
	ReplayInterval = 500 * time.Millisecond
	// replaySilence is the time without such a report after which the gateway counts as gone.
	replaySilence = 30 * time.Second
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

// ReplayRequest sends stored records upstream again, from all gateways of the site. The replay ends with the connection.
type ReplayRequest struct {
	Stream string    `json:"stream"`          // "": every stream that is drained, except for delivery receipts
	Since  time.Time `json:"since,omitzero"`  // the earliest timestamp; zero: all that are stored
	Until  time.Time `json:"until,omitzero"`  // exclusive; zero: no limit
	Force  bool      `json:"force,omitempty"` // even if records of the range were deleted

	// A gateway sets these to have another one replay some of the partitions that it drains.
	ID         string                 `json:"id,omitempty"`
	Partitions []metadata.PartitionID `json:"partitions,omitempty"`
}

// ReplayProgress is the state of a replay, over all gateways that take part.
type ReplayProgress struct {
	ID string `json:"id"` // the value of the header cistern.replayed
	status.ReplayProgress
}

// ReplayLine is one line of the response. Without the last one, the replay has not finished.
type ReplayLine struct {
	Progress *ReplayProgress `json:"progress,omitempty"` // nil in the last line
	Error    string          `json:"error,omitempty"`
}

// Replay sends stored records upstream again, and calls report with the progress. It returns nil only if the gateway has reported the
// end of the replay. It returns [ErrNoUplink] if the gateway has no uplink, an error if the gateway falls silent, and otherwise those of any
// [Client] request. Records that were not sent are no error: see the progress's Problems.
func (c *Client) Replay(ctx context.Context, r ReplayRequest, report func(ReplayProgress)) error {
	request, err := json.Marshal(r)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// Before its first report, the gateway may wait for others that don't respond.
	silence := time.AfterFunc(2*RequestTimeout+replaySilence, func() { cancel(errors.New("the gateway does not respond")) })
	defer silence.Stop()
	body, err := c.Request(ctx, http.MethodPost, "/drain/replay", request)
	if err != nil {
		return causeOr(ctx, err)
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, MaxReplayBytes)
	for lines.Scan() {
		silence.Stop()
		var line ReplayLine
		if json.Unmarshal(escapeControls(lines.Bytes()), &line) != nil {
			break // it was cut short
		}
		switch {
		case line.Error != "":
			return errors.New(line.Error)
		case line.Progress == nil:
			return nil
		}
		report(*line.Progress)
		silence.Reset(replaySilence)
	}
	return causeOr(ctx, errors.New("the connection to the gateway was lost"))
}

// causeOr returns the reason why ctx has ended, or else err.
func causeOr(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}
