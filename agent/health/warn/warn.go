package warn

import (
	"cmp"
	"time"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/drain"
	"cistern/bridge/drain/pace"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/base/incident"
)

const (
	// overAfter is how long an event must not recur to count as over. With the interval between checks, its warning
	// ends within 15 s.
	overAfter = 10 * time.Second
	// NoteTTL is how long a past event is shown. The hints mention this duration.
	NoteTTL = 24 * time.Hour
)

func (c *check) checkAll() {
	c.checkStore()
	c.checkDamage()
	c.checkSpace()
	c.checkDoubts()
	c.checkIncidents()
	c.checkBoard()
	c.checkRequests() // before other advice, of which a summary shows only the first
	c.checkUplink()
	c.checkDrain()
	c.checkPacing()
	c.checkGrowth()
	c.checkDuplicates()
	c.checkTimes()
	c.checkConfig()
	c.checkDevices()
	c.checkRoster()
	for _, b := range c.Bridges {
		c.checkBridge(&b)
	}
	c.checkCommands()
	if c.Site != nil {
		c.checkSite()
	}
}

// checkIncidents covers the events that leave no other state behind.
func (c *check) checkIncidents() {
	for _, v := range c.Violations {
		c.raise(api.AssertionFailed, "The rule %q was broken %s: %s.", v.Rule, times(v.Count), v.First)
	}
	for _, x := range c.Incidents {
		ago := human.Seconds(x.Seconds)
		switch {
		case x.Kind == incident.Panic:
			c.raise(api.AssertionFailed, "The log reported this %s ago: %s.", ago, x.Text)
		case x.Kind == incident.DiskDamage && c.Site == nil: // without a replica, it is a doubt
		case x.Seconds >= NoteTTL.Seconds():
		case x.Kind == incident.TornCommit:
			c.raise(api.RecentFault, "The journal's last commit was incomplete at startup. After a power cut this is normal, and its messages were not acknowledged. Otherwise replace the disk.")
		case x.Kind == incident.TaskFailed && x.Seconds < overAfter.Seconds():
			c.raise(api.TaskFailed, "The log reported this %s ago: %s.", ago, x.Text)
		default:
			c.raise(incidentCodes[x.Kind], "The log reported this %s ago: %s.", ago, x.Text)
		}
	}
}

var incidentCodes = map[incident.Kind]api.Code{
	incident.DiskDamage:     api.DiskDamaged,
	incident.Duplicates:     api.PossibleDuplicates,
	incident.StateLost:      api.StateLost,
	incident.MessagesMissed: api.StateLost,
	incident.UpstreamLoss:   api.RecentFault,
	incident.TaskFailed:     api.RecentFault,
}

// times returns "once" or "3 times".
func times(n int64) string {
	if n == 1 {
		return "once"
	}
	return human.Plural(n, "time")
}

func (c *check) checkConfig() {
	for _, fault := range c.ConfigFaults {
		c.raise(api.ConfigInvalid, "The local config has a problem: %s.", fault)
	}
	for _, section := range c.IneffectiveRules {
		c.raise(api.ConfigInvalid, "The ACL has a mistake at %s.", section)
	}
	c.when(len(c.OpenListeners) > 0, api.AnonymousListener, "No password is needed at %s.", human.Names(c.OpenListeners))
	c.when(c.WebUIError != "", api.SetupAdvice, "The web UI is off because %s. Set http in [status] to another address, and restart the gateway.", c.WebUIError)
	c.when(len(c.NeedsRestart) > 0, api.SetupAdvice, "The reload did not apply %s. Restart the gateway for that; its devices will reconnect.", human.Names(c.NeedsRestart))
	c.when(c.AwaitsSite, api.ListenerDown, "The gateway has yet to receive the site config and the users from the other gateways.")
	c.when(c.Refusal != "", api.ListenerDown, "The gateway admits no clients without the site config: %s. Correct the site config, or correct the local config and restart.", c.Refusal)

	s := cmp.Or(c.SiteConfig, new(api.SiteConfigState))
	r := cmp.Or(s.Rejected, new(configdata.Rejection))
	c.when(s.RollingOut, api.Maintenance, "Revision %d of the site config is being rolled out. It is rolled back unless it is committed in time.", s.Revision)
	c.when(r.Revision > 0 && !r.Committed && !s.RollingOut, api.RecentFault, "Revision %d of the site config was rolled back: %s.", r.Revision, r.Reason)
	c.when(s.Inherited, api.ConfigInvalid, "Revision %d of the site config predates the site, so the other gateways lack it. Run `cistern config edit` against this gateway and save, which applies it to all.", s.Revision)
	c.when(len(s.Ignored) > 0, api.ConfigInvalid, "This version ignores %s in the site config. Run `cistern config unset OPTION`, or `cistern config edit` for an option in a list.", human.Names(s.Ignored))
}

