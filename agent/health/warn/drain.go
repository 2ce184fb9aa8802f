package warn

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/bridge/drain"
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

func (c *check) checkUplink() {
	u := &c.Uplink
	siteHasUplink := c.Site != nil && c.Site.HasUplink()
	down := u.State == status.UplinkDown || (u.State == status.UplinkConnecting && c.now.Sub(u.Since) >= minOutage)
	switch {
	case !c.hasOutage(down, siteHasUplink):
	case u.LastError == "":
		c.raise(api.UplinkDown, "There is no connection to %s yet.", human.Names(u.Brokers))
	default:
		c.raise(api.UplinkDown, "The last attempt failed: %s.", u.LastError)
	}
	hasOnlyBridges := len(c.Bridges) > 0 && !slices.ContainsFunc(c.Streams, func(s api.Stream) bool { return !s.SiteOnly })
	c.when(u.State == status.UplinkNone && !siteHasUplink && !hasOnlyBridges, api.NoUplinkConfigured, "")
	c.when(u.Drops != "", api.UpstreamAdvice, "The broker may drop records that it has acknowledged: %s. Check its ACL, and give subscribers persistent sessions.", u.Drops)
	c.when(u.ReadQuota != "", api.UpstreamAdvice, "%s.", u.ReadQuota)
	c.when(u.TooOld != "", api.UpstreamAdvice, "Upgrade to Kafka 2.8 or later if you can, because %s.", u.TooOld)
	c.when(len(u.Fallbacks) > 0, api.UpstreamAdvice, "It lacks features, as is usual with hosted services. `cistern drain --node %s` explains the fallbacks: %s.", c.Gateway.Name, u.FallbackNames())
	c.when(len(u.Created) > 0, api.UpstreamAdvice, "The gateway has created topics with unlimited retention: %s. Set retention.bytes before the brokers' disks fill up.", human.Names(u.Created))
	for _, sentence := range u.Misplaced {
		c.raise(api.UpstreamAdvice, "%s", sentence)
	}
	c.when(c.ReportError != "", api.UpstreamAdvice, "It rejects the gateway's reports, which `cistern fleet` and `cistern verify` need: %s.", c.ReportError)
	c.when(c.SmallPackets, api.UpstreamAdvice, "The uplink drops large packets, so the gateway sends small ones. Lower the MTU of the modem's interface.")
}

// hasOutage reports whether the failure of this gateway's uplink is holding up records. In a site another
// gateway takes over, but it notices that its own uplink has failed only when it sends. So for a partition
// that this gateway could not drain, the other gateway's uplink is trusted only once the partition has made
// progress.
func (c *check) hasOutage(down, siteHasUplink bool) bool {
	before := c.h.stuck
	c.h.stuck = map[metadata.PartitionID]int64{}
	if !down {
		return false
	}
	for s, p := range c.Partitions() {
		if p.Backlog.Records == 0 || p.Paused || c.Site.HasHandedOver(p) {
			continue
		}
		done := p.HighWatermark + p.MaybeAcked - p.Backlog.Records
		doneBefore, wasStuck := before[s.ID(p)]
		if c.Drains(p) || (wasStuck && done <= doneBefore) {
			c.h.stuck[s.ID(p)] = max(done, doneBefore)
		}
	}
	return !siteHasUplink || len(c.h.stuck) > 0
}

