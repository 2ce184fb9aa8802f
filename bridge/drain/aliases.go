package drain

import (
	"cistern/bridge/status"
)

// These types are declared in package status, which clients of the admin API import.
type (
	Flow  = status.FlowKind
	Range = status.OffsetRange
)

// The kinds of [Flow].
const (
	Live     = status.Live
	Backfill = status.Backfill
	Replay   = status.Replay
)
