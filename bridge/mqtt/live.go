package mqtt

import (
	"time"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// This file decides which messages go live, ahead of their commit. publish.go explains the two ways.

// PlanDelivery marks the sender of a record if subscribers may receive the message live.
func (s *Server) PlanDelivery(from *ingest.Sender, r *batch.Record) {
	switch {
	case record.QoS(r) == 2: // a subscriber must not get a message whose resend could be stored in its place
	case record.IsResend(r): // subscribers may have its first try, which the fan-out finds out when it reads the record
	case record.IsCopy(r):
	case s.config.Commands != nil && s.config.Commands.Allows(from.Topic):
		// Commands from the upstream are ordered with it by its offset, so it needs one soon. Without a leader, only QoS 0 must work.
		from.IsLive = record.IsQoS0(r)
		from.Patience = 0
	default:
		from.IsLive = true
	}
}

// mayBeOutdated reports whether a message has arrived late, and may be older than what subscribers have received from the site
// since. The log then decides. That is so once a cut has ended. Replication can resume before the failure detector notices that,
// which matters for a retained message, since subscribers would act on its value.
func (c *conn) mayBeOutdated(d *destination, r *batch.Record) bool {
	site := c.s.config.Site
	if site == nil || c.clock.overdueReads == 0 {
		return false
	}
	return !site.IsCutOff() || (r.IsRetained() && site.MayHaveGrownSinceLapse(d.partition))
}

// isAvailable reports whether a partition can acknowledge records.
func (s *Server) isAvailable(p metadata.PartitionID) bool {
	site := s.config.Site
	return site == nil || (site.IsAvailable(p) && !site.IsCutOff())
}

// isInTouch is like isAvailable, but is false for a while after this gateway has been frozen or cut off.
func (s *Server) isInTouch(p metadata.PartitionID) bool {
	site := s.config.Site
	return s.isAvailable(p) && (site == nil || !site.WasOutOfTouch(time.Time{}))
}
