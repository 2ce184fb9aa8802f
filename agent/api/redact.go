package api

import (
	"slices"
	"strings"

	"cistern/agent/config/configdata"
	"cistern/bridge/status"
)

// redacted replaces a text that may name a client ID, a user or a topic.
const redacted = "`cistern status` shows the details"

// namesTopics reports whether the errors of this kind of upstream may name the MQTT topic of a record.
func namesTopics(upstream string) bool { return upstream == "mqtt" }

// WithoutPayloads returns a copy of d that quotes no payload.
func (d *Document) WithoutPayloads() *Document {
	d = new(*d)
	d.IgnoredTimes = allEdited(d.IgnoredTimes, func(t *status.IgnoredTimes) { t.Example = nil })
	return d
}

// WithoutDevices returns a copy of d without client IDs, user names, topics and payloads, for clients that may not read
// all topics. Knowing a client ID is enough to disrupt its device.
func (d *Document) WithoutDevices() *Document {
	d = d.WithoutPayloads()
	for _, w := range d.Health {
		if w.Device != "" && w.Severity != Info && strings.HasPrefix(d.Summary.Headline, w.Device+" ") {
			d.Summary.Headline = "A device has a problem."
			d.Summary.Text = d.Summary.Headline + " " + d.Summary.Safety
		}
	}
	d.Health = redactWarnings(d.Health, d.Uplink.Kind)
	d.MQTT.Problems = nil
	d.LastReports = nil
	d.Violations = nil
	d.Site = edited(d.Site, func(s *Site) {
		s.UsersUnsigned = nil
		s.UsersIgnored = nil
	})
	d.Downlink = edited(d.Downlink, func(l *status.Downlink) {
		l.LastRejection = nil
		l.LastFailure = nil
		l.LastHeldBack = nil
	})
	d.DLQ = edited(d.DLQ, func(q *DLQ) {
		redact(&q.Key, &q.Reason)
		q.Reasons = allEdited(q.Reasons, func(r *Rejection) { redact(&r.Detail) })
		q.Retries = allEdited(q.Retries, func(r *Retry) { redact(&r.Error) })
	})
	d.Rejected = edited(d.Rejected, func(r *Rejected) { redact(&r.Client, &r.Topic, &r.Reason) })
	d.Bridges = allEdited(d.Bridges, func(b *Bridge) {
		redact(&b.Error)
		b.Outbound = edited(b.Outbound, func(out *status.BridgeOutbound) { redact(&out.Stalled) })
		b.Inbound = edited(b.Inbound, func(in *status.BridgeInbound) {
			redact(&in.LastRejected)
			in.Subscriptions = allEdited(in.Subscriptions, func(s *status.BridgeSubscription) { redact(&s.Filter) })
		})
	})
	d.SiteConfig = edited(d.SiteConfig, func(c *SiteConfigState) {
		c.Rejected = edited(c.Rejected, func(r *configdata.Rejection) { redact(&r.Reason) })
		c.Changes = allEdited(c.Changes, redactOutcome)
		c.UserChanges = allEdited(c.UserChanges, redactOutcome)
	})
	if namesTopics(d.Uplink.Kind) {
		redact(&d.Uplink.LastError, &d.Uplink.Drops)
		d.Streams = allEdited(d.Streams, func(s *Stream) { s.Partitions = allEdited(s.Partitions, redactDrain) })
	}
	return d
}

// WithoutDevices is like [Document.WithoutDevices].
func (r *Report) WithoutDevices() *Report {
	r = new(*r)
	r.Warnings = redactWarnings(r.Warnings, r.Upstream)
	r.Changes = allEdited(r.Changes, redactOutcome)
	r.UserChanges = allEdited(r.UserChanges, redactOutcome)
	return r
}

func redactWarnings(all []ActiveWarning, upstream string) []ActiveWarning {
	return allEdited(all, func(w *ActiveWarning) {
		w.Device = ""
		w.User = ""
		def := w.Code.Definition()
		quotesTopics := namesTopics(upstream) && def.Area == AreaUplink
		if quotesTopics || def.Private || def.Code == "" {
			redact(&w.Detail)
		}
	})
}

func redactOutcome(o *configdata.Outcome) { redact(&o.Reason) }

func redactDrain(p *Partition) {
	redact(&p.Reason)
	p.Flows = allEdited(p.Flows, func(f *status.FlowStatus) { redact(&f.Reason) })
	p.Behind = edited(p.Behind, func(g *status.BacklogGrowth) { redact(&g.Failure) })
}

// redact replaces the texts that are not empty, so that an error still shows as one.
func redact(texts ...*string) {
	for _, text := range texts {
		if *text != "" {
			*text = redacted
		}
	}
}

// edited returns an edited copy of *v, or nil if v is nil.
func edited[T any](v *T, edit func(*T)) *T {
	if v != nil {
		v = new(*v)
		edit(v)
	}
	return v
}

// allEdited returns a copy of all in which each element is edited.
func allEdited[T any](all []T, edit func(*T)) []T {
	all = slices.Clone(all)
	for i := range all {
		edit(&all[i])
	}
	return all
}
