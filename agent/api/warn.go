package api

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/agent/config/siteconfig"
	"cistern/agent/rollout/upgrade"
	"cistern/bridge/downlink"
	"cistern/bridge/drain"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

const namesMax = 5 // in the detail of a warning

// Warner sets and clears the warnings that follow from a Document. It remembers earlier documents,
// since some warnings need to know how long a state has lasted. The zero value is ready. It allows
// concurrent calls.
type Warner struct {
	drainStopped atomic.Bool // result of Stopped

	mu     sync.Mutex
	stalls map[string]stall               // drain flows without progress, by partition and position
	stuck  map[metadata.PartitionID]int64 // see hasOutage; the values are the offsets up to which they are drained

	unbridgedSince time.Time // since when this gateway is on standby, and no other one is connected
}

// Warn sets and clears the warnings for d.
func (w *Warner) Warn(h *Health, d *Document) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.warnOfDrain(h, d)
	warnOfLost(h, d)
	warnOfUnproven(h, d)
	warnOfIncidents(h, d)
	h.Update(AuditIncomplete, d.AuditError != "", "%s", d.AuditError)
	h.Update(PartitionUnopened, d.OpenError != "", "%s", d.OpenError)
	slow, gateways := d.slowCards()
	h.Update(CardSlow, len(slow) > 0, "%s", joinNames(slow))
	h.SetSubject(CardSlow, Subject{About: gateways})
	if d.Site != nil {
		warnOfSite(h, d)
		warnOfPartitions(h, d)
	}
}

// joinNames returns the first namesMax names, and the number of the others.
func joinNames(names []string) string {
	switch n := len(names); {
	case n == 0:
		return "none"
	case n > namesMax:
		return fmt.Sprintf("%s and %d more", strings.Join(names[:namesMax], ", "), n-namesMax)
	}
	return strings.Join(names, ", ")
}

// WarnOfSettings sets and clears the warnings about the site's settings. s may be nil.
func WarnOfSettings(h *Health, s *SettingsState) {
	s = cmp.Or(s, new(SettingsState))
	r := cmp.Or(s.Refused, new(siteconfig.Refusal))
	h.Update(SettingsRefused, r.Confirmed, "revision %d: %s", r.Revision, r.Reason)
	h.Update(SettingsTakenBack, r.Revision > 0 && !r.Confirmed && !s.Trial, "revision %d: %s", r.Revision, r.Reason)
	h.Update(SettingsInherited, s.IsInherited, "revision %d", s.Revision)
	h.Update(OptionsIgnored, len(s.Ignored) > 0, "%s", joinNames(s.Ignored))
	h.Update(SettingsOnTrial, s.Trial, "revision %d", s.Revision)
}

// Times of the warnings about the downlink, in seconds.
const (
	commandsFailingAfter = 20 // a change of leaders, here or upstream, takes less
	commandsFailedFor    = 3600
	commandsMissingFor   = 24 * 3600
)

// WarnOfDownlink sets and clears the warnings about commands from upstream.
func WarnOfDownlink(h *Health, d *Document) {
	s := cmp.Or(d.Downlink, new(downlink.Status))
	warnOfEvent := func(code Code, e *downlink.Event, seconds float64, prefix string) {
		e = cmp.Or(e, new(downlink.Event))
		h.Update(code, e.Text != "" && e.AgeSeconds < seconds, "%s%s", prefix, e.Text)
	}
	h.Update(CommandsNotRead, s.FailingSeconds >= commandsFailingAfter && d.Uplink.State == drain.UplinkUp, "%s", s.Error)
	h.Update(CommandsStalled, s.StalledSeconds >= commandsFailingAfter, "%s", s.Stalled)
	h.Update(CommandsAwaitTime, s.AwaitsTime, "the clock is %s, and neither Kafka nor another gateway has reported the time", d.Gateway.Clock)
	h.Update(CommandsShared, s.HasNamesake, "a gateway that is not part of this site reads the commands for %q too", d.Gateway.Site)
	warnOfEvent(CommandsMissing, s.LastGap, commandsMissingFor, "")
	warnOfEvent(CommandsHeldBack, s.LastHeldBack, commandsMissingFor, "")
	warnOfEvent(CommandsRejected, s.LastRejection, commandsFailedFor, human.Plural(s.Rejected, "command")+" so far; the last one, to ")
	warnOfEvent(CommandsUndelivered, s.LastFailure, commandsFailedFor, fmt.Sprintf("%s expired and %s unknown so far; the last one, to ", human.Count(s.Expired), human.Count(s.Unknown)))
}

// WarnOfUpdate sets and clears the warnings about the last update.
func WarnOfUpdate(h *Health, last upgrade.Attempt) {
	h.Update(UpdateOnTrial, last.Result == upgrade.Trying, "version %s", last.Version)
	h.Update(UpdateRolledBack, last.Result == upgrade.RolledBack, "version %s: %s", last.Version, last.Why)
}

// warnOfQuarantine sets and clears the warning about quarantined records.
func warnOfQuarantine(h *Health, d *Document) {
	var all []string
	q := cmp.Or(d.Quarantine, &Quarantine{})
	if q.Records > 0 {
		all = append(all, q.String())
	}
	if q.Problem != "" {
		all = append(all, "the quarantine can't be opened: "+q.Problem)
	}
	warnOfOthers(h, Quarantined, all, d.Site.GatewaysWithQuarantine())
}

// warnOfOthers sets and clears a warning that all gateways of a site have if one has it. own has the details of this gateway.
// Without any, the warning is about the other gateways that have it.
func warnOfOthers(h *Health, code Code, own, others []string) {
	if len(own) > 0 {
		h.Set(code, "%s", strings.Join(own, "; "))
		others = nil
	} else {
		h.Update(code, len(others) > 0, "at %s", joinNames(others))
	}
	h.SetSubject(code, Subject{About: others})
}
