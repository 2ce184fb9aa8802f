package drain

import (
	"cistern/bridge/status"
)

// These types are declared in package status, which clients of the admin API import.
type (
	Awaited         = status.Awaited
	Behind          = status.Behind
	Doubt           = status.Doubt
	Fallback        = status.Fallback
	Flow            = status.Flow
	FlowStatus      = status.FlowStatus
	PartitionStatus = status.PartitionStatus
	Range           = status.Range
	Retimed         = status.Retimed
	Throughput      = status.Throughput
	Times           = status.Times
	Unproven        = status.Unproven
	UnprovenList    = status.UnprovenList
	Uplink          = status.Uplink
)

// Kinds of flows, states of the uplink, and states of a partition's drain. See package status.
const (
	Live             = status.Live
	Backfill         = status.Backfill
	Replay           = status.Replay
	UplinkNone       = status.UplinkNone
	UplinkOff        = status.UplinkOff
	UplinkStandby    = status.UplinkStandby
	UplinkConnecting = status.UplinkConnecting
	UplinkUp         = status.UplinkUp
	UplinkDown       = status.UplinkDown
	StateOff         = status.StateOff
	StateConnecting  = status.StateConnecting
	StateDraining    = status.StateDraining
	StateIdle        = status.StateIdle
	StateRetrying    = status.StateRetrying
	StateStopped     = status.StateStopped
	StatePaced       = status.StatePaced
	StateWaiting     = status.StateWaiting
	StatePaused      = status.StatePaused
	StateMending     = status.StateMending
)
