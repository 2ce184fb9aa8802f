package warn

import (
	"cmp"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const (
	// scheduleGrace is the age that a backlog may reach while the uplink's schedule is closed.
	scheduleGrace = 24 * time.Hour
	// maxStall is how long a flow may make no progress while the upstream is responding.
	maxStall = 30 * time.Second
	// maxOpening is the time allowed for the requests that precede the first record. There are about ten, and
	// each takes 4 s on a busy radio link.
	maxOpening = 45 * time.Second
	// minOutage is how long the uplink must be down to count as an outage. Some upstreams reject a batch by
	// closing the connection, which causes a shorter interruption.
	minOutage = 15 * time.Second
	// slowBytes is a backlog size that even a slow uplink can send within one request timeout. With a larger
	// backlog, a single timeout does not raise a warning, because the next request is given more time.
	slowBytes = 64 << 10
	// failureGrace is how long a flow has to make progress after a failure.
	failureGrace = 10 * time.Second
)

// stall describes a drain flow that has records to send but is not advancing.
type stall struct {
	since   time.Time
	failed  time.Time // time of the first failure after since; zero if none
	stopped bool      // the warning stays active until the position changes
}

// checkDrain sets and clears the warnings about the uplink and the drain.
func (w *Warner) checkDrain(h *Health, d *api.Document) {
	now := h.now()
	u := &d.Uplink
	siteHasUplink := d.Site != nil && d.Site.HasUplink()
	down := u.State == status.UplinkDown || u.State == status.UplinkConnecting && now.Sub(u.Since) >= minOutage
	if u.State != status.UplinkStandby || siteHasUplink {
		w.unbridgedSince = time.Time{}
	} else { // no gateway holds the bridge connection
		w.unbridgedSince = cmp.Or(w.unbridgedSince, now)
		down = now.Sub(w.unbridgedSince) >= minOutage
	}
	h.Update(api.UplinkDown, w.hasOutage(d, down, siteHasUplink), "%s", uplinkError(u))
	h.Update(api.NoUplinkConfigured, u.State == status.UplinkNone && !siteHasUplink, "")
	h.Update(api.TopicsCreated, len(u.Created) > 0, "%s did not exist", human.Names(u.Created))
	h.Update(api.UpstreamTooOld, u.TooOld != "", "%s", u.TooOld)
	h.Update(api.UpstreamLimited, len(u.Fallbacks) > 0, "%s", u.FallbackNames())
	h.Update(api.UpstreamMayDrop, u.Drops != "", "%s", u.Drops)
	stopped := w.stoppedHere(d, now)
	w.drainStopped.Store(len(stopped) > 0)
	updateSiteWide(h, api.DrainStopped, stopped, d.Site.OthersAlive(func(m *api.Member) bool { return m.DrainStopped }))
	checkDLQ(h, d)
	checkTimestamps(h, d)
	checkClock(h, u)
	checkPacing(h, d)
	checkGrowth(h, d)
}

// hasOutage reports whether the failure of this gateway's uplink is holding up records. In a site another
// gateway takes over, but it notices that its own uplink has failed only when it sends. So for a partition
// that this gateway could not drain, the other gateway's uplink is trusted only once the partition has made
// progress.
func (w *Warner) hasOutage(d *api.Document, down, siteHasUplink bool) bool {
	before := w.stuck
	w.stuck = map[metadata.PartitionID]int64{}
	if !down {
		return false
	}
	for s, p := range d.Partitions() {
		if p.Backlog.Records == 0 || p.Paused {
			continue
		}
		done := p.HighWatermark - p.Backlog.Records
		doneBefore, wasStuck := before[s.ID(p)]
		if d.Drains(p) || wasStuck && done <= doneBefore {
			w.stuck[s.ID(p)] = max(done, doneBefore)
		}
	}
	return !siteHasUplink || len(w.stuck) > 0
}

// Stopped reports whether this gateway's drain was stopped for any partition in the latest document.
func (w *Warner) Stopped() bool { return w.drainStopped.Load() }

// uplinkError returns the reason why the upstream is unreachable, prefixed with the config section that holds
// its address.
func uplinkError(u *status.Uplink) string {
	reason := cmp.Or(u.LastError, "no response yet from "+human.Names(u.Brokers))
	if u.State == status.UplinkStandby {
		reason = "no gateway of the site is connected to " + human.Names(u.Brokers)
	}
	if u.Kind == "" {
		return reason
	}
	return fmt.Sprintf("[uplink.%s]: %s", u.Kind, reason)
}

// stoppedHere returns the partitions that this gateway can't drain although the upstream is responding,
// grouped by reason. Lack of progress alone is not enough, because a large batch takes minutes on a slow
// uplink.
func (w *Warner) stoppedHere(d *api.Document, now time.Time) []string {
	up := d.Uplink.State == status.UplinkUp
	outage := !up && now.Sub(d.Uplink.Since) >= minOutage
	maybeSlow := d.BacklogTotal().Bytes > slowBytes
	stalls := map[string]stall{}
	var stopped human.Groups
	for s, p := range d.Partitions() {
		name := s.ID(p).String()
		for _, f := range p.Flows {
			if !hasWork(&f, p.HighWatermark) {
				continue
			}
			key := fmt.Sprintf("%s %d", name, f.Position) // stays the same if the flow is split
			flow, known := w.stalls[key]
			if !known || outage {
				flow = stall{since: now}
			}
			flow.update(&f, now, up, maybeSlow)
			stalls[key] = flow
			if flow.stopped {
				stopped.Add(name, cmp.Or(f.Reason, "the upstream does not respond to the requests that precede the first record; if it has a quota for this gateway, raise it"))
			}
		}
	}
	w.stalls = stalls
	var all []string
	for reason, partitions := range stopped.All() {
		all = append(all, human.Names(partitions)+": "+reason)
	}
	return all[:min(len(all), human.MaxNames)]
}

// hasWork reports whether a flow has records to send, and neither pacing nor an operator
// holds them back.
//
// If a stopped flow's position is above the high watermark, the log has been replaced by an older one. New
// records then get offsets that the upstream already has, and can't be sent.
func hasWork(f *status.FlowStatus, highWatermark int64) bool {
	switch f.State {
	case status.DrainConnecting, status.DrainActive, status.DrainRetrying:
		return f.Lag > 0
	case status.DrainStopped:
		return f.Lag > 0 || f.Position > highWatermark
	}
	return false
}

// update sets s.stopped if the flow can't continue. up reports whether the upstream is responding, and
// maybeSlow whether a single failure could be due to a slow uplink.
func (s *stall) update(f *status.FlowStatus, now time.Time, up, maybeSlow bool) {
	if s.failed.IsZero() && f.FailedAt.After(s.since) {
		s.failed = f.FailedAt
	}
	stalled := up && now.Sub(s.since) >= maxStall
	if f.State == status.DrainStopped || stalled && s.hasFailed(f, now, maybeSlow) {
		s.stopped = true
	}
}

func (s *stall) hasFailed(f *status.FlowStatus, now time.Time, maybeSlow bool) bool {
	if s.failed.IsZero() { // without a failure, only a first attempt that hangs counts
		return f.State == status.DrainConnecting && f.FailedAt.IsZero() && now.Sub(s.since) >= maxOpening
	}
	repeated := f.FailedAt.After(s.failed)
	return repeated || !maybeSlow && now.Sub(s.failed) >= failureGrace
}

// checkPacing sets and clears the warnings about records that an operator, the daily budget or the
// schedule holds back.
func checkPacing(h *Health, d *api.Document) {
	var paused []string
	for s, p := range d.Partitions() {
		if p.Paused {
			paused = append(paused, s.ID(p).String())
		}
	}
	h.Update(api.DrainPaused, len(paused) > 0, "%s", human.Names(paused))
	p := cmp.Or(d.Uplink.Pacing, &status.Pacing{Open: true})
	backlog := d.BacklogTotal()
	h.Update(api.DailyBytesExhausted, p.IsBudgetSpent() && backlog.Records > 0, "%s of %s; %s in the backlog", human.Bytes(p.BytesToday), human.Bytes(p.DailyBytes), human.Plural(backlog.Records, "record"))
	old := time.Duration(backlog.OldestSeconds * float64(time.Second))
	outsideSchedule := !p.Open && !p.IsBudgetSpent() && len(p.Schedule) > 0
	h.Update(api.ScheduleClosed, outsideSchedule && old > scheduleGrace,
		"%s in the backlog, the oldest for %s", human.Plural(backlog.Records, "record"), human.Age(old))
}
