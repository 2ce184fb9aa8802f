package warn

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// Warner sets and clears the warnings that are derived from a Document. It keeps state across calls, because
// some warnings depend on how long a condition has lasted. The zero value is ready to use. It is safe for
// concurrent use.
type Warner struct {
	drainStopped atomic.Bool // result of Stopped

	mu     sync.Mutex
	stalls map[string]stall               // drain flows without progress, by partition and position
	stuck  map[metadata.PartitionID]int64 // see hasOutage; the values are the offsets up to which they are drained

	unbridgedSince time.Time // since when this gateway has been on standby with no other gateway connected
}

// Warn sets and clears the warnings for d.
func (w *Warner) Warn(h *Health, d *api.Document) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.checkDrain(h, d)
	checkLosses(h, d)
	checkPossibleDuplicates(h, d)
	checkIncidents(h, d)
	h.Update(api.AuditIncomplete, d.AuditError != "", "%s", d.AuditError)
	h.Update(api.PartitionOpenFailed, d.OpenError != "", "%s", d.OpenError)
	slow, gateways := slowDisks(d)
	h.Update(api.DiskSlow, len(slow) > 0, "%s", human.Names(slow))
	h.SetSubject(api.DiskSlow, api.Subject{About: gateways})
	if d.Site != nil {
		checkSite(h, d)
		checkPartitions(h, d)
	}
}

// CheckSiteConfig sets and clears the warnings about the site config. s may be nil.
func CheckSiteConfig(h *Health, s *api.SiteConfigState) {
	s = cmp.Or(s, new(api.SiteConfigState))
	r := cmp.Or(s.Rejected, new(configdata.Rejection))
	h.Update(api.SiteConfigRolledBack, r.Revision > 0 && !r.Committed && !s.RollingOut, "revision %d: %s", r.Revision, r.Reason)
	h.Update(api.SiteConfigInherited, s.Inherited, "revision %d", s.Revision)
	h.Update(api.OptionsIgnored, len(s.Ignored) > 0, "%s", human.Names(s.Ignored))
	h.Update(api.SiteConfigRollingOut, s.RollingOut, "revision %d", s.Revision)
}

// Thresholds for the downlink warnings, in seconds.
const (
	commandsFailingAfter = 20 // a leader change, local or upstream, takes less
	commandsFailedFor    = 3600
	commandsMissingFor   = 24 * 3600
)

// CheckDownlink sets and clears the warnings about commands from upstream.
func CheckDownlink(h *Health, d *api.Document) {
	s := cmp.Or(d.Downlink, new(status.Downlink))
	checkEvent := func(code api.Code, e *status.DownlinkEvent, seconds float64, prefix string) {
		e = cmp.Or(e, new(status.DownlinkEvent))
		h.Update(code, e.Text != "" && e.AgeSeconds < seconds, "%s%s", prefix, e.Text)
	}
	h.Update(api.CommandsNotRead, s.FailingSeconds >= commandsFailingAfter && d.Uplink.State == status.UplinkUp, "%s", s.Error)
	h.Update(api.CommandsStalled, s.StalledSeconds >= commandsFailingAfter, "%s", s.Stalled)
	h.Update(api.CommandsAwaitTime, s.AwaitsTime, "the clock is %s, and neither Kafka nor another gateway has reported the time", d.Gateway.Clock)
	h.Update(api.CommandsShared, s.NameConflict, "a gateway that is not part of this site reads the commands for %q too", d.Gateway.Site)
	checkEvent(api.CommandsMissing, s.LastGap, commandsMissingFor, "")
	checkEvent(api.CommandsHeldBack, s.LastHeldBack, commandsMissingFor, "")
	checkEvent(api.CommandsRejected, s.LastRejection, commandsFailedFor, human.Plural(s.Rejected, "command")+" so far; the last one, to ")
	checkEvent(api.CommandsUndelivered, s.LastFailure, commandsFailedFor, fmt.Sprintf("%s expired and %s unknown so far; the last one, to ", human.Count(s.Expired), human.Count(s.Unknown)))
}

// checkDLQ sets and clears the warning about dead-lettered records.
func checkDLQ(h *Health, d *api.Document) {
	var all []string
	q := cmp.Or(d.DLQ, &api.DLQ{})
	if q.Records > 0 {
		all = append(all, q.String())
	}
	if q.Problem != "" {
		all = append(all, "the dead-letter queue can't be opened: "+q.Problem)
	}
	updateSiteWide(h, api.DeadLettersQueued, all, d.Site.GatewaysWithDLQ())
}

// updateSiteWide sets and clears a warning that every gateway in a site shows if any of them has it. own holds
// this gateway's details. If own is empty, the warning is about the gateways in others.
func updateSiteWide(h *Health, code api.Code, own, others []string) {
	if len(own) > 0 {
		h.Set(code, "%s", strings.Join(own, "; "))
		others = nil
	} else {
		h.Update(code, len(others) > 0, "at %s", human.Names(others))
	}
	h.SetSubject(code, api.Subject{About: others})
}
