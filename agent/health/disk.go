package health

import (
	"fmt"
	"slices"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// A warning is raised if the backlog uses more than nearlyFull of the capacity, or will fill it within
// fullSoon seconds. In the latter case it clears only at fullSoonEnd, so that a forecast near the threshold
// does not flap.
const (
	nearlyFull  = 0.8
	fullSoon    = 24 * 3600
	fullSoonEnd = 30 * 3600
)

// droppingSeconds is how long after a drop a draining gateway still counts as dropping.
const droppingSeconds = 120

// usage returns the store's usage, with the capacity reduced to the point where the first record is rejected.
// The heaviest senders are rejected once only the quota reserve is left, which on a large disk is months
// before it is completely full.
func (r *Reporter) usage() segstore.Usage {
	u := r.store.Usage()
	if !r.dropsOnly() {
		u.CapacityBytes = max(0, u.CapacityBytes-r.cfg.DiskQuota.Reserve())
	}
	return u
}

// dropsOnly reports whether records to be drained have arrived, and all of them are in streams that drop
// rather than reject when full.
func (r *Reporter) dropsOnly() bool {
	drops := false
	for _, log := range r.store.Logs() {
		c, _ := r.store.Stream(log.Partition().Stream)
		if !c.Drains() || metadata.IsReserved(c.Name) || log.EndOffset() == 0 {
			continue
		}
		if c.WhenFull == metadata.Reject {
			return false
		}
		drops = true
	}
	return drops
}

// checkDisk sets d.Storage.Forecast, and updates the warnings about disk space. The uplink's warnings must be
// up to date.
func (r *Reporter) checkDisk(d *api.Document) {
	h, s := r.health, &d.Storage
	warnings := h.Active()
	active := func(code api.Code) bool {
		return slices.ContainsFunc(warnings, func(w api.ActiveWarning) bool { return w.Code == code })
	}
	stalled := active(api.UplinkDown) || active(api.NoUplinkConfigured)
	rejecting := s.Full || r.cfg.DiskQuota.IsFull()
	lowSpace := s.BacklogFraction() > nearlyFull
	switch {
	case rejecting, s.BacklogFraction() == 1, lowSpace && dropping(d, stalled):
		s.Forecast = api.Forecast{State: api.ForecastFull}
	case s.RepackError != "": // Usage assumes repacking, without which a trickle takes a hundred times the space
		s.Forecast = api.Forecast{State: api.ForecastUnknown}
	default:
		s.Forecast = r.forecaster.forecast(stalled)
	}

	var horizon int64 = fullSoon
	if active(api.DiskNearlyFull) {
		horizon = fullSoonEnd
	}
	soon := s.Forecast.Filling() && s.Forecast.Seconds < horizon
	detail := fmt.Sprintf("the backlog uses %.0f %% of %s; %s", 100*s.BacklogFraction(), human.Bytes(s.CapacityBytes), s.Forecast)
	if s.CapacityBytes == 0 {
		detail = fmt.Sprintf("the file system has %s free, which leaves almost no space for a backlog", human.Bytes(s.FreeBytes))
	}
	h.Update(api.DiskNearlyFull, !rejecting && (lowSpace || soon), "%s", detail)
	h.Update(api.DiskFull, rejecting, "%s of %s are used, and the file system has %s free", human.Bytes(s.UsedBytes), human.Bytes(s.MaxBytes), human.Bytes(s.FreeBytes))
	h.Update(api.RepackFailing, s.RepackError != "", "%s", s.RepackError)
}

// dropping reports whether the gateway is dropping undrained records. Each drop frees a whole file, which
// lasts for days at a low rate, so during an outage any drop from the current backlog counts.
func dropping(d *api.Document, stalled bool) bool {
	for _, p := range d.Partitions() {
		recent := p.DroppedSeconds < droppingSeconds
		inThisOutage := stalled && p.DroppedSeconds < p.Backlog.OldestSeconds
		if p.Dropped > 0 && (recent || inThisOutage) {
			return true
		}
	}
	return false
}
