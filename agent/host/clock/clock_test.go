package clock

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"
)

func TestClock(t *testing.T) {
	var now time.Time
	var synced, kept bool
	c := New(Source{
		Now: func() time.Time { return now }, Uptime: func() time.Duration { return time.Minute },
		Synced: func() bool { return synced }, RTC: func(time.Time) bool { return kept },
	})
	boot, noon := time.Unix(300, 0), time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	for _, step := range []struct {
		name         string
		now          time.Time
		synced, kept bool
		want         string
	}{
		{"boot", boot, false, false, Unset},
		{"a wrong time service", boot, true, false, Unset},
		{"an empty battery", boot, false, true, Unset},
		{"set by hand", noon, false, false, Unsynced},
		{"a battery has the same time", noon, false, true, RTC},
		{"weeks later", noon.Add(1000 * time.Hour), false, false, RTC},
		{"NTP", noon, true, true, Synced},
		{"hours offline", noon.Add(12 * time.Hour), false, true, Synced},
		{"set back", boot, true, true, Unset},
	} {
		now, synced, kept = step.now, step.synced, step.kept
		if got := c.Check(); got != step.want || c.IsTrusted() != (got == Synced || got == RTC) {
			t.Errorf("%s: got %s (trusted: %v), want %s", step.name, got, c.IsTrusted(), step.want)
		}
	}
}

// TestClockSources checks that clock sources are detected from system files.
func TestClockSources(t *testing.T) {
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	const battery, second, sources = "sys/class/rtc/rtc0/since_epoch", "sys/class/rtc/rtc1/since_epoch", "sys/devices/system/clocksource/clocksource0/available_clocksource"
	seconds := func(ago time.Duration) string { return strconv.FormatInt(now.Add(-ago).Unix(), 10) + "\n" }
	for name, tc := range map[string]struct {
		files                  map[string]string
		battery, host, service bool
	}{
		"no source":                  {map[string]string{sources: "arch_sys_counter \n"}, false, false, false},
		"a battery":                  {map[string]string{battery: seconds(3 * time.Second)}, true, false, false},
		"an empty battery":           {map[string]string{battery: "12\n"}, false, false, false},
		"another time":               {map[string]string{battery: seconds(time.Hour)}, false, false, false},
		"a clock that can't be read": {map[string]string{battery: ""}, false, false, false},
		"the second of two":          {map[string]string{battery: "12\n", second: seconds(-time.Second)}, true, false, false},
		"a virtual machine":          {map[string]string{sources: "tsc kvm-clock \n"}, false, true, false},
		"a virtual machine, Azure":   {map[string]string{sources: "hyperv_clocksource_tsc_page acpi_pm \n"}, false, true, false},
		"systemd-timesyncd":          {map[string]string{"run/systemd/timesync/synchronized": ""}, false, false, true},
	} {
		root := t.TempDir()
		for file, text := range tc.files {
			path := filepath.Join(root, file)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if b, h, s := rtcAgrees(root, now), hostKeepsTime(root), serviceSynced(root); b != tc.battery || h != tc.host || s != tc.service {
			t.Errorf("%s: got battery %v, host %v, time service %v; want %v, %v, %v", name, b, h, s, tc.battery, tc.host, tc.service)
		}
	}
}
