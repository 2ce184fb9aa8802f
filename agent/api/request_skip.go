package api

import (
	"time"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Admin requests for skipping selected records.
var (
	// SearchBacklog finds records in the backlogs of the site by topic and time, one page at a time. It changes nothing.
	SearchBacklog = endpoint[BacklogQuery, BacklogPage](Route{Pattern: "POST /api/v1/drain/search", Unsupported: ErrNoUplink, BetweenGateways: true, ReadOnly: true})
	// SkipMatching makes the drain of a partition skip selected records, whichever gateway of the site drains it.
	SkipMatching = endpoint[SkipMatchingRequest, SkipMatchingResponse](Route{Pattern: "POST /api/v1/drain/skip-matching", Unsupported: ErrNoUplink})
	// SkipMatchingLocal is how a gateway passes such a request to the one that drains the partition.
	SkipMatchingLocal = endpoint[SkipMatchingRequest, SkipMatchingResponse](Route{Pattern: "POST /api/v1/drain/skip-matching/local", Unsupported: ErrNoUplink, BetweenGateways: true})
)

// BacklogQuery selects records of the backlog.
type BacklogQuery struct {
	Stream    string    `json:"stream"`          // as in ReplayRequest
	Partition int32     `json:"partition"`       // or AllPartitions for all of them
	Topic     string    `json:"topic,omitempty"` // an MQTT topic filter; "": all records
	Since     time.Time `json:"since,omitzero"`  // the earliest timestamp; zero: no limit
	Until     time.Time `json:"until,omitzero"`  // exclusive; zero: no limit

	At    BacklogPosition `json:"at,omitzero"`     // where the previous page ended; zero for the first page
	Local bool            `json:"local,omitempty"` // set by a gateway that asks the partition's drainer
}

// BacklogPosition is the position of a search.
type BacklogPosition struct {
	Partition metadata.PartitionID `json:"partition"`
	Offset    int64                `json:"offset"`
}

// BacklogPage is the result of a search for one partition, or for a part of a large one.
type BacklogPage struct {
	Partition metadata.PartitionID  `json:"partition"`
	Matches   status.BacklogMatches `json:"matches"`
	Next      *BacklogPosition      `json:"next,omitempty"` // nil on the last page
}

// SkipMatchingRequest stores a filter with a partition's cursor. Repeating it is harmless.
type SkipMatchingRequest struct {
	Partition metadata.PartitionID `json:"partition"`
	Filter    status.SkipFilter    `json:"filter"` // the topic of a search, and the ranges that it found
	Reason    string               `json:"reason"` // for the log
}

// SkipMatchingResponse is the result of a SkipMatchingRequest.
type SkipMatchingResponse struct {
	Cursor int64 `json:"cursor"` // records below this offset were drained before the filter took effect
}
