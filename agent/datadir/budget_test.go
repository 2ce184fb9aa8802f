package datadir

import (
	"strings"
	"testing"

	"cistern/agent/config"
	"cistern/firmware/hardware"
)

func TestWriteBudgetDependsOnTheDisk(t *testing.T) {
	auto, card := config.Default().Storage.DailyWriteBudget, hardware.Disk{Device: "mmcblk0", Kind: hardware.SD, Bytes: 32e9}
	ssd := hardware.Disk{Device: "nvme0n1", Kind: hardware.Other, Bytes: 256e9}
	for _, test := range []struct {
		configured int64
		disk       hardware.Disk
		wantMB     int64
		reason     string
	}{
		{auto, card, 8000, "a quarter of the disk mmcblk0 (30GiB)"},
		{auto, hardware.Disk{Device: "mmcblk1", Kind: hardware.EMMC, Bytes: 8e9}, 2000, "mmcblk1"},
		{auto, hardware.Disk{Device: "sda", Kind: hardware.Other, Stick: true, Bytes: 64e9}, 16000, "sda"},
		{auto, ssd, 0, "nvme0n1 is not an SD card, eMMC or USB stick"},
		{auto, hardware.Disk{}, 0, "no SD card"},
		{5e9, ssd, 5000, "daily_write_budget"},
		{0, card, 0, "daily_write_budget"},
	} {
		if daily, reason := WriteBudget(test.configured, test.disk); daily/1e6 != test.wantMB || !strings.Contains(reason, test.reason) {
			t.Errorf("%d on %q: got %d bytes, %q; want %d MB, %q", test.configured, test.disk.Device, daily, reason, test.wantMB, test.reason)
		}
	}
}
