package board

import (
	"math"
	"math/rand/v2"
	"testing"

	"cistern/firmware/hardware"
)

const hour = 3600

// Each byte is counted exactly once, across random reboots and calls to Count.
func TestWearCountsEachByteOnce(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 7))
		var w Wear
		var want int64
		for boot := range 1 + r.IntN(5) {
			var since int64 // bytes since the kernel's counter was reset
			for call := range 1 + r.IntN(6) {
				written := r.Int64N(1000)
				if r.IntN(5) == 0 { // the SD card was removed and reinserted
					since, written = 0, min(written, since/2)
				}
				since, want = since+written, want+written
				d := hardware.Disk{BytesWritten: since}
				w.Count(&d, &hardware.Report{BootID: string(rune('a' + boot)), Uptime: float64(call)}, written/2)
				if d.WrittenTotal != want {
					t.Fatalf("seed %d: got %d bytes, want %d", seed, d.WrittenTotal, want)
				}
			}
		}
	}
}

// Under a steady load, the rates are correct at every call to Count, including after reboots.
func TestWearOfSteadyLoad(t *testing.T) {
	const perHour = 1 << 20 // bytes; the journal writes half of them
	var w Wear
	written, hours, boot := 0.0, 0.0, 'a'
	for call := 1; call <= 400; call++ { // every 15 minutes
		if call%150 == 0 { // reboot
			written, hours, boot = 0, 0, boot+1
		}
		written, hours = written+perHour/4, hours+0.25
		d := hardware.Disk{BytesWritten: int64(written)}
		w.Count(&d, &hardware.Report{BootID: string(boot), Uptime: hours * hour}, perHour/8)
		l := d.Recent
		if all, own := float64(l.Bytes)/l.Seconds*hour, float64(l.Journal)/l.Seconds*hour; math.Abs(all-perHour) > 1 || math.Abs(own-perHour/2) > 1 {
			t.Fatalf("call %d: got %+v, which is %.1f and %.1f bytes per hour, want %d and %d", call, l, all, own, perHour, perHour/2)
		}
		if days := l.Seconds / daySeconds; days > 2 || (call >= 24*4 && days < 1) {
			t.Fatalf("call %d: got %.2f days, want 1 to 2", call, days)
		}
		if p := l.PerDay(); (call < 6*4 && p >= 0) || (call >= 6*4 && math.Abs(p-24*perHour) > 1) {
			t.Fatalf("call %d: got %.1f bytes per day, want %d, after 6 hours", call, p, 24*perHour)
		}
	}
}
