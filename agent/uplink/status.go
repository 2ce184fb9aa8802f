package uplink

import (
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica"
)

// Describe adds the uplink, the streams with their backlog, and the kept records to d.
func (u *Upstream) Describe(d *api.Document) {
	d.Uplink, d.Streams = u.uplinkStatus()
	u.markInternal(d.Streams)
	d.PossibleDuplicates = drain.LoadPossibleDuplicates(notes{u.store})
	d.Restamped = drain.LoadRestamped(notes{u.store})
	if u.Drain != nil {
		d.IgnoredTimes = u.Drain.IgnoredTimes()
	}
	u.cfg.Kept.Describe(d)
	u.describeRetries(d.DLQ)
	d.Delivery = u.delivery(d, time.Now())
	d.Streams = slices.DeleteFunc(d.Streams, func(s api.Stream) bool {
		needsAttention := s.InDLQ > 0 || s.NewlyDropped() > 0
		return s.Undeclared && !needsAttention && u.Retirer.IsRetired(s.Name)
	})
}

// UplinkState returns the uplink's state, as in status.Uplink.State.
func (u *Upstream) UplinkState() string {
	if u.Drain == nil {
		return status.UplinkNone
	}
	uplink := u.sink.Uplink()
	link := u.network.Link()
	u.silence.markIfSilent(&uplink, link, time.Now())
	if uplink.State == status.UplinkUp && u.isUnconfirmed(link) {
		return status.UplinkConnecting
	}
	return uplink.State
}

// SendingOrphans is [drain.Drainer.SendingOrphans], or nil without an uplink.
func (u *Upstream) SendingOrphans() []string {
	if u.Drain == nil {
		return nil
	}
	return u.Drain.SendingOrphans()
}

// DropsLargePackets reports whether large packets to the upstream get no response although small ones do.
func (u *Upstream) DropsLargePackets() bool { return u.network.DropsLargePackets() }

// uplinkStatus returns the status of the uplink, and of all streams.
func (u *Upstream) uplinkStatus() (status.Uplink, []api.Stream) {
	out := status.Uplink{State: status.UplinkNone}
	drains := map[metadata.PartitionID]status.PartitionDrain{}
	if u.Drain != nil {
		s := u.Drain.Status()
		out = s.Uplink
		out.Kind = u.config.Uplink.Upstream()
		u.addLink(&out)
		if out.State == status.UplinkUp {
			out.LastError = "" // it was from a previous connection
		}
		for _, p := range s.Partitions {
			drains[p.Partition] = p
		}
	}
	maybeAcked := map[metadata.PartitionID]int64{} // read before the high watermarks, so that no record is missed
	for _, v := range u.cfg.Replicas.Views() {
		maybeAcked[v.Partition] = v.MaybeAcked
	}
	streams := []api.Stream{}
	for _, c := range u.streams() {
		s := u.streamStatus(c, &out, drains, maybeAcked)
		if metadata.IsOrphan(c.Name) || u.site.IsOutside() {
			hasDropped := slices.ContainsFunc(s.Partitions, func(p api.Partition) bool { return p.NewlyDropped > 0 })
			if s.Backlog.Records == 0 && !hasDropped && !u.hasUncountedRecords(c.Name) {
				continue
			}
			s.Origin = metadata.Origin(c.Name)
		}
		streams = append(streams, s)
	}
	return out, streams
}

// streams returns the site's streams, followed by the streams that are orphaned, or will be when this gateway
// joins its site.
func (u *Upstream) streams() (all []metadata.StreamConfig) {
	for _, c := range u.site.Streams() {
		all = append(all, u.site.EffectiveConfig(c))
	}
	for _, c := range u.store.Streams() {
		isOrphan := metadata.IsOrphan(c.Name) || (u.site.IsOutside() && !metadata.IsReserved(c.Name))
		listed := metadata.IsAdopted(c.Name) && u.site.Image().Streams[c.Name] != nil
		if isOrphan && !listed {
			all = append(all, c)
		}
	}
	return all
}

