package api

import (
	"time"

	"cistern/firmware/hardware"
)

// Board describes the gateway's hardware, apart from its CPU and network.
type Board struct {
	hardware.Report
	DataOn    string     `json:"data_on,omitempty"`    // the disk that holds the data directory
	Problems  []string   `json:"problems,omitempty"`   // configured components that don't work
	Pattern   string     `json:"led,omitempty"`        // pattern of the status LED
	PowerFail *PowerFail `json:"power_fail,omitempty"` // the last power failure signaled on the power-fail line; nil if none
}

// PowerFail describes a shutdown caused by a power failure.
type PowerFail struct {
	At           time.Time `json:"at"`            // when the failure was signaled
	Clean        bool      `json:"clean"`         // all data was written before power was lost
	CleanSeconds float64   `json:"clean_seconds"` // from the signal until all data was written
}

// Hottest returns the highest temperature, or 0 if none is known.
func (b *Board) Hottest() (celsius float64) {
	for _, t := range b.Temperatures {
		celsius = max(celsius, t.Celsius)
	}
	return celsius
}
