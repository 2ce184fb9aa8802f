package board

import (
	"cistern/firmware/hardware"
)

// These types are declared in package hardware, which clients of the admin API import.
type (
	Disk        = hardware.Disk
	Report      = hardware.Report
	Supply      = hardware.Supply
	Temperature = hardware.Temperature
	Written     = hardware.Written
)

// Kinds of disks, and the use of an eMMC's spare blocks. See package hardware.
const (
	SD            = hardware.SD
	EMMC          = hardware.EMMC
	Other         = hardware.Other
	PreEOLNormal  = hardware.PreEOLNormal
	PreEOLWarning = hardware.PreEOLWarning
	PreEOLUrgent  = hardware.PreEOLUrgent
)
