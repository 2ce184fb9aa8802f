package api

import (
	"cmp"

	"cistern/gossip/base/human"
)

// Forecast is the time until a gateway's disk is full: until it rejects new records, or drops the oldest ones
// of streams with when_full = "drop_oldest". The zero value is ForecastUnknown.
type Forecast struct {
	State   ForecastState `json:"state"`
	Seconds int64         `json:"seconds,omitempty"` // 0 unless HasTime
}

// ForecastState says what Forecast.Seconds means. A state from a newer version is treated as ForecastUnknown.
type ForecastState string

// Forecast states.
const (
	ForecastUnknown ForecastState = "unknown" // in the first minute of traffic, and while repacking fails
	ForecastIdle    ForecastState = "idle"    // no records are arriving
	ForecastSteady  ForecastState = "steady"  // the backlog does not grow; Seconds is the longest outage that the disk could buffer
	ForecastFilling ForecastState = "filling" // the backlog grows, and fills the disk in Seconds
	ForecastFull    ForecastState = "full"
	// ForecastPresumed is ForecastFilling for a gateway that has stopped reporting, assuming that only its
	// uplink is down. Only package fleet sets it.
	ForecastPresumed ForecastState = "presumed"
)

// MaxForecastSeconds is the upper limit of Forecast.Seconds: 100 years.
const MaxForecastSeconds int64 = 100 * 365 * 24 * 3600

// HasTime reports whether Seconds is known. It is 0 for a full disk.
func (f Forecast) HasTime() bool { return f.State == ForecastSteady || f.Filling() }

// Filling reports whether the disk is full, or will be if nothing changes.
func (f Forecast) Filling() bool {
	return f.State == ForecastFilling || f.State == ForecastPresumed || f.State == ForecastFull
}

// Compare orders forecasts by urgency, the most urgent first.
func (f Forecast) Compare(other Forecast) int {
	return cmp.Or(cmp.Compare(f.rank(), other.rank()), cmp.Compare(f.Seconds, other.Seconds))
}

func (f Forecast) rank() int {
	switch {
	case f.State == ForecastFull:
		return 0
	case f.Filling():
		return 1
	case f.State == ForecastSteady:
		return 2
	case f.State == ForecastIdle:
		return 4
	}
	return 3
}

// String returns the forecast in human-readable form, such as "disk full in about 14 months".
func (f Forecast) String() string {
	switch f.State {
	case ForecastIdle:
		return "no records are arriving"
	case ForecastSteady:
		return "could buffer " + human.About(f.Seconds)
	case ForecastFilling:
		return "disk full in " + human.About(f.Seconds)
	case ForecastFull:
		return "disk full"
	case ForecastPresumed:
		if f.Seconds == 0 {
			return "disk may be full"
		}
		return "disk may be full in " + human.About(f.Seconds)
	}
	return "time until full is unknown"
}

// Short returns the forecast for a table cell, such as "14 months" or "full in 3 days". It is "-" unless HasTime.
// A question mark stands for ForecastPresumed.
func (f Forecast) Short() string {
	if !f.HasTime() {
		return "-"
	}
	text := human.Roughly(f.Seconds)
	if f.Filling() {
		text = "full in " + text
	}
	if f.Filling() && f.Seconds == 0 {
		text = "full"
	}
	if f.State == ForecastPresumed {
		text += "?"
	}
	return text
}
