package siteconfig

import (
	"cistern/agent/config/configdata"
)

// These types are declared in package configdata, which clients of the admin API import.
type (
	Cancellation = configdata.Cancellation
	Change       = configdata.Change
	Derivation   = configdata.Derivation
	Document     = configdata.Document
	File         = configdata.File
	Outcome      = configdata.Outcome
	Phase        = configdata.Phase
	Refusal      = configdata.Refusal
	Report       = configdata.Report
	Site         = configdata.Site
	Snapshot     = configdata.Snapshot
	State        = configdata.State
	Step         = configdata.Step
)

// Phases of a gateway, states of an Outcome, and time limits of a rollout. See package configdata.
const (
	Ready        = configdata.Ready
	Starting     = configdata.Starting
	Running      = configdata.Running
	Refused      = configdata.Refused
	OnTrial      = configdata.OnTrial
	Kept         = configdata.Kept
	TakenBack    = configdata.TakenBack
	NotAllowed   = configdata.NotAllowed
	TrialMin     = configdata.TrialMin
	TrialMax     = configdata.TrialMax
	TrialDefault = configdata.TrialDefault
)
