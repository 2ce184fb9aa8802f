package digest

import (
	"slices"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// addBound adds records to b. 0 stands for an unknown number.
func addBound(b *api.Bound, records int64) {
	b.Records += records
	b.Unknown = b.Unknown || records == 0
}

// Durability returns what the gateway knows about how well its site's records are replicated.
func Durability(d *api.Document) api.Durability {
	var x api.Durability
	countLosses(d, &x)
	if d.Site == nil {
		return x
	}
	x.MaybeUnavailable = d.Site.HasNoQuorum() && !d.Site.IsMajorityReachable() // the local metadata may be stale
	for _, m := range d.Site.Members {
		if m.Unreplicated > 0 && !isReachable(d.Site, m.Name) {
			addBound(&x.Unavailable, m.Unreplicated)
		}
	}
	waiting := map[string]int64{} // the kept records, by their stream
	var unreplicated int64
	if q := d.DLQ; q != nil {
		waiting[metadata.DeadLettersStream] = q.Records - q.Unreplicated
		unreplicated += q.Unreplicated
	}
	if q := d.Rejected; q != nil {
		waiting[metadata.KeptMessagesStream] = q.Messages - q.Unreplicated
		unreplicated += q.Unreplicated
	}
	if len(d.Site.Members) > 1 {
		x.FewCopies = unreplicated
		x.OneCopy = unreplicated
	}
	for s, p := range d.Partitions() {
		switch {
		case !s.SiteOnly:
			countCopies(d, &x, s, p)
		case waiting[s.Name] > 0 && p.Partition == 0: // its partitions have the same replicas
			asBacklog := *p
			asBacklog.Backlog.Records = waiting[s.Name]
			countCopies(d, &x, s, &asBacklog)
		}
	}
	return x
}

// countLosses sets x.Lost and adds the site's losses to x.MaybeLost. Replicas lose and drop the same records,
// so for each cause it takes the highest count of any gateway.
func countLosses(d *api.Document, x *api.Durability) {
	var damaged, dropped int64
	for _, l := range d.Storage.Lost {
		if !l.Dismissed {
			damaged += l.Records
			x.MaybeLost.Unknown = x.MaybeLost.Unknown || l.Unknown > 0
		}
	}
	for i := range d.Streams {
		dropped += d.Streams[i].NewlyDropped()
	}
	for _, l := range d.SiteLosses() {
		switch l.Cause {
		case metadata.LossDamaged:
			damaged = max(damaged, l.Records)
		case metadata.LossDropped:
			dropped = max(dropped, l.Records)
		default:
			addBound(&x.MaybeLost, l.Records)
		}
	}
	x.Lost = damaged + dropped
}

// countCopies adds the backlog of one partition to x.
func countCopies(d *api.Document, x *api.Durability, s *api.Stream, p *api.Partition) {
	complete := slices.Concat(p.ISR, p.ELR)
	reachable := slices.DeleteFunc(slices.Clone(complete), func(name string) bool { return !isReachable(d.Site, name) })
	isOrphan := s.Origin != ""
	x.FewCopies += p.Diverged // an upper bound; they are about to be orphaned
	x.OneCopy += p.Diverged
	switch {
	case p.WantedCopies == 0, isOrphan && p.Backlog.Records+p.MaybeAcked == 0: // the site does not have the partition, or it is drained
	case len(reachable) == 0:
		bound := &x.Unavailable
		known := int64(0)
		if len(complete) == 0 {
			bound = &x.MaybeLost
		}
		if isOrphan { // an orphan can't have gained records that this gateway missed
			known = p.Backlog.Records
		}
		addBound(bound, known)
	case len(reachable) >= p.WantedCopies:
	case isResponsibleFor(d, p, false):
		few, one := lackingCopies(d, p, reachable)
		x.FewCopies += few
		x.OneCopy += one
		x.UnderReplicated++
		x.Counted++
	default:
		x.UnderReplicated++
	}
}

// lackingCopies returns how many records in a partition's backlog have fewer copies than wanted, and how many
// have only one. complete lists the reachable gateways that have all of them.
func lackingCopies(d *api.Document, p *api.Partition, complete []string) (few, one int64) {
	backlog := p.Backlog.Records
	lacking := make([]int64, len(complete)) // for each copy, the number of records that it lacks
	for _, f := range p.Followers {
		if f.Lag < 0 || f.LagIsBound {
			continue // it counts as lacking the whole backlog
		}
		if isReachable(d.Site, f.Name) && !slices.Contains(complete, f.Name) {
			unacknowledged := p.EndOffset - p.HighWatermark - p.MaybeAcked
			lacking = append(lacking, min(max(0, f.Lag-unacknowledged), backlog))
		}
	}
	for len(lacking) < p.WantedCopies {
		lacking = append(lacking, backlog)
	}
	slices.Sort(lacking)
	if p.WantedCopies < 2 {
		return 0, 0
	}
	return lacking[p.WantedCopies-1], lacking[1]
}

func isReachable(s *api.Site, name string) bool {
	m := s.Member(name)
	return m != nil && (m.Self || m.IsPresent())
}

// SingleCopies returns how many records in a stream's backlog only this gateway of the site has.
func SingleCopies(d *api.Document, s *api.Stream) int64 {
	var x api.Durability
	for k := range s.Partitions {
		countCopies(d, &x, s, &s.Partitions[k])
	}
	return x.OneCopy
}
