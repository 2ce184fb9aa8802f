package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/firmware/board"
	"cistern/firmware/hardware"
)

func TestBoardLines(t *testing.T) {
	disk := hardware.Disk{Device: "mmcblk0", Kind: hardware.EMMC, Name: "BJTD4R", Bytes: 32 << 30, CID: "15", LifeA: 20, LifeB: 10, BytesWritten: 1 << 30}
	counted := disk
	counted.WrittenTotal, counted.Recent = 9<<30, &hardware.WriteStats{Seconds: 25 * 3600, Bytes: 5 << 30, Journal: 4 << 30}
	protected := hardware.Disk{Device: "sda", Kind: hardware.Other, WriteProtected: true}
	boardWith := func(device string, disks ...hardware.Disk) *api.Board {
		return &api.Board{Report: hardware.Report{Disks: disks}, DataOn: device}
	}
	all := boardWith("mmcblk0", protected, disk)
	all.Model, all.Temperatures, all.Supply = "Raspberry Pi CM4", []hardware.Temperature{{Celsius: 48.2}, {Celsius: 51}}, &hardware.PowerSupply{UnderVoltage: true}
	all.PowerFail = &api.PowerFail{At: time.Now().Add(-3 * time.Hour), Clean: true, CleanSeconds: 0.031}
	for name, test := range map[string]struct {
		b    *api.Board
		want string
	}{
		"no report yet":       {nil, ""},
		"data disk not known": {boardWith("", disk), ""},
		"every value": {all, "board    Raspberry Pi CM4, 51 °C, under-voltage, power failed 3h0m ago, clean stop after 31 ms\n" +
			"drive    mmcblk0 eMMC BJTD4R, 32GiB, 1.0GiB written since boot, up to 20 % of its life used\n"},
		"writes of the last day": {boardWith("mmcblk0", counted), "drive    mmcblk0 eMMC BJTD4R, 32GiB, 9.0GiB written since this gateway first used it, 5.0GiB in the last 1d1h of uptime (4.0GiB by the journal), up to 20 % of its life used\n"},
		"no clean stop":          {&api.Board{PowerFail: &api.PowerFail{At: time.Now().Add(-90 * time.Second)}}, "board    power failed 1m ago, no clean stop in time\n"},
		"write-protected disk":   {boardWith("sda", protected), "drive    sda, 0B, write-protected, 0B written since boot\n"},
	} {
		t.Run(name, func(t *testing.T) {
			var lines pairs
			boardLines(&lines, test.b)
			var b strings.Builder
			lines.write(&b, colors{})
			if got := joinWrapped(b.String()); got != test.want {
				t.Errorf("\n got %q\nwant %q", got, test.want)
			}
		})
	}
}

func TestHardwareOutput(t *testing.T) {
	h := boardInfo{
		Report: &hardware.Report{Model: "Raspberry Pi CM4", Disks: []hardware.Disk{{Device: "mmcblk0", Kind: hardware.SD, Bytes: 1 << 30}}},
		LEDs:   []board.NamedLED{{Name: "ACT", Trigger: "mmc0"}, {Name: "PWR"}}, Chips: []board.Chip{{Device: "gpiochip0", Label: "pinctrl-bcm2711", Lines: 58}},
		Problem: "open /dev/gpiochip1: permission denied",
	}
	var b strings.Builder
	showHardware(&b, colors{}, &h)
	want := `board    Raspberry Pi CM4
disk     mmcblk0 SD, 1.0GiB, 0B written since boot
led      ACT, driven by mmc0
led      PWR, driven by -
gpio     gpiochip0: pinctrl-bcm2711, 58 lines
gpio     open /dev/gpiochip1: permission denied
`
	if diff := cmp.Diff(want, b.String()); diff != "" {
		t.Errorf("output (-want +got):\n%s", diff)
	}
}
