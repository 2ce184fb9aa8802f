package health

import (
	"cistern/agent/api"
	"cistern/agent/health/warn"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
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

// isFull reports whether records are rejected for lack of space.
func (r *Reporter) isFull(s *api.Storage) bool { return s.Full || r.cfg.DiskQuota.IsFull() }

// forecast returns d.Storage.Forecast.
func (r *Reporter) forecast(d *api.Document) api.Forecast {
	s := &d.Storage
	isOffline := d.Uplink.State == status.UplinkDown || d.Uplink.State == status.UplinkNone
	hasOtherUplink := d.Site != nil && d.Site.HasUplink()
	isStillDown := d.Uplink.State != status.UplinkUp && r.health.HasOwn(api.UplinkDown)
	stalled := (isOffline && !hasOtherUplink) || isStillDown
	switch {
	case r.isFull(s), s.BacklogFraction() == 1, s.BacklogFraction() > warn.NearlyFull && dropping(d, stalled):
		return api.Forecast{State: api.ForecastFull}
	case s.RepackError != "": // Usage assumes repacking, without which a trickle takes a hundred times the space
		return api.Forecast{State: api.ForecastUnknown}
	}
	return r.forecaster.forecast(stalled)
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
