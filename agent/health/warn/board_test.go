package warn

import (
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/firmware/hardware"
)

func TestBoardWarnings(t *testing.T) {
	const hours, budget = 3600.0, 8 << 30
	card := func(d hardware.Disk) *api.Board {
		d.Device = "mmcblk0"
		return &api.Board{Report: hardware.Report{Disks: []hardware.Disk{d}}, DataOn: "mmcblk0"}
	}
	written := func(seconds float64, bytes int64) *api.Board {
		return card(hardware.Disk{Recent: &hardware.WriteStats{Seconds: seconds, Bytes: bytes, Journal: 8 << 30}})
	}
	elsewhere := written(24*hours, 99<<30)
	elsewhere.DataOn = "sda"
	report := func(r hardware.Report) *api.Board { return &api.Board{Report: r} }
	for name, test := range map[string]struct {
		b      *api.Board
		want   api.Code
		detail string
	}{
		"no board":        {},
		"no fault":        {b: report(hardware.Report{Temperatures: []hardware.Temperature{{Celsius: 79}}, Supply: &hardware.PowerSupply{}, Disks: []hardware.Disk{{LifeA: 70, PreEOL: hardware.PreEOLNormal}}})},
		"an SD card":      {b: card(hardware.Disk{Kind: hardware.SD})},
		"a read-only CD":  {b: card(hardware.Disk{Kind: hardware.Other, WriteProtected: true})},
		"life used":       {card(hardware.Disk{LifeA: 10, LifeB: 80}), api.DiskFailing, "80 %"},
		"over 100 % used": {card(hardware.Disk{LifeA: 110}), api.DiskFailing, "110 %"},
		"spare blocks":    {card(hardware.Disk{PreEOL: hardware.PreEOLWarning}), api.DiskFailing, "low on spare"},
		"no spare blocks": {card(hardware.Disk{PreEOL: hardware.PreEOLUrgent}), api.DiskFailing, "almost no spare"},
		"write-protected": {card(hardware.Disk{Kind: hardware.SD, WriteProtected: true}), api.DiskFailing, "rejects writes"},
		"hot":             {report(hardware.Report{Temperatures: []hardware.Temperature{{Celsius: 40}, {Celsius: 81.4}}}), api.HardwareStressed, "81 °C"},
		"voltage now":     {report(hardware.Report{Supply: &hardware.PowerSupply{UnderVoltage: true, UnderVoltageSinceStart: true}}), api.HardwareStressed, "too low"},
		"voltage once":    {report(hardware.Report{Supply: &hardware.PowerSupply{UnderVoltageSinceStart: true}}), api.RecentFault, "since"},
		"failed part":     {&api.Board{Problems: []string{"led: no such file"}}, api.ConfigInvalid, "led: no such file"},

		"at the budget":  {b: written(24*hours, 8<<30)},
		"a quarter over": {b: written(24*hours, 10<<30)},
		"half over":      {written(36*hours, 18<<30), api.HardwareStressed, "12GiB a day"},
		"some hours":     {written(6*hours, 3<<30), api.HardwareStressed, "12GiB a day"},
		"too few hours":  {b: written(5*hours, 3<<30)},
		"another disk":   {b: elsewhere},
	} {
		t.Run(name, func(t *testing.T) {
			var h Health
			h.with(&api.Document{Board: test.b, Storage: api.Storage{DailyWriteBudget: budget}})
			var want []api.Code
			if test.want != "" {
				want = []api.Code{test.want}
			}
			var got []api.Code
			for _, a := range h.Active() {
				got = append(got, a.Code)
				if !strings.Contains(a.Detail, test.detail) {
					t.Errorf("detail %q, want %q", a.Detail, test.detail)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
			if !api.Healthy(h.Active()) {
				t.Error("a warning about the board has severity error, want a lower one")
			}
			h.with(&api.Document{Board: &api.Board{}})
			if test.b != nil && len(h.Active()) > 0 {
				t.Errorf("warnings did not end: %v", h.Active())
			}
		})
	}
}

// Throttled acknowledgments are reported. A burst within the allowance raises no warning, but writes by other
// processes do.
func TestWriteBudgetWarnings(t *testing.T) {
	for name, test := range map[string]struct {
		allowance, journal, others int64 // GiB in a day
		waits                      bool
		want                       api.Code
	}{
		"a burst":           {allowance: 10, journal: 30, others: 1},
		"other processes":   {allowance: 10, journal: 30, others: 3, want: api.HardwareStressed},
		"without allowance": {journal: 30, want: api.HardwareStressed},
		"waiting":           {journal: 8, waits: true, want: api.WriteBudgetExhausted},
	} {
		disk := hardware.Disk{Device: "mmcblk0", Recent: &hardware.WriteStats{Seconds: 86400, Bytes: (test.journal + test.others) << 30, Journal: test.journal << 30}}
		var h Health
		h.with(&api.Document{Board: &api.Board{Report: hardware.Report{Disks: []hardware.Disk{disk}}, DataOn: disk.Device},
			Storage: api.Storage{DailyWriteBudget: 8 << 30, WriteAllowance: test.allowance << 30, WriteBudgetThrottled: test.waits}})
		var got api.Code
		for _, a := range h.Active() {
			got += a.Code
		}
		if got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
