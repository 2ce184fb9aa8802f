package health

import (
	"cmp"
	"fmt"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/health/warn"
	"cistern/agent/host/clock"
)

// warn updates all warnings and adds the active ones to the status. See package warn for how to add a
// warning.
func (r *Reporter) warn(d *api.Document) {
	h := r.health
	r.updateGatewayWarnings(d)
	h.Update(api.UplinkLosesLarge, r.cfg.Upstream.DropsLargePackets(), "packets of 1,280 bytes got no response, but small ones did")
	if servers := r.cfg.Servers(); servers != nil {
		problem := servers.Sessions.Problem()
		h.Update(api.SessionsNotStored, problem != "", "%s", problem)
	}
	problem := r.cfg.Retained.Problem()
	h.Update(api.RetainedNotStored, problem != "", "%s", problem)
	warn.CheckBoard(h, d)
	warn.CheckSiteConfig(h, d.SiteConfig)
	warn.CheckDownlink(h, d)
	warn.CheckDevices(h, &d.MQTT)
	warn.CheckRoster(h, &d.MQTT, r.Roster)
	d.Health = h.Active()
}

// updateGatewayWarnings updates the warnings about the disk, the clock, the drain, the site and the sources.
func (r *Reporter) updateGatewayWarnings(d *api.Document) {
	h, s := r.health, &d.Storage
	h.Update(api.StoreFailed, s.Failed, "%s", s.FailureReason)
	h.Update(api.ClockUnset, d.Gateway.Clock == clock.Unset, "it shows %s", time.Now().UTC().Format(time.DateTime))
	h.Update(api.ClockUnsynced, d.Gateway.Clock == clock.Unsynced, "it shows %s", time.Now().UTC().Format(time.DateTime))
	zone := ZoneWarning(&r.config.Uplink)
	h.Update(api.TimeZoneUnknown, zone != "", "%s", zone)
	r.warnings.Warn(h, d)
	r.checkDisk(d)
	noInput, loop := InputWarning(r.config), ""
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
	h.Update(api.SourceDown, noInput != "", "%s", noInput)
	h.Update(api.SourceLoop, loop != "", "%s", loop)
}

// InputWarning returns a warning if the gateway has no way to receive records. A gateway in a site can always
// receive them from other gateways.
func InputWarning(c *config.Config) string {
	if len(c.MQTT.Listeners)+len(c.MQTT.Sources) > 0 || c.IsSite() {
		return ""
	}
	return "there is neither a listener nor an [[mqtt.source]]: no records come in"
}
