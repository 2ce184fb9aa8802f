package board

const daySeconds = 24 * 60 * 60

// Wear counts the bytes that were written to a disk in this gateway, over all boots. SD cards
// don't report their wear, so this is the only measure of it.
//
// Days are days of running, measured by the time since boot. The clock can't be used:
// without a battery it starts in the past, and is then set forward by years.
type Wear struct {
	count
	// Values of the last call of Count.
	Boot      string  `json:"boot"`       // boot ID
	SinceBoot int64   `json:"since_boot"` // bytes
	Up        float64 `json:"up"`         // seconds since boot
	// Days has the counts at the start of the last two days of running.
	Days [2]count `json:"days"`
}

// count has the totals at one moment.
type count struct {
	Age   float64 `json:"age"` // seconds of running
	Bytes int64   `json:"bytes"`
	Own   int64   `json:"own"` // bytes of the journal
}

// Count adds the bytes that were written to the disk since the last call, and sets the
// totals in d. journal is how many of these bytes the journal wrote.
//
// During a boot the kernel's count only grows. If it is lower, the card was removed and
// inserted again, and its count began at zero. Bytes written after the last call of a
// boot are not counted: about a minute's.
func (w *Wear) Count(d *Disk, r *Report, journal int64) {
	if r.BootID != w.Boot {
		w.Boot, w.SinceBoot, w.Up = r.BootID, 0, 0
	}
	if d.BytesWritten < w.SinceBoot {
		w.SinceBoot = 0
	}
	w.Bytes += d.BytesWritten - w.SinceBoot
	w.Age += r.Uptime - w.Up
	w.Own += journal
	w.SinceBoot, w.Up = d.BytesWritten, r.Uptime
	if w.Age-w.Days[1].Age >= daySeconds {
		w.Days = [2]count{w.Days[1], w.count}
	}
	from := w.Days[0]
	d.WrittenTotal = w.Bytes
	d.Recent = &Written{Seconds: w.Age - from.Age, Bytes: w.Bytes - from.Bytes, Journal: w.Own - from.Own}
}
