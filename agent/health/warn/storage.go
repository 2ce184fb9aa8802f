package warn

import (
	"cmp"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/flushtime"
	"cistern/gossip/base/human"
)

// diskGrace allows for an SD card's internal garbage collection.
const diskGrace = 3 * time.Second

func (c *check) checkStore() {
	s := &c.Storage
	c.when(s.Failed, api.StoreFailed, "A write has failed: %s.", s.FailureReason)
	c.when(c.OpenError != "", api.StoreFailed, "A partition can't be opened: %s.", c.OpenError)
	c.when(c.InMemory != "", api.DataVolatile, "%s is in memory, on %s, so a power cut erases it. %s", c.Gateway.Data, c.InMemory, OverlayHint)
	c.when(c.InContainer, api.DataVolatile, "%s will be deleted with its container. Mount a volume, such as `-v cistern:/data`.", c.Gateway.Data)
	c.when(s.RepackError != "", api.TaskFailed, "Repacking fails, so the disk can hold only a much smaller backlog: %s.", s.RepackError)
	c.when(c.AuditError != "", api.TaskFailed, "The audit log is incomplete: %s. The regular log has the missing entries.", c.AuditError)
	c.when(s.WriteBudgetThrottled, api.WriteBudgetExhausted, "The budget is %s a day (%s).", human.Bytes(s.DailyWriteBudget), s.WriteBudgetReason)
	c.when(c.Site == nil && s.FlushSeconds >= flushtime.Slow.Seconds(), api.DiskFailing, "A flush takes %.1f s.", s.FlushSeconds).after(diskGrace)
	for _, text := range s.Unreadable {
		if c.ownsBacklog() {
			c.raise(api.RecordsUnreadable, "There is a read error in %s. Check its contacts and power, or copy it with ddrescue.", text)
		} else if !s.Failed {
			c.raise(api.DiskFailing, "There is a read error in %s.", text)
		}
	}
}

// checkDamage covers the disk itself. checkLosses covers the records.
func (c *check) checkDamage() {
	damaged := c.Storage.Damaged
	repaired := cmp.Or(c.Site, new(api.Site)).Repaired
	if damaged+repaired != c.h.damage {
		c.h.damage = damaged + repaired
		c.h.damagedAt = c.now
	}
	if c.now.Sub(c.h.damagedAt) < NoteTTL {
		c.when(damaged > 0, api.DiskDamaged, "This has happened %s since the gateway started.", times(damaged))
		c.when(repaired > 0, api.DiskDamaged, "The gateway has restored %s from other replicas.", records(repaired))
	}
}

// OverlayHint says how to remove the usual reason for a data directory in memory.
const OverlayHint = "On a Raspberry Pi, run `sudo raspi-config nonint disable_overlayfs` and reboot."

// ownsBacklog reports whether the delivery of any record depends on this gateway's disk.
func (c *check) ownsBacklog() bool {
	for _, p := range c.Partitions() {
		isOwn := c.Site == nil || p.Leader == c.Gateway.Name || c.Drains(p)
		if isOwn && p.Backlog.Records > 0 && !c.Site.HasHandedOver(p) {
			return true
		}
	}
	return false
}

// A disk is nearly full if the backlog uses more than NearlyFull of the capacity, or will fill it within fullSoon
// seconds. In the latter case the warning ends only at fullSoonEnd, so that a forecast near the threshold does not flap.
const (
	NearlyFull  = 0.8
	fullSoon    = 24 * 3600
	fullSoonEnd = 30 * 3600
)

func (c *check) checkSpace() {
	s := &c.Storage
	var horizon int64 = fullSoon
	if has(c.h.active, api.DiskNearlyFull) {
		horizon = fullSoonEnd
	}
	isFullSoon := s.Forecast.Filling() && s.Forecast.Seconds < horizon
	switch {
	case c.DiskFull:
		c.raise(api.DiskFull, "The gateway uses %s of its %s, and the file system has %s free.", human.Bytes(s.UsedBytes), human.Bytes(s.MaxBytes), human.Bytes(s.FreeBytes))
	case s.BacklogFraction() <= NearlyFull && !isFullSoon:
	case s.CapacityBytes == 0:
		c.raise(api.DiskNearlyFull, "The file system has %s free, which leaves almost no space for a backlog.", human.Bytes(s.FreeBytes))
	default:
		c.raise(api.DiskNearlyFull, "The backlog uses %.0f %% of %s (%s).", 100*s.BacklogFraction(), human.Bytes(s.CapacityBytes), s.Forecast)
	}
}

func records(n int64) string { return human.Plural(n, "record") }
