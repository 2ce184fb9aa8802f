package api

import (
	"time"

	"cistern/firmware/hardware"
)

// Board describes the hardware of the gateway, without processor and network.
type Board struct {
	hardware.Report
	DataOn    string     `json:"data_on,omitempty"`    // the disk that has the data folder
	Problems  []string   `json:"problems,omitempty"`   // configured parts that don't work
	Pattern   string     `json:"led,omitempty"`        // pattern of the status LED
	PowerFail *PowerFail `json:"power_fail,omitempty"` // the last one that the power-fail line reported; nil if there was none
}

// PowerFail describes a stop because of a power failure.
type PowerFail struct {
	At           time.Time `json:"at"`            // time of the report
	Clean        bool      `json:"clean"`         // all data was written before the power was gone
	CleanSeconds float64   `json:"clean_seconds"` // from the report until all data was written
}

// Hottest returns the highest temperature, or 0 if none is known.
func (b *Board) Hottest() (celsius float64) {
	for _, t := range b.Temperatures {
		celsius = max(celsius, t.Celsius)
	}
	return celsius
}