// checkDrain covers the partitions that this gateway can't drain although the upstream is responding. Lack of
// progress alone is not enough, because a large batch takes minutes on a slow uplink.
func (c *check) checkDrain() {
	now := c.now
	up := c.Uplink.State == status.UplinkUp
	outage := !up && now.Sub(c.Uplink.Since) >= minOutage
	maybeSlow := c.BacklogTotal().Bytes > slowBytes
	stalls := map[string]stall{}
	var stopped, blocked human.Groups
	for s, p := range c.Partitions() {
		name := s.ID(p).String()
		for _, f := range p.Flows {
			if !hasWork(&f, p.HighWatermark) {
				if f.State == status.DrainStopped { // for example by a deleted topic, whose records it would resend
					blocked.Add(name, f.Reason)
				}
				continue
			}
			key := fmt.Sprintf("%s %d", name, f.Position) // stays the same if the flow is split
			flow, known := c.h.stalls[key]
			if !known || outage {
				flow = stall{since: now}
			}
			flow.update(&f, now, up, maybeSlow)
			stalls[key] = flow
			if !flow.stopped {
				continue
			}
			reason := cmp.Or(f.Reason, "Kafka does not respond to the requests that precede the first record; if it has a quota for this gateway, raise it")
			if s.Internal {
				c.raise(api.UpstreamAdvice, "Changes through Kafka get no receipt: %s. `cistern check` lists all that the topic lacks.", reason)
			} else {
				stopped.Add(name, reason)
			}
		}
	}
	c.h.stalls = stalls
	for reason, partitions := range stopped.All() {
		c.raise(api.DrainStopped, "The records of %s can't be sent: %s.", human.Names(partitions), reason)
	}
	for reason, partitions := range blocked.All() {
		c.raise(api.UpstreamAdvice, "The next records of %s will have to wait: %s.", human.Names(partitions), reason)
	}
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
	if f.State == status.DrainStopped || (stalled && s.hasFailed(f, now, maybeSlow)) {
		s.stopped = true
	}
}

func (s *stall) hasFailed(f *status.FlowStatus, now time.Time, maybeSlow bool) bool {
	if s.failed.IsZero() { // without a failure, only a first attempt that hangs counts
		return f.State == status.DrainConnecting && f.FailedAt.IsZero() && now.Sub(s.since) >= maxOpening
	}
	repeated := f.FailedAt.After(s.failed)
	return repeated || (!maybeSlow && now.Sub(s.failed) >= failureGrace)
}

// checkPacing covers the records that an operator, the daily budget or the schedule holds back.
func (c *check) checkPacing() {
	var paused []string
	for s, p := range c.Partitions() {
		if p.Paused && !c.Site.HasHandedOver(p) {
			paused = append(paused, s.ID(p).String())
		}
	}
	c.when(len(paused) > 0, api.DrainPaused, "The records of %s are accumulating on disk.", human.Names(paused))
	switch p, backlog := c.Uplink.Pacing, c.BacklogTotal(); {
	case p == nil || backlog.Records == 0:
	case p.IsBudgetSpent():
		c.raise(api.FallingBehind, "The %s of daily_bytes in [uplink] are used up until midnight, local time.", human.Bytes(p.DailyBytes))
	case !p.Open && len(p.Schedule) > 0 && backlog.OldestSeconds > scheduleGrace.Seconds():
		c.raise(api.FallingBehind, "The oldest record has waited for %s. The schedule in [uplink] is too short, or the uplink is down during its hours.", human.Seconds(backlog.OldestSeconds))
	}
}

var doubtTexts = map[status.DoubtReason]string{
	drain.DoubtUnknown:   "The gateway could not find out what the upstream had.",
	drain.DoubtOrphaned:  "That is the end of an orphaned log.",
	drain.DoubtResent:    "Kafka had lost that range, so it was sent again after newer records.",
	drain.DoubtRecreated: "The topic was deleted and recreated at that time.",
}

func (c *check) checkDuplicates() {
	for _, r := range c.PossibleDuplicates.Ranges {
		c.raise(api.PossibleDuplicates, "This concerns up to %s of %s/%d from offset %d on. %s", records(r.Records()), metadata.Origin(r.Stream), r.Partition, r.First, doubtTexts[r.Doubt])
	}
	unlisted := c.PossibleDuplicates.Unlisted
	c.when(unlisted > 0, api.PossibleDuplicates, "It also concerns up to %s.", human.Plural(unlisted, "earlier record"))
}