func (u *Upstream) streamStatus(c metadata.StreamConfig, uplink *status.Uplink, drains map[metadata.PartitionID]status.PartitionDrain,
	maybeAcked map[metadata.PartitionID]int64) api.Stream {
	out := api.Stream{Name: c.Name, Lane: c.Lane, SiteOnly: !c.Drains(), Backlog: api.Backlog{OldestSeconds: -1}, Partitions: []api.Partition{}}
	out.Undeclared = u.Retirer.isUndeclared(u.site.Image(), c.Name)
	for n := range c.Partitions {
		id := metadata.PartitionID{Stream: c.Name, Partition: n}
		p := api.Partition{Partition: n, Backlog: api.Backlog{OldestSeconds: -1}, PartitionDrain: status.PartitionDrain{Cursor: -1}}
		if log := u.store.Log(id); log != nil {
			if d, ok := drains[id]; ok {
				p.PartitionDrain = d
			}
			p.StartOffset = log.StartOffset()
			p.HighWatermark = log.HighWatermark()
			p.EndOffset = log.EndOffset()
			if u.site.IsOutside() {
				p.HighWatermark = p.EndOffset // there is no leader, and the drain sends all records
			}
			p.Dropped = log.Dropped()
			p.NewlyDropped = log.NewlyDropped()
			p.DroppedSeconds = log.SinceDrop().Seconds()
			p.Backlog = u.backlog(log, &p)
			if drain.MayLinger(c.Name, c.Lane) && u.isLingering(uplink, log, &p) {
				p.Backlog.Lingering = p.Backlog.Records
			}
			p.MaybeAcked = max(0, p.EndOffset-p.HighWatermark)
			if n, isOpen := maybeAcked[id]; isOpen && c.Acks == metadata.AcksAll { // otherwise none of them is known to be unacknowledged
				p.MaybeAcked = min(p.MaybeAcked, n)
			}
			p.Backlog.Add(u.maybeAckedBacklog(log, &p))
		}
		if metadata.IsAdopted(c.Name) && !u.hasInSyncCopy(id) {
			if x, known := u.site.Image().Drains[id]; known {
				p.Backlog.Records = x.Backlog
			}
		}
		out.Backlog.Add(p.Backlog)
		out.Dropped += p.Dropped
		out.DeadLettered += p.DeadLettered
		out.Partitions = append(out.Partitions, p)
	}
	return out
}

// hasUncountedRecords reports whether a replica of an adopted stream has records here that its backlog omits: those
// that the site has continued without, or those above a high watermark that a restart has set back.
func (u *Upstream) hasUncountedRecords(stream string) bool {
	return metadata.IsAdopted(stream) && slices.ContainsFunc(u.cfg.Replicas.Views(), func(v replica.View) bool {
		return v.Partition.Stream == stream && (v.Diverged > 0 || v.MaybeAcked > 0)
	})
}

// hasInSyncCopy reports whether this gateway has an in-sync replica of a partition.
func (u *Upstream) hasInSyncCopy(id metadata.PartitionID) bool {
	_, inSync := u.cfg.Replicas.Readable(id)
	return inSync
}

// maybeAckedBacklog returns the undrained records above the high watermark that may have been acknowledged. After a
// failover or a restart they stay there until enough replicas have caught up, and this disk may have their only copy.
func (u *Upstream) maybeAckedBacklog(log *segstore.Log, p *api.Partition) api.Backlog {
	first := max(p.HighWatermark, p.Cursor, log.Released())
	records := p.HighWatermark + p.MaybeAcked - first
	if records <= 0 || !u.isForUpstream(log) {
		return api.Backlog{OldestSeconds: -1}
	}
	return api.Backlog{Records: records, OldestSeconds: -1, AtMost: true}
}

// backlog returns the records below a partition's high watermark that have not reached the upstream yet.
func (u *Upstream) backlog(log *segstore.Log, p *api.Partition) api.Backlog {
	first := max(p.StartOffset, p.Cursor, log.Released())
	isStale := u.isCursorStale(log, p, first)
	if isStale {
		first = log.MaxReleased()
	}
	b := api.Backlog{Records: max(0, p.HighWatermark-first), OldestSeconds: -1}
	if !u.isForUpstream(log) {
		b.Records = 0
	}
	if p.Cursor >= 0 { // records between two of the drain's flows are already upstream
		b.Records = min(b.Records, p.Lag)
	}
	if b.Records == 0 {
		return b
	}
	b.AtMost = isStale || p.LagIsBound
	b.Bytes = int64(float64(log.Bytes()) * float64(b.Records) / float64(p.HighWatermark-p.StartOffset))
	if age, ok := u.recordAge(log, first); ok {
		b.OldestSeconds = age.Seconds()
	}
	return b
}

// isLingering reports whether a partition's undrained records are just a trickle that is waiting for the next request,
// or for its response. It goes by their number and age, since a follower knows no more than that.
func (u *Upstream) isLingering(uplink *status.Uplink, log *segstore.Log, p *api.Partition) bool {
	const responseTime = 2 * time.Second
	if uplink.Kind != config.UpstreamKafka || uplink.State != status.UplinkUp {
		return false
	}
	linger := u.Drain.Linger()
	isDraining := slices.Contains([]string{"", status.DrainIdle, status.DrainActive}, p.State)
	isTrickle := float64(p.Backlog.Records) <= drain.TrickleRate*(linger+responseTime).Seconds()
	if linger == 0 || !isDraining || !isTrickle {
		return false
	}
	age, ok := log.Age(p.HighWatermark - p.Backlog.Records)
	return ok && age <= linger+responseTime
}

// isCursorStale reports whether the released offset has moved back to cursor only because a new drainer has started
// from the site's checkpoint, which can be minutes old. It also moves back if the upstream has lost records.
func (u *Upstream) isCursorStale(log *segstore.Log, p *api.Partition, cursor int64) bool {
	isCertain := p.Cursor >= 0 && !p.LagIsBound
	if isCertain || log.MaxReleased() <= cursor || metadata.IsOrphan(log.Partition().Stream) {
		return false
	}
	return !drain.IsRewound(u.store.State().Get(drain.StateKey(log.Partition()))) // see SaveCursors
}
