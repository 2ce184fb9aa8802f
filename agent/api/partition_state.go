package api

import (
	"slices"

	"cistern/bridge/status"
)

// Complete sets each partition's state text and the time needed to drain its backlog, so that the CLI and the
// web UI show the same values. It removes halted partitions from the drain's rates, which are averages, and would
// stay above zero for a while.
func (d *Document) Complete() {
	var records, bytes float64 // per second, of the other partitions
	hasHalted := false
	for s, p := range d.Partitions() {
		if d.IsHalted(p) {
			hasHalted = hasHalted || p.RecordsPerSecond > 0
			p.RecordsPerSecond = 0
			p.BytesPerSecond = 0
		}
		records += p.RecordsPerSecond
		bytes += p.BytesPerSecond
		rate := p.RecordsPerSecond
		if p.Behind != nil {
			rate = 0
		}
		p.StateText = partitionState(d, s, p)
		p.SecondsLeft = TimeLeft(p.Backlog.Records, rate)
	}
	if hasHalted {
		d.Uplink.RecordsPerSecond = min(d.Uplink.RecordsPerSecond, records)
		d.Uplink.BytesPerSecond = min(d.Uplink.BytesPerSecond, bytes)
	}
}

// haltedStates lists the states in which a partition is not being drained.
var haltedStates = []string{status.DrainOff, status.DrainConnecting, status.DrainRetrying, status.DrainStopped, status.DrainPaused, status.DrainRepairing}

// IsHalted reports whether a partition's drain has stopped or is waiting for the uplink's scheduled hours.
func (d *Document) IsHalted(p *Partition) bool {
	pacing := d.Uplink.Pacing
	pacingClosed := pacing != nil && !pacing.Open
	return slices.Contains(haltedStates, p.State) || (p.State == status.DrainPaced && pacingClosed)
}

// TimeLeft returns the number of seconds needed to drain the current backlog, or nil if that is unknown.
func TimeLeft(records int64, perSecond float64) *float64 {
	seconds := 0.0
	if records > 0 {
		if perSecond == 0 {
			return nil
		}
		seconds = float64(records) / perSecond
	}
	return &seconds
}

func partitionState(d *Document, s *Stream, p *Partition) string {
	switch {
	case d.Site != nil && p.Leader == "":
		return "no leader"
	case p.Paused:
		return status.DrainPaused
	case d.Site != nil && p.Role == RoleFollower && p.State == "":
		return "follows " + p.Leader
	case d.Site != nil && p.Role == "":
		return "at " + p.Leader
	case s.SiteOnly && p.Reason == "":
		return "site only"
	case p.State != "":
		return p.State
	case p.Drainer != "" && p.Drainer != d.Gateway.Name:
		return "drained by " + p.Drainer
	case p.Reason != "":
		return "failed"
	}
	return "no uplink"
}
