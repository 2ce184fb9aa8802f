package datadir

import (
	"fmt"

	"cistern/agent/config"
	"cistern/firmware/hardware"
	"cistern/gossip/base/human"
)

// The "auto" budget spreads an SD card's endurance over cardYears. Cards do not report their endurance, so
// these figures assume a high-endurance card; see docs/reference/limits.md.
const (
	cardYears         = 8
	cardEraseCycles   = 3000
	cardAmplification = 4 // write amplification inside the card
)

// WriteBudget returns the number of bytes that may be written per day (0 means unlimited) and an
// explanation to show in the status. configured is the daily_write_budget option, and disk is the disk that
// holds the data directory.
func WriteBudget(configured int64, disk hardware.Disk) (daily int64, reason string) {
	switch {
	case configured != config.BudgetAuto:
		return configured, "set by daily_write_budget"
	case disk.Device == "":
		return 0, "no SD card was found under the data directory"
	case !disk.IsLowEndurance():
		return 0, disk.Device + " is not an SD card, eMMC or USB stick"
	}
	return disk.Bytes * cardEraseCycles / (cardAmplification * cardYears * 365),
		fmt.Sprintf("so that the disk %s (%s) lasts %d years", disk.Device, human.Bytes(disk.Bytes), cardYears)
}
