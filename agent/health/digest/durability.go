package digest

import (
	"slices"

	"cistern/agent/api"
	"cistern/gossip/metadata"
)

// Durability returns what the gateway knows about how well its site's records are replicated.
func Durability(d *api.Document) api.Durability {
	var x api.Durability
	x.Lost, x.MaybeLost = api.CountLosses(Doubts(d))
	if d.Site == nil {
		return x
	}
	x.MaybeUnavailable = d.Site.HasNoQuorum() && !d.Site.IsMajorityReachable() // the local metadata may be stale
	for _, m := range d.Site.Members {
		if m.Unreplicated > 0 && !isReachable(d.Site, m.Name) {
			x.Unavailable.Add(m.Unreplicated)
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

// needsCopies reports whether the site has a partition, unless it is orphaned and drained.
func needsCopies(s *api.Stream, p *api.Partition) bool {
	isFinished := s.Origin != "" && p.Backlog.Records+p.MaybeAcked == 0
	return p.WantedCopies > 0 && !isFinished
}

// knownBacklog returns the backlog of a partition whose complete replicas are out of reach, or 0 if it is unknown. Only
// an orphan can't have gained records that this gateway missed.
func knownBacklog(s *api.Stream, p *api.Partition) int64 {
	if s.Origin == "" {
		return 0
	}
	return p.Backlog.Records
}

// countCopies adds the backlog of one partition to x.
func countCopies(d *api.Document, x *api.Durability, s *api.Stream, p *api.Partition) {
	complete := slices.Concat(p.ISR, p.ELR)
	reachable := slices.DeleteFunc(slices.Clone(complete), func(name string) bool { return !isReachable(d.Site, name) })
	x.FewCopies += p.Diverged // an upper bound; they are about to be orphaned
	x.OneCopy += p.Diverged
	switch {
	case !needsCopies(s, p), len(complete) == 0: // the latter is a doubt
	case len(reachable) == 0:
		x.Unavailable.Add(knownBacklog(s, p))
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
