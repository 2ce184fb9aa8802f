// Package digest condenses a gateway's full status into its short report ([NewReport]), lists the doubts about
// delivery ([Doubts]), and counts the records that lack copies ([Durability]). All are pure functions of an
// api.Document, so they also work on the status of another gateway.
package digest

import (
	"cmp"
	"math"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// NewReport returns the report for the gateway that d describes. next is the time within which the next
// report will follow, or 0 for the final report at shutdown.
func NewReport(d *api.Document, next time.Duration) *api.Report {
	r := &api.Report{
		Version: api.ReportVersion, Site: d.Gateway.Site, Gateway: d.Gateway.Name, ID: d.Gateway.ID, Software: d.Gateway.Version,
		Time: time.Now().UTC().Truncate(time.Second), Clock: d.Gateway.Clock, NextSeconds: int(math.Ceil(next.Seconds())),
		Started: d.Gateway.Started.UTC().Truncate(time.Second),
		Uplink:  d.Uplink.State, Upstream: d.Uplink.Kind, Devices: d.MQTT.Clients, FreeBytes: d.Storage.FreeBytes, Forecast: d.Storage.Forecast,
		Rates: api.Rates{Received: roundRate(d.MQTT.ReceivedPerSecond), Drained: roundRate(d.Uplink.RecordsPerSecond), DrainedBytes: roundRate(d.Uplink.BytesPerSecond)},
	}
	r.DevicesOffline = d.MQTT.DevicesOffline
	r.SiteKey = d.Gateway.SiteKey
	r.PreviousKeys = d.Gateway.PreviousKeys
	r.Doubts = shortened(Doubts(d))
	r.Delivery = d.Delivery
	r.Delivery.LacksEarlier = api.HasDoubt(r.Doubts, api.DoubtClusterReplaced)
	r.Delivery.HasRejected = api.HasDoubt(r.Doubts, api.DoubtRejected)
	r.Delivery.HasDeadLetters = api.HasDoubt(r.Doubts, api.DoubtDeadLetters)
	r.Counters = api.Counters{Received: d.Received(), Drained: d.Uplink.Records, ConnectsRejected: d.MQTT.ConnectsRejected}
	for _, p := range d.Partitions() {
		r.Counters.Discarded += p.Dropped + p.Lost
	}
	if s := &d.Storage; s.BacklogBytes > 0 {
		r.BacklogPercent = roundRate(100 * float64(s.BacklogBytes) / float64(max(s.CapacityBytes, 1)))
	}
	r.MemoryBytes = d.Process.RSSBytes
	addStreams(r, d)
	r.Durability = Durability(d)
	r.Left = d.Site.Names(func(m *api.Member) bool { return m.State == api.MemberLeft })
	r.Unreachable = d.Site.Names((*api.Member).IsDead)
	addBoard(r, d.Board)
	if c := d.SiteConfig; c != nil {
		r.Changes = withShortReasons(c.Changes)
		r.UserChanges = withShortReasons(c.UserChanges)
	}
	all := d.Warnings()
	r.Warnings = slices.Clone(all[:min(len(all), api.MaxReportWarnings)])
	r.MoreWarnings = len(all) - len(r.Warnings)
	for i := range r.Warnings {
		w := &r.Warnings[i]
		w.Since = w.Since.UTC().Truncate(time.Second)
		w.Detail = human.Shorten(w.Detail, api.MaxReportDetail)
	}
	return r
}

// addStreams sums the partitions that the gateway is responsible for, grouped by the streams' upstream names.
func addStreams(r *api.Report, d *api.Document) {
	r.Backlog.OldestSeconds = -1
	r.Streams = []api.ReportStream{} // [] in JSON, not null
	for i := range d.Streams {
		s := &d.Streams[i]
		if metadata.IsReserved(s.Name) && s.Origin == "" {
			continue
		}
		backlog := countPartitions(r, d, s)
		if isSiteOnlyData(s) && len(r.SiteOnly) < api.MaxReportStreams {
			r.SiteOnly = append(r.SiteOnly, s.Name)
		}
		if s.SiteOnly || s.Internal {
			continue
		}
		backlog.OldestSeconds = math.Trunc(backlog.OldestSeconds)
		r.Backlog.Add(backlog)
		r.Streams = append(r.Streams, api.ReportStream{Name: cmp.Or(s.Origin, s.Name), Backlog: backlog})
	}
	r.Streams = SumStreams(r.Streams)
	slices.SortFunc(r.Streams, func(a, b api.ReportStream) int {
		return cmp.Or(cmp.Compare(b.Backlog.Records, a.Backlog.Records), cmp.Compare(a.Name, b.Name))
	})
	r.MoreStreams = max(0, len(r.Streams)-api.MaxReportStreams)
	r.Streams = r.Streams[:len(r.Streams)-r.MoreStreams]
}

// SumStreams merges the entries of each stream into one, and sorts them by name. It overwrites all.
func SumStreams(all []api.ReportStream) []api.ReportStream {
	slices.SortFunc(all, func(a, b api.ReportStream) int { return cmp.Compare(a.Name, b.Name) })
	sums := all[:0]
	for _, stream := range all {
		if last := len(sums) - 1; last >= 0 && sums[last].Name == stream.Name {
			sums[last].Backlog.Add(stream.Backlog)
		} else {
			sums = append(sums, stream)
		}
	}
	return sums
}

// countPartitions counts the partitions of s that the gateway is responsible for, and returns their backlog.
func countPartitions(r *api.Report, d *api.Document, s *api.Stream) api.Backlog {
	sum := api.Backlog{OldestSeconds: -1}
	for i := range s.Partitions {
		p := &s.Partitions[i]
		if !isResponsibleFor(d, p, r.NextSeconds == 0) {
			continue
		}
		backlog := backlogOf(d, p)
		if r.NextSeconds == 0 { // what still lingers may never be sent
			backlog.Lingering = 0
		}
		sum.Add(backlog.Shown())
		if d.Site == nil || p.Role == api.RoleLeader {
			r.Leads++
		}
		if p.UnderReplicated {
			r.UnderReplicated++
			r.OutOfSync += max(0, len(p.Replicas)-len(p.ISR))
		}
		if d.Site != nil && p.Leader == "" {
			r.Leaderless++
		}
	}
	return sum
}

// backlogOf returns a partition's backlog. During an outage it is a bound on any gateway but the drainer: the drained
// offset may come from an old checkpoint, and nobody can ask the upstream.
func backlogOf(d *api.Document, p *api.Partition) api.Backlog {
	b := p.Backlog
	if d.Site == nil || d.Uplink.State == status.UplinkNone {
		return b
	}
	hasOutage := !d.Site.HasUplink() || d.Site.HasNoQuorum()
	if hasOutage && !d.Drains(p) && b.Records > 0 {
		b.AtMost = true
	}
	return b
}

// isResponsibleFor reports whether the gateway counts a partition in its reports. Normally the leader does. If
// the leader is unreachable, the first reachable replica does. A gateway that is shutting down counts only
// the partitions that it can't hand over.
func isResponsibleFor(d *api.Document, p *api.Partition, stopping bool) bool {
	if d.Site.HasHandedOver(p) {
		return false
	}
	if d.Site == nil || (p.Leader == d.Gateway.Name && !stopping) {
		return true
	}
	reachable := func(name string) bool {
		m := d.Site.Member(name)
		if m == nil {
			return false
		}
		if m.Self {
			return !stopping
		}
		hasLostSite := d.Site.HasNoQuorum() && m.SiteID != d.Site.ID // an empty gateway with that name
		return m.IsPresent() && !hasLostSite
	}
	if reachable(p.Leader) {
		return false
	}
	candidates := slices.Concat(p.ISR, p.ELR, p.Replicas) // a lagging replica knows only part of the backlog
	first := slices.IndexFunc(candidates, reachable)
	if first < 0 {
		return p.Leader == d.Gateway.Name
	}
	return candidates[first] == d.Gateway.Name
}

// addBoard adds the wear and the writes of the journal's disk and the highest temperature.
func addBoard(r *api.Report, b *api.Board) {
	if b == nil {
		return
	}
	for i := range b.Disks {
		disk := &b.Disks[i]
		if disk.Device != b.DataOn {
			continue
		}
		if used := disk.LifeUsed(); used > 0 {
			r.DiskLifeUsed = new(float64(used))
		}
		r.DailyWrittenBytes = int64(max(0, disk.Recent.PerDay()))
	}
	if len(b.Temperatures) > 0 {
		r.Celsius = new(b.Hottest())
	}
}

// roundRate rounds to one decimal, which keeps the JSON short.
func roundRate(r float64) float64 { return math.Round(r*10) / 10 }

// isSiteOnlyData reports whether the stream holds device messages that are never sent upstream.
func isSiteOnlyData(s *api.Stream) bool { return s.SiteOnly && s.IsClientStream() }

func withShortReasons(outcomes []configdata.Outcome) (short []configdata.Outcome) {
	for _, o := range outcomes {
		o.Reason = human.Shorten(o.Reason, api.MaxReportDetail)
		short = append(short, o)
	}
	return short
}
