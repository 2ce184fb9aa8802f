package clock

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// System returns this host's clock.
func System() Source {
	s := Source{
		Now:    time.Now,
		Synced: func() bool { return kernelSynced() || serviceSynced("/") },
		RTC:    func(now time.Time) bool { return hostKeepsTime("/") || rtcAgrees("/", now) },
	}
	s.Boot, s.Uptime = systemBoot()
	return s
}

// serviceSynced reports whether systemd-timesyncd has set the clock since the boot.
func serviceSynced(root string) bool {
	_, err := os.Stat(filepath.Join(root, "run/systemd/timesync/synchronized"))
	return err == nil
}

// maxRTCDrift is the allowed difference between a battery-backed clock and the kernel's clock. They drift
// apart by a few seconds per day, and the kernel may run for weeks. A clock that was never set is off by more
// than this.
const maxRTCDrift = 10 * time.Minute

// rtcAgrees reports whether a battery-backed clock agrees with now. If its battery is dead, it shows an
// old time or none at all.
func rtcAgrees(root string, now time.Time) bool {
	files, _ := filepath.Glob(filepath.Join(root, "sys/class/rtc/rtc*/since_epoch"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		seconds, parseErr := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		if err == nil && parseErr == nil && now.Sub(time.Unix(seconds, 0)).Abs() < maxRTCDrift {
			return true
		}
	}
	return false
}

// hostKeepsTime reports whether this is a virtual machine that gets the time from its host.
func hostKeepsTime(root string) bool {
	text, err := os.ReadFile(filepath.Join(root, "sys/devices/system/clocksource/clocksource0/available_clocksource"))
	return err == nil && slices.ContainsFunc(strings.Fields(string(text)), func(source string) bool {
		return source == "kvm-clock" || source == "xen" || strings.HasPrefix(source, "hyperv")
	})
}

// systemBoot returns the name of this boot, as in `journalctl --list-boots`, and a function that returns the
// time since boot, including any time spent suspended.
func systemBoot() (name string, uptime func() time.Duration) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	name = strings.ReplaceAll(strings.TrimSpace(string(id)), "-", "")
	if _, ok := sinceBoot(); err != nil || !ok || !isBootName(name) {
		return processBoot()
	}
	return name, func() time.Duration {
		up, _ := sinceBoot()
		return up
	}
}
