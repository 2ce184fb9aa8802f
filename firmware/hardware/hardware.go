// Package hardware has the plain data types that describe a board's sensors and disks. Package board reads the values. They are
// declared here so that clients of the admin API don't have to link the GPIO drivers.
package hardware

// Report is the state of a board. Values that the board does not report are left out.
// Scripts read its JSON, also as a part of the gateway's status.
type Report struct {
	Model        string        `json:"model,omitempty"`
	Serial       string        `json:"serial,omitempty"`
	Temperatures []Temperature `json:"temperatures,omitempty"`
	Supply       *Supply       `json:"supply,omitempty"` // nil if the voltage is not measured
	Disks        []Disk        `json:"disks"`

	BootID string  `json:"-"`
	Uptime float64 `json:"-"` // seconds since boot; setting the clock does not change it
}

// Temperature is one sensor.
type Temperature struct {
	Zone    string  `json:"zone"` // thermal_zone0
	Type    string  `json:"type"` // cpu-thermal
	Celsius float64 `json:"celsius"`
}

// Supply is the state of a Raspberry Pi's supply voltage.
type Supply struct {
	UnderVoltage           bool `json:"under_voltage"`
	UnderVoltageSinceStart bool `json:"under_voltage_since_start"` // since the agent was started
}

// Disk is a block device, usually the card.
type Disk struct {
	Device string `json:"device"` // mmcblk0, nvme0n1
	Kind   string `json:"kind"`
	Bytes  int64  `json:"bytes"`
	Stick  bool   `json:"usb_stick,omitempty"` // removable and on USB: a stick, or a card in a reader
	CID    string `json:"cid,omitempty"`       // the card's identification register
	Name   string `json:"name,omitempty"`
	Serial string `json:"serial,omitempty"`
	// LifeA and LifeB are how much of its life an eMMC has used, for its two kinds of
	// memory, rounded up to tens. 110 is more than its life; 0 is unknown.
	LifeA  int    `json:"life_used_a_percent,omitempty"`
	LifeB  int    `json:"life_used_b_percent,omitempty"`
	PreEOL string `json:"pre_eol,omitempty"`
	// WriteProtected: the kernel refuses writes. The card's lock is on, or the card is
	// worn out and has become read-only.
	WriteProtected bool  `json:"write_protected,omitempty"`
	BytesWritten   int64 `json:"bytes_written_since_boot"`
	// WrittenTotal is the total, and Recent has the bytes of the last one to two days of
	// running. board.Wear.Count sets both.
	WrittenTotal int64    `json:"bytes_written_counted,omitempty"`
	Recent       *Written `json:"recent_writes,omitempty"`
}

// Kinds of disks.
const (
	SD    = "SD"
	EMMC  = "eMMC"
	Other = "other" // USB, NVMe, SATA, virtio
)

// Use of an eMMC's spare blocks (pre_eol_info).
const (
	PreEOLNormal  = "normal"
	PreEOLWarning = "warning" // 80 % are used
	PreEOLUrgent  = "urgent"  // 90 % are used
)

// ID returns a name that never changes, for the records of its wear. It is "" if the disk
// has neither a CID nor a serial number.
func (d *Disk) ID() string {
	switch {
	case d.CID != "":
		return "cid-" + d.CID
	case d.Serial != "":
		return "serial-" + d.Name + "-" + d.Serial
	}
	return ""
}

// IsLowEndurance reports whether the disk is flash of little endurance: an SD card, an eMMC or a USB stick.
func (d *Disk) IsLowEndurance() bool { return d.Kind == SD || d.Kind == EMMC || d.Stick }

// LifeUsed returns the greater of LifeA and LifeB.
func (d *Disk) LifeUsed() int { return max(d.LifeA, d.LifeB) }

// Written is how much was written to a disk.
type Written struct {
	Seconds float64 `json:"seconds"` // of running
	Bytes   int64   `json:"bytes"`
	Journal int64   `json:"journal_bytes"` // the journal's part of Bytes
}

// PerDay returns the bytes per day at this rate, and -1 while it is unknown.
func (w *Written) PerDay() float64 {
	if w == nil || w.Seconds < minProject {
		return -1
	}
	return float64(w.Bytes) * daySeconds / w.Seconds
}

const (
	daySeconds = 24 * 60 * 60
	// minProject is how long a disk must be counted before PerDay is known. An import, or
	// the first replicas of a new gateway, should cause no warning.
	minProject = daySeconds / 4
)
