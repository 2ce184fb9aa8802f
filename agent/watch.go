package agent

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"cistern/agent/clock"
	"cistern/agent/process"
	"cistern/agent/status"
	"cistern/gossip/human"
	"cistern/gossip/retry"
)

const (
	watchInterval = 5 * time.Second
	// nearlyFull is the share of max_bytes from which on the backlog is a warning.
	nearlyFull = 0.8
)

// watch updates the warnings and the LED at an interval, and logs new warnings. It also starts to drain streams that
// were set aside.
func (a *Agent) watch(ctx context.Context) error {
	for {
		a.outbox.Poll()
		a.flash.Measure()
		d := a.Status()
		a.board.Show(patternOf(d.Health))
		a.reports.check(d)
		a.heartbeat.Progress(process.PartWatch)
		if retry.Sleep(ctx, retry.UntilNext(watchInterval)) != nil {
			return nil
		}
	}
}

// checkWarnings updates the warnings from the status.
func (a *Agent) checkWarnings(d *status.Document) {
	h, s := a.health, &d.Storage
	h.Update(status.StoreLatched, s.Latched, "%s", s.LatchCause)
	isFull := s.Full || a.flash.IsFull()
	h.Update(status.DiskFullRefusing, isFull, "%s of %s", human.Bytes(s.UsedBytes), human.Bytes(s.MaxBytes))
	h.Update(status.DiskNearlyFull, !isFull && backlogShare(d) > nearlyFull,
		"records that are not drained take %.0f %% of %s", 100*backlogShare(d), human.Bytes(s.MaxBytes))
	h.Update(status.ClockUnset, d.Gateway.Clock == clock.Unset, "it shows %s", time.Now().UTC().Format(time.DateTime))
	h.Update(status.ClockUnsynced, d.Gateway.Clock == clock.Unsynced, "it shows %s", time.Now().UTC().Format(time.DateTime))
	zone := zoneWarning(&a.config.Uplink)
	h.Update(status.TimeZoneUnknown, zone != "", "%s", zone)
	h.Update(status.UplinkLosesLarge, a.outbox.LosesLarge(), "packets of 1,280 bytes got no answer, but small ones did")
	a.warnings.Warn(h, d)
	if sessions := a.sessionStore.Load(); sessions != nil {
		problem := sessions.Problem()
		h.Update(status.SessionsNotKept, problem != "", "%s", problem)
	}
	if a.retained != nil {
		problem := a.retained.Problem()
		h.Update(status.RetainedNotKept, problem != "", "%s", problem)
	}
	noInput, loop := inputWarning(&a.config), ""
	for _, src := range d.Sources {
		loop = cmp.Or(loop, src.Loop)
		if !src.Connected && src.Error != "" {
			noInput = src.Error
		}
		for _, s := range src.Subscriptions {
			if s.Error != "" {
				noInput = fmt.Sprintf("%s, topic %q: %s", src.URL, s.Filter, s.Error)
			}
		}
	}
	h.Update(status.SourceDown, noInput != "", "%s", noInput)
	h.Update(status.SourceLoop, loop != "", "%s", loop)
}

// backlogShare estimates the share of max_bytes that undrained records take. Drained records can be deleted.
func backlogShare(d *status.Document) float64 {
	var stored, waiting int64
	for _, s := range d.Streams {
		for _, p := range s.Partitions {
			stored += p.HighWatermark - p.StartOffset
			waiting += p.Backlog.Records
		}
	}
	if stored == 0 || d.Storage.MaxBytes == 0 {
		return 0
	}
	return float64(waiting) / float64(stored) * float64(d.Storage.UsedBytes) / float64(d.Storage.MaxBytes)
}
