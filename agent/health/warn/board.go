package warn

import (
	"cmp"

	"cistern/agent/api"
	"cistern/firmware/hardware"
	"cistern/gossip/base/human"
)

func (c *check) checkBoard() {
	b := c.Board
	if b == nil {
		return
	}
	for i := range b.Disks {
		disk := &b.Disks[i]
		c.when(disk.WriteProtected && disk.Kind != hardware.Other, api.DiskFailing, "%s rejects writes.", disk.Device)
		c.when(disk.LifeUsed() >= lifeLow, api.DiskFailing, "%s has used %d %% of its life.", disk.Device, disk.LifeUsed())
		c.when(disk.PreEOL == hardware.PreEOLWarning, api.DiskFailing, "%s is running low on spare blocks.", disk.Device)
		c.when(disk.PreEOL == hardware.PreEOLUrgent, api.DiskFailing, "%s has almost no spare blocks left.", disk.Device)
		if w := disk.Recent; disk.Device == b.DataOn && isOverBudget(w, &c.Storage) {
			c.raise(api.HardwareStressed, "Writes to %s amount to %s a day, with a budget of %s. The journal wrote %s of the last %s. Use a longer commit_window, or find out what else writes there.",
				disk.Device, human.Bytes(int64(w.PerDay())), human.Bytes(c.Storage.DailyWriteBudget), human.Bytes(w.Journal), human.Bytes(w.Bytes))
		}
	}
	supply := cmp.Or(b.Supply, new(hardware.PowerSupply))
	c.when(supply.UnderVoltage, api.HardwareStressed, "The supply voltage is too low. Use a stronger power supply or a shorter cable.")
	c.when(supply.UnderVoltageSinceStart && !supply.UnderVoltage, api.RecentFault, "The supply voltage has been too low at times since the gateway started.")
	c.when(b.Hottest() >= tooHot, api.HardwareStressed, "The board is at %.0f °C. Improve its ventilation, or add a heat sink.", b.Hottest())
	c.when(len(b.Problems) > 0, api.ConfigInvalid, "The gateway runs without a part of its board: %s. Compare [board] with the output of `cistern board` on the gateway.", human.Names(b.Problems))
}

// isOverBudget reports whether too much was written to the disk that holds the data directory. The journal's
// writes in excess of the budget don't count while it has allowance left.
func isOverBudget(w *hardware.WriteStats, s *api.Storage) bool {
	perDay := w.PerDay()
	budget := float64(s.DailyWriteBudget)
	if perDay <= 0 || budget == 0 {
		return false
	}
	if s.WriteAllowance > 0 {
		journal := perDay * float64(w.Journal) / float64(w.Bytes)
		perDay -= max(journal-budget, 0)
	}
	return perDay > overBudget*budget
}

const (
	// lifeLow is the percentage of its life at which a disk should be replaced. The remainder usually lasts
	// for months.
	lifeLow = 80
	// tooHot is the temperature, in °C, at which boards start to throttle.
	tooHot = 80.0
	// overBudget is the multiple of daily_write_budget above which a warning is raised. It is greater than 1
	// because with commit_window = "auto" the journal uses the whole budget, and the file system and other
	// processes write as well.
	overBudget = 1.25
)
