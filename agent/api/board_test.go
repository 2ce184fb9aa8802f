package api

import (
	"slices"
	"strings"
	"testing"

	"cistern/firmware/board"
)

func TestBoardWarnings(t *testing.T) {
	const hours, budget = 3600.0, 8 << 30
	card := func(d board.Disk) *Board {
		d.Device = "mmcblk0"
		return &Board{Report: board.Report{Disks: []board.Disk{d}}, DataOn: "mmcblk0"}
	}
	written := func(seconds float64, bytes int64) *Board {
		return card(board.Disk{Recent: &board.Written{Seconds: seconds, Bytes: bytes, Journal: 8 << 30}})
	}
	elsewhere := written(24*hours, 99<<30)
	elsewhere.DataOn = "sda"
	report := func(r board.Report) *Board { return &Board{Report: r} }
	for name, test := range map[string]struct {
		b      *Board
		want   Code
		detail string
	}{
		"no board":        {},
		"no fault":        {b: report(board.Report{Temperatures: []board.Temperature{{Celsius: 79}}, Supply: &board.Supply{}, Disks: []board.Disk{{LifeA: 70, PreEOL: board.PreEOLNormal}}})},
		"an SD card":      {b: card(board.Disk{Kind: board.SD})},
		"a read-only CD":  {b: card(board.Disk{Kind: board.Other, WriteProtected: true})},
		"life used":       {card(board.Disk{LifeA: 10, LifeB: 80}), CardWorn, "mmcblk0: 80 % of its life used, spare blocks: not known"},
		"over 100 % used": {card(board.Disk{LifeA: 110}), CardFailing, "mmcblk0: 110 %"},
		"spare blocks":    {card(board.Disk{PreEOL: board.PreEOLWarning}), CardWorn, "spare blocks: warning"},
		"no spare blocks": {card(board.Disk{PreEOL: board.PreEOLUrgent, LifeA: 80}), CardFailing, "spare blocks: urgent"},
		"write-protected": {card(board.Disk{Kind: board.SD, WriteProtected: true}), CardFailing, "refuses writes"},
		"hot":             {report(board.Report{Temperatures: []board.Temperature{{Celsius: 40}, {Celsius: 81.4}}}), BoardHot, "81 °C"},
		"voltage now":     {report(board.Report{Supply: &board.Supply{UnderVoltage: true, UnderVoltageOnce: true}}), UnderVoltage, "now"},
		"voltage once":    {report(board.Report{Supply: &board.Supply{UnderVoltageOnce: true}}), UnderVoltageOnce, "since"},
		"failed part":     {&Board{Problems: []string{"led: no such file"}}, BoardPart, "led: no such file"},

		"at the budget":  {b: written(24*hours, 8<<30)},
		"a quarter over": {b: written(24*hours, 10<<30)},
		"half over":      {written(36*hours, 18<<30), CardWritesHigh, "mmcblk0: 12G a day; budget 8.0G; 18G in the last 1d12h, of which the journal wrote 8.0G"},
		"some hours":     {written(6*hours, 3<<30), CardWritesHigh, "12G a day"},
		"too few hours":  {b: written(5*hours, 3<<30)},
		"another disk":   {b: elsewhere},
	} {
		t.Run(name, func(t *testing.T) {
			var h Health
			WarnOfBoard(&h, &Document{Board: test.b, Storage: Storage{DailyWriteBudget: budget}})
			var want []Code
			if test.want != "" {
				want = []Code{test.want}
			}
			var got []Code
			for _, a := range h.Active() {
				got = append(got, a.Code)
				if !strings.Contains(a.Detail, test.detail) {
					t.Errorf("detail %q, want %q", a.Detail, test.detail)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
			if !Healthy(h.Active()) {
				t.Error("a warning about the board has severity error, want a lower one")
			}
			WarnOfBoard(&h, &Document{Board: &Board{}})
			if test.b != nil && len(h.Active()) > 0 {
				t.Errorf("warnings did not end: %v", h.Active())
			}
		})
	}
}

func TestBoardMetrics(t *testing.T) {
	d := &Document{Board: &Board{
		Report: board.Report{
			Temperatures: []board.Temperature{{Zone: "thermal_zone0", Type: "cpu-thermal", Celsius: 48.5}},
			Supply:       &board.Supply{UnderVoltageOnce: true},
			Disks: []board.Disk{
				{Device: "mmcblk0", Kind: board.EMMC, CID: "150100", LifeA: 10, LifeB: 20, PreEOL: board.PreEOLNormal, BytesWritten: 512, WrittenTotal: 4096,
					Recent: &board.Written{Seconds: 12 * 3600, Bytes: 1000}},
				{Device: "vda", Kind: board.Other},
			},
		},
		Problems: []string{"a"}, PowerFail: &PowerFail{Clean: true, CleanSeconds: 0.25},
	}}
	none, out := metricsOf(t, &Document{}), metricsOf(t, d)
	for _, want := range []string{
		`cistern_card_written_bytes_total{device="mmcblk0",id="cid-150100",kind="eMMC"} 4096`,
		`cistern_card_boot_written_bytes{device="mmcblk0",id="cid-150100",kind="eMMC"} 512`,
		`cistern_card_boot_written_bytes{device="vda",id="",kind="other"} 0`,
		`cistern_card_written_per_day_bytes{device="mmcblk0",id="cid-150100",kind="eMMC"} 2000`,
		`cistern_card_life_used_percent{device="mmcblk0",id="cid-150100",kind="eMMC"} 20`,
		`cistern_card_pre_eol{device="mmcblk0",id="cid-150100",kind="eMMC"} 1`,
		`cistern_board_temperature_celsius{zone="thermal_zone0",type="cpu-thermal"} 48.5`,
		`cistern_board_under_voltage 0`, `cistern_board_under_voltage_since_boot 1`, `cistern_board_problems 1`,
		`cistern_power_fail_clean_seconds 0.25`, `cistern_power_fail_clean 1`,
	} {
		if !strings.Contains(out, "\n"+want+"\n") {
			t.Errorf("missing: %s", want)
		}
		if strings.Contains(none, "\n"+want+"\n") {
			t.Errorf("a gateway without a board has the metric %s", want)
		}
	}
	for _, unwanted := range []string{`written_bytes_total{device="vda"`, `per_day_bytes{device="vda"`, `life_used_percent{device="vda"`, `pre_eol{device="vda"`} {
		if strings.Contains(out, unwanted) {
			t.Errorf("vda does not report this value, but the metrics have %s", unwanted)
		}
	}
}

// Waiting confirmations are reported. A burst within the allowance is no fault, but the writes of other programs are.
func TestWriteBudgetWarnings(t *testing.T) {
	for name, test := range map[string]struct {
		allowance, journal, others int64 // GiB in a day
		waits                      bool
		want                       Code
	}{
		"a burst":           {allowance: 10, journal: 30, others: 1},
		"other programs":    {allowance: 10, journal: 30, others: 3, want: CardWritesHigh},
		"without allowance": {journal: 30, want: CardWritesHigh},
		"waiting":           {journal: 8, waits: true, want: WriteBudgetSpent},
	} {
		disk := board.Disk{Device: "mmcblk0", Recent: &board.Written{Seconds: 86400, Bytes: (test.journal + test.others) << 30, Journal: test.journal << 30}}
		var h Health
		WarnOfBoard(&h, &Document{Board: &Board{Report: board.Report{Disks: []board.Disk{disk}}, DataOn: disk.Device},
			Storage: Storage{DailyWriteBudget: 8 << 30, WriteAllowance: test.allowance << 30, WaitsForBudget: test.waits}})
		var got Code
		for _, a := range h.Active() {
			got += a.Code
		}
		if got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
