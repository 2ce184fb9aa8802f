// Package hardware defines the plain data types that describe a board's sensors and disks. Package board
// reads the values. The types live in a separate package so that clients of the admin API do not have to link
// the GPIO drivers.
package hardware

// Report is the state of a board. Values that the board does not report are omitted. Its JSON encoding is
// read by scripts, both directly and as part of the gateway's status.
type Report struct {
	Model        string        `json:"model,omitempty"`
	Serial       string        `json:"serial,omitempty"`
	Temperatures []Temperature `json:"temperatures,omitempty"`
	Supply       *PowerSupply  `json:"supply,omitempty"` // nil if the voltage is not measured
	Disks        []Disk        `json:"disks"`

	BootID string  `json:"-"`
	Uptime float64 `json:"-"` // seconds since boot; unaffected by clock changes
}

// Temperature is the reading of one temperature sensor.
type Temperature struct {
	Zone    string  `json:"zone"` // for example "thermal_zone0"
	Type    string  `json:"type"` // for example "cpu-thermal"
	Celsius float64 `json:"celsius"`
}

// PowerSupply is the state of a Raspberry Pi's supply voltage.
type PowerSupply struct {
	UnderVoltage           bool `json:"under_voltage"`
	UnderVoltageSinceStart bool `json:"under_voltage_since_start"` // undervoltage has occurred since the agent started
}

// Disk is a block device, usually an SD card.
type Disk struct {
	Device string `json:"device"` // for example "mmcblk0" or "nvme0n1"
	Kind   string `json:"kind"`
	Bytes  int64  `json:"bytes"`
	Stick  bool   `json:"usb_stick,omitempty"` // removable USB device: a stick, or an SD card in a reader
	CID    string `json:"cid,omitempty"`       // the SD or eMMC card identification register
	Name   string `json:"name,omitempty"`
	Serial string `json:"serial,omitempty"`
	// LifeA and LifeB are the percentage of an eMMC's lifetime that has been used, for each of its two memory
	// types, rounded up to a multiple of 10. A value of 110 means that the lifetime has been exceeded, and 0
	// means unknown.
	LifeA  int    `json:"life_used_a_percent,omitempty"`
	LifeB  int    `json:"life_used_b_percent,omitempty"`
	PreEOL string `json:"pre_eol,omitempty"`
	// WriteProtected is set if the kernel rejects writes, either because the SD card's lock switch is on or
	// because the card has worn out and become read-only.
	WriteProtected bool  `json:"write_protected,omitempty"`
	BytesWritten   int64 `json:"bytes_written_since_boot"`
	// WrittenTotal is the total number of bytes written, and Recent covers the last one to two days of
	// uptime. Both are set by board.Wear.Count.
	WrittenTotal int64       `json:"bytes_written_counted,omitempty"`
	Recent       *WriteStats `json:"recent_writes,omitempty"`
}

// Kinds of disks.
const (
	SD    = "SD"
	EMMC  = "eMMC"
	Other = "other" // USB, NVMe, SATA, virtio
)

// Values for Disk.PreEOL, which reports how many of an eMMC's spare blocks are in use (pre_eol_info).
const (
	PreEOLNormal  = "normal"
	PreEOLWarning = "warning" // 80% used
	PreEOLUrgent  = "urgent"  // 90% used
)

// ID returns a stable identifier under which the disk's wear is recorded. It returns "" if the disk has
// neither a CID nor a serial number.
func (d *Disk) ID() string {
	switch {
	case d.CID != "":
		return "cid-" + d.CID
	case d.Serial != "":
		return "serial-" + d.Name + "-" + d.Serial
	}
	return ""
}

// IsLowEndurance reports whether the disk is low-endurance flash: an SD card, an eMMC or a USB stick.
func (d *Disk) IsLowEndurance() bool { return d.Kind == SD || d.Kind == EMMC || d.Stick }

// LifeUsed returns the greater of LifeA and LifeB.
func (d *Disk) LifeUsed() int { return max(d.LifeA, d.LifeB) }

// WriteStats is the amount of data written to a disk over a period of time.
type WriteStats struct {
	Seconds float64 `json:"seconds"` // length of the period, in uptime
	Bytes   int64   `json:"bytes"`
	Journal int64   `json:"journal_bytes"` // the portion of Bytes written by the journal
}

// PerDay extrapolates the write rate to bytes per day. It returns -1 if there is not enough data yet.
func (w *WriteStats) PerDay() float64 {
	if w == nil || w.Seconds < minSampleSeconds {
		return -1
	}
	return float64(w.Bytes) * secondsPerDay / w.Seconds
}

const (
	secondsPerDay = 24 * 60 * 60
	// minSampleSeconds is how long writes must be measured before PerDay returns an estimate. This keeps
	// the initial replication to a new gateway from triggering a warning.
	minSampleSeconds = secondsPerDay / 4
)
