package warn

import (
	"cmp"
	"fmt"

	"cistern/agent/api"
	"cistern/firmware/hardware"
	"cistern/gossip/base/human"
)

// CheckBoard sets and clears the warnings about the board.
func CheckBoard(h *Health, d *api.Document) {
	h.Update(api.WriteBudgetExhausted, d.Storage.WriteBudgetThrottled, "%s a day, %s", human.Bytes(d.Storage.DailyWriteBudget), d.Storage.WriteBudgetReason)
	b := d.Board
	if b == nil {
		return
	}
	var worn, failing []string
	busy, budget := "", d.Storage.DailyWriteBudget
	for i := range b.Disks {
		disk := &b.Disks[i]
		used := fmt.Sprintf("%s: %d %% of its life used, spare blocks: %s", disk.Device, disk.LifeUsed(), cmp.Or(disk.PreEOL, "unknown"))
		switch {
		case disk.WriteProtected && disk.Kind != hardware.Other:
			failing = append(failing, disk.Device+": it rejects writes")
		case disk.PreEOL == hardware.PreEOLUrgent, disk.LifeUsed() > 100:
			failing = append(failing, used)
		case disk.PreEOL == hardware.PreEOLWarning, disk.LifeUsed() >= lifeLow:
			worn = append(worn, used)
		}
		if perDay := disk.Recent.PerDay(); disk.Device == b.DataOn && isOverBudget(disk.Recent, &d.Storage) {
			busy = fmt.Sprintf("%s: %s a day; budget %s; %s in the last %s, of which the journal wrote %s", disk.Device, human.Bytes(int64(perDay)),
				human.Bytes(budget), human.Bytes(disk.Recent.Bytes), human.Seconds(disk.Recent.Seconds), human.Bytes(disk.Recent.Journal))
		}
	}
	h.Update(api.DiskFailing, len(failing) > 0, "%s", human.Names(failing))
	h.Update(api.DiskWorn, len(worn) > 0, "%s", human.Names(worn))
	h.Update(api.DiskWritesHigh, busy != "", "%s", busy)
	supply := cmp.Or(b.Supply, new(hardware.PowerSupply))
	h.Update(api.UnderVoltage, supply.UnderVoltage, "now")
	h.Update(api.UnderVoltageOnce, supply.UnderVoltageSinceStart && !supply.UnderVoltage, "since the gateway was started")
	h.Update(api.BoardHot, b.Hottest() >= tooHot, "%.0f °C", b.Hottest())
	h.Update(api.BoardHardwareFailed, len(b.Problems) > 0, "%s", human.Names(b.Problems))
}

// isOverBudget reports whether too much was written to the disk that holds the data directory. The journal's
// writes in excess of the budget don't count while it has allowance left.
func isOverBudget(w *hardware.WriteStats, s *api.Storage) bool {
	perDay, budget := w.PerDay(), float64(s.DailyWriteBudget)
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