func (c *check) checkBridge(b *api.Bridge) {
	in := cmp.Or(b.Inbound, new(status.BridgeInbound))
	out := cmp.Or(b.Outbound, new(status.BridgeOutbound))
	switch {
	case !b.Connected && b.Error != "":
		c.raise(api.BridgeDown, "The bridge %s has no connection: %s.", b.Name, b.Error)
	case out.Limited == pace.ClosedBudget:
		c.raise(api.BridgeDown, "The bridge %s waits for tomorrow, because daily_bytes in [uplink] is used up.", b.Name)
	case out.Stalled != "":
		c.raise(api.BridgeDown, "The bridge %s can't send: %s.", b.Name, out.Stalled).after(failureGrace)
	}
	c.when(in.Loop != "", api.ConfigInvalid, "The broker %s. Set prefix in [uplink.mqtt] to topics that no bridge reads.", in.Loop)
	for _, f := range in.Subscriptions {
		c.when(f.Error != "", api.BridgeDown, "The subscription to %q at %s has failed: %s.", f.Filter, b.URL, f.Error)
	}
}

// commandsStalledSeconds is longer than a leader change takes, on site or upstream.
const commandsStalledSeconds = 20

// cannotReadCommands reports whether reading the command topic keeps failing although the upstream is reachable.
func (c *check) cannotReadCommands() bool {
	return c.Downlink != nil && c.Downlink.FailingSeconds >= commandsStalledSeconds && c.Uplink.State == status.UplinkUp
}

// checkRequests covers a [downlink] that is only for admin requests. Every SD card has one, so what the upstream does
// not provide for it is advice. checkDrain covers its receipts.
func (c *check) checkRequests() {
	if c.Downlink == nil || !c.Downlink.RequestsOnly {
		return
	}
	c.when(c.cannotReadCommands(), api.UpstreamAdvice, "The site can't be managed through Kafka: %s.", c.Downlink.Error)
	for _, f := range c.Uplink.Fallbacks {
		c.when(f.Name == drain.NoCommandOffset, api.UpstreamAdvice, "%s.", human.Capitalize(f.Detail))
	}
}

func (c *check) checkCommands() {
	s := cmp.Or(c.Downlink, new(status.Downlink))
	c.when(c.cannotReadCommands() && !s.RequestsOnly, api.CommandsStalled, "They can't be read from Kafka: %s.", s.Error)
	c.when(s.StalledSeconds >= commandsStalledSeconds, api.CommandsStalled, "They or their receipts can't be processed: %s.", s.Stalled)
	c.when(s.AwaitsTime, api.CommandsStalled, "The time is unknown, so they may have expired. Restore the uplink, or set the clock.")
	c.when(s.NameConflict, api.SiteConflict, "In the last hour, another site has also read the commands for %q. Change site in [gateway] at one of them.", c.Gateway.Site)

	isWithin := func(e *status.DownlinkEvent, d time.Duration) bool { return e != nil && e.AgeSeconds < d.Seconds() }
	if e := s.LastGap; isWithin(e, NoteTTL) {
		c.raise(api.CommandsUndelivered, "Some went missing in the last day: %s.", e.Text)
	}
	if e := s.LastHeldBack; isWithin(e, NoteTTL) {
		c.raise(api.CommandsUndelivered, "Some were held back in the last day because they may not be new, which is expected with a new site or disk: %s.", e.Text)
	}
	if e := s.LastRejection; isWithin(e, time.Hour) {
		c.raise(api.CommandsUndelivered, "In the last hour, the site rejected a command for %s.", e.Text)
	}
	if e := s.LastFailure; isWithin(e, time.Hour) {
		c.raise(api.CommandsUndelivered, "In the last hour, no device acknowledged a command for %s.", e.Text)
	}
}
