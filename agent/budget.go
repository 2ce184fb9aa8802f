package agent

import (
	"fmt"

	"cistern/agent/config"
	"cistern/firmware/hardware"
	"cistern/gossip/base/human"
)

// The budget "auto" spreads the life of a card over cardYears. Cards don't report their endurance, so these are the figures
// of a high endurance card: see docs/limits.md.
const (
	cardYears         = 8
	cardEraseCycles   = 3000
	cardAmplification = 4 // a card writes each byte this many times
)

// chooseWriteBudget returns the bytes that may be written in a day, 0 for no limit, and the reason for the status.
// configured is daily_write_budget, and disk has the data folder.
func chooseWriteBudget(configured int64, disk hardware.Disk) (daily int64, reason string) {
	switch {
	case configured != config.BudgetAuto:
		return configured, "set by daily_write_budget"
	case disk.Device == "":
		return 0, "no card was found under the data folder"
	case !disk.IsLowEndurance():
		return 0, disk.Device + " is not a card"
	}
	return disk.Bytes * cardEraseCycles / (cardAmplification * cardYears * 365),
		fmt.Sprintf("so that the card %s (%s) lasts %d years", disk.Device, human.Bytes(disk.Bytes), cardYears)
}
