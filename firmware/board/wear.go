package board

import "cistern/firmware/hardware"

const daySeconds = 24 * 60 * 60

// Wear counts the bytes written to a disk in this gateway, across reboots. SD cards do not report their wear,
// so this is the only way to estimate it.
//
// Days are measured in accumulated uptime. The wall clock is unusable for this: without a battery it starts
// in the past and later jumps forward by years.
type Wear struct {
	count
	// State as of the last call to Count.
	Boot      string  `json:"boot"`       // boot ID
	SinceBoot int64   `json:"since_boot"` // bytes
	Up        float64 `json:"up"`         // seconds since boot
	// Days holds the totals at the start of each of the last two days of uptime.
	Days [2]count `json:"days"`
}

// count is a snapshot of the totals.
type count struct {
	Age   float64 `json:"age"` // accumulated uptime in seconds
	Bytes int64   `json:"bytes"`
	Own   int64   `json:"own"` // bytes written by the journal
}

// Count adds the bytes written to the disk since the last call, and stores the totals in d. journal is how
// many of those bytes the journal wrote.
//
// The kernel's counter only grows within one boot. If it has dropped, the SD card was removed and reinserted,
// and the counter restarted at zero. Bytes written between the last call and a shutdown, about a minute's
// worth, are not counted.
func (w *Wear) Count(d *hardware.Disk, r *hardware.Report, journal int64) {
	if r.BootID != w.Boot {
		w.Boot = r.BootID
		w.SinceBoot = 0
		w.Up = 0
	}
	if d.BytesWritten < w.SinceBoot {
		w.SinceBoot = 0
	}
	w.Bytes += d.BytesWritten - w.SinceBoot
	w.Age += r.Uptime - w.Up
	w.Own += journal
	w.SinceBoot = d.BytesWritten
	w.Up = r.Uptime
	if w.Age-w.Days[1].Age >= daySeconds {
		w.Days = [2]count{w.Days[1], w.count}
	}
	from := w.Days[0]
	d.WrittenTotal = w.Bytes
	d.Recent = &hardware.WriteStats{Seconds: w.Age - from.Age, Bytes: w.Bytes - from.Bytes, Journal: w.Own - from.Own}
}
