package status

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"cistern/firmware/board"
	"cistern/gossip/human"
)

// Board describes the hardware of the gateway, without processor and network.
type Board struct {
	board.Report
	DataOn    string     `json:"data_on,omitempty"`    // the disk that has the data folder
	Problems  []string   `json:"problems,omitempty"`   // configured parts that don't work
	Pattern   string     `json:"led,omitempty"`        // pattern of the status LED
	PowerFail *PowerFail `json:"power_fail,omitempty"` // the last one that the power-fail line reported; nil if there was none
}

// PowerFail describes a stop because of a power failure.
type PowerFail struct {
	At           time.Time `json:"at"`            // time of the report
	Clean        bool      `json:"clean"`         // all data was written before the power was gone
	CleanSeconds float64   `json:"clean_seconds"` // from the report until all data was written
}

// Hottest returns the highest temperature, or 0 if none is known.
func (b *Board) Hottest() (celsius float64) {
	for _, t := range b.Temperatures {
		celsius = max(celsius, t.Celsius)
	}
	return celsius
}

const (
	// lifeLow is the used life of a card, in percent, from which on it should be replaced. Usually
	// the rest lasts for months.
	lifeLow = 80
	// tooHot is the temperature, in °C, at which boards begin to slow down.
	tooHot = 80.0
	// overBudget is the share of daily_write_budget above which there is a warning. It is more than
	// 1: with commit_window = "auto" the journal uses the whole budget, and the file system and
	// other processes write as well.
	overBudget = 1.25
)

// WarnOfBoard sets and clears the warnings about the board.
func WarnOfBoard(h *Health, d *Document) {
	h.Update(WriteBudgetSpent, d.Storage.WaitsForBudget, "%s a day, %s", human.Bytes(d.Storage.DailyWriteBudget), d.Storage.WriteBudgetWhy)
	b := d.Board
	if b == nil {
		return
	}
	var worn, failing []string
	busy, budget := "", d.Storage.DailyWriteBudget
	for i := range b.Disks {
		disk := &b.Disks[i]
		used := fmt.Sprintf("%s: %d %% of its life used, spare blocks: %s", disk.Device, disk.LifeUsed(), cmp.Or(disk.PreEOL, "not known"))
		switch {
		case disk.WriteProtected && disk.Kind != board.Other:
			failing = append(failing, disk.Device+": it refuses writes")
		case disk.PreEOL == board.PreEOLUrgent, disk.LifeUsed() > 100:
			failing = append(failing, used)
		case disk.PreEOL == board.PreEOLWarning, disk.LifeUsed() >= lifeLow:
			worn = append(worn, used)
		}
		if perDay := disk.Recent.PerDay(); disk.Device == b.DataOn && isOverBudget(disk.Recent, &d.Storage) {
			busy = fmt.Sprintf("%s: %s a day; budget %s; %s in the last %s, of which the journal wrote %s", disk.Device, human.Bytes(int64(perDay)),
				human.Bytes(budget), human.Bytes(disk.Recent.Bytes), human.Seconds(disk.Recent.Seconds), human.Bytes(disk.Recent.Journal))
		}
	}
	h.Update(CardFailing, len(failing) > 0, "%s", joinNames(failing))
	h.Update(CardWorn, len(worn) > 0, "%s", joinNames(worn))
	h.Update(CardWritesHigh, busy != "", "%s", busy)
	supply := cmp.Or(b.Supply, new(board.Supply))
	h.Update(UnderVoltage, supply.UnderVoltage, "now")
	h.Update(UnderVoltageOnce, supply.UnderVoltageOnce && !supply.UnderVoltage, "since the gateway was started")
	h.Update(BoardHot, b.Hottest() >= tooHot, "%.0f °C", b.Hottest())
	h.Update(BoardPart, len(b.Problems) > 0, "%s", joinNames(b.Problems))
}

// isOverBudget reports whether too much was written to the disk with the data folder. The journal's writes above the
// budget don't count while it has allowance left.
func isOverBudget(w *board.Written, s *Storage) bool {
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

func (e *exposition) board(b *Board) {
	for i := range b.Disks {
		d := &b.Disks[i]
		labels := []string{"device", d.Device, "id", d.ID(), "kind", d.Kind}
		if d.ID() != "" {
			e.Add("cistern_card_written_bytes_total", "Bytes written to the card or disk as counted by gateways on this data folder, over restarts.", d.WrittenTotal, labels...)
		}
		e.Add("cistern_card_boot_written_bytes", "Bytes written to the card or disk since the board was started.", d.BytesWritten, labels...)
		if v := d.Recent.PerDay(); v >= 0 {
			e.Add("cistern_card_written_per_day_bytes", "Bytes written to the card or disk a day, measured over the last one to two days of running.", v, labels...)
		}
		if life := d.LifeUsed(); life > 0 {
			e.Add("cistern_card_life_used_percent", "Used life of an eMMC by its own count, rounded up to tens.", life, labels...)
		}
		if level := 1 + slices.Index([]string{board.PreEOLNormal, board.PreEOLWarning, board.PreEOLUrgent}, d.PreEOL); level > 0 {
			e.Add("cistern_card_pre_eol", "Spare blocks that an eMMC has used: 1 is less than 80 %, 2 is 80 % or more, 3 is 90 % or more.", level, labels...)
		}
		e.Add("cistern_card_write_protected", "1 if the card or disk refuses writes.", d.WriteProtected, labels...)
	}
	for _, t := range b.Temperatures {
		e.Add("cistern_board_temperature_celsius", "Temperature of the board's sensors.", t.Celsius, "zone", t.Zone, "type", t.Type)
	}
	if s := b.Supply; s != nil {
		e.Add("cistern_board_under_voltage", "1 while the supply voltage is too low.", s.UnderVoltage)
		e.Add("cistern_board_under_voltage_since_boot", "1 if the supply voltage was too low at any time since the gateway started.", s.UnderVoltageOnce)
	}
	e.Add("cistern_board_problems", "Number of configured parts of the board that don't work.", len(b.Problems))
	if p := b.PowerFail; p != nil {
		e.Add("cistern_power_fail_clean_seconds", "Time from the last report of the power-fail line until all data was written.", p.CleanSeconds)
		e.Add("cistern_power_fail_clean", "1 if all data was written before the power was gone, at the last power failure.", p.Clean)
	}
}
