package upgrade

import (
	"cistern/agent/api"
)

// These types are declared in package api, whose clients receive them.
type (
	Attempt = api.UpgradeAttempt
	Package = api.Package
)

// Results of an Attempt.
const (
	Trying     = api.UpgradeTrying
	Good       = api.UpgradeGood
	RolledBack = api.UpgradeRolledBack
)
