package api

import (
	"fmt"
	"slices"

	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
)

// Durability counts the acknowledged records that are neither drained nor stored with their configured number of copies. The zero
// value means that the gateway knows of none. A copy counts only if its gateway is in touch.
type Durability struct {
	// These count the partitions that the gateway answers for (see ReportStream), so those of a site's gateways add up.
	FewCopies int64 `json:"few_copies,omitempty"` // records with fewer copies than configured
	OneCopy   int64 `json:"one_copy,omitempty"`   // those of them that only this gateway has

	// Several gateways may count the same records here.
	Lost       int64 `json:"lost,omitempty"`        // lost and not dismissed, at the gateway with the most; replicas may differ a little
	MaybeLost  Bound `json:"maybe_lost,omitzero"`   // their only disk was replaced, or an unclean election went on without them
	OutOfReach Bound `json:"out_of_reach,omitzero"` // they are only on gateways that are away
	MayBeAway  bool  `json:"may_be_away,omitempty"` // a gateway that is not in touch may have records that this one does not know of

	// UnderReplicated is the number of partitions that lack replicas, and Counted that of those whose records are in the counts
	// above. While a leader changes, each gateway may leave a partition to another one.
	UnderReplicated int `json:"under_replicated,omitempty"`
	Counted         int `json:"counted,omitempty"`
}

// Bound is an upper limit of a number of records.
type Bound struct {
	Records   int64 `json:"records,omitempty"`
	IsUnknown bool  `json:"unknown,omitempty"` // there may be any number besides Records
}

// add adds records. 0 stands for an unknown number.
func (b *Bound) add(records int64) {
	b.Records += records
	b.IsUnknown = b.IsUnknown || records == 0
}

func (b Bound) max(o Bound) Bound {
	return Bound{max(b.Records, o.Records), b.IsUnknown || o.IsUnknown}
}

// Merge adds the counts of another gateway of the same site.
func (d *Durability) Merge(o Durability) {
	d.FewCopies, d.OneCopy = d.FewCopies+o.FewCopies, d.OneCopy+o.OneCopy
	d.Lost, d.MaybeLost, d.OutOfReach = max(d.Lost, o.Lost), d.MaybeLost.max(o.MaybeLost), d.OutOfReach.max(o.OutOfReach)
	d.MayBeAway = d.MayBeAway || o.MayBeAway
	d.UnderReplicated, d.Counted = max(d.UnderReplicated, o.UnderReplicated), d.Counted+o.Counted
}

// WithoutCounted returns d with only those partitions in UnderReplicated whose records nobody has counted.
func (d Durability) WithoutCounted() Durability {
	d.UnderReplicated, d.Counted = max(0, d.UnderReplicated-d.Counted), 0
	return d
}

// Add adds the counts of another site. Both must be WithoutCounted.
func (d *Durability) Add(o Durability) {
	lost, maybeLost, outOfReach := d.Lost+o.Lost, d.MaybeLost.Records+o.MaybeLost.Records, d.OutOfReach.Records+o.OutOfReach.Records
	d.Merge(o)
	d.Lost, d.MaybeLost.Records, d.OutOfReach.Records = lost, maybeLost, outOfReach
}

// Durability returns what the gateway knows about the copies of its site's records.
func (d *Document) Durability() Durability {
	var x Durability
	d.countLosses(&x)
	if d.Site == nil {
		return x
	}
	mayHaveParked := d.Site.MayPark && len(d.Site.Dead()) > 0
	mayHaveContinued := d.Site.hasNoQuorum() && !d.Site.isMajorityInTouch() // the metadata here may be out of date
	x.MayBeAway = mayHaveParked || mayHaveContinued
	for _, m := range d.Site.Members {
		if m.Unreplicated > 0 && !d.Site.isInTouch(m.Name) {
			x.OutOfReach.add(m.Unreplicated)
		}
	}
	if q := d.Quarantine; q != nil && len(d.Site.Members) > 1 {
		x.FewCopies, x.OneCopy = q.Records, q.Records
	}
	for i := range d.Streams {
		s := &d.Streams[i]
		if s.SiteOnly {
			continue
		}
		if s.Parked != nil {
			x.FewCopies, x.OneCopy = x.FewCopies+s.Parked.Records, x.OneCopy+s.Parked.Records
		}
		for k := range s.Partitions {
			d.countCopies(&x, s, &s.Partitions[k])
		}
	}
	return x
}

// countLosses sets x.Lost, and adds the site's losses to x.MaybeLost. Replicas lose and drop the same records, so for
// each cause it counts the gateway with the most.
func (d *Document) countLosses(x *Durability) {
	var damaged, dropped int64
	for _, l := range d.Storage.Lost {
		if !l.Dismissed {
			damaged += l.Records
		}
	}
	for i := range d.Streams {
		dropped += d.Streams[i].newlyDropped()
	}
	for _, l := range d.siteLosses() {
		switch l.Cause {
		case metadata.LossDamaged:
			damaged = max(damaged, l.Records)
		case metadata.LossDropped:
			dropped = max(dropped, l.Records)
		default:
			x.MaybeLost.add(l.Records)
		}
	}
	x.Lost = damaged + dropped
}

// countCopies adds the backlog of one partition to x.
func (d *Document) countCopies(x *Durability, s *Stream, p *Partition) {
	complete := slices.Concat(p.ISR, p.ELR)
	inTouch := slices.DeleteFunc(slices.Clone(complete), func(name string) bool { return !d.Site.isInTouch(name) })
	isOrphan := s.Origin != ""
	x.FewCopies, x.OneCopy = x.FewCopies+p.Diverged, x.OneCopy+p.Diverged // at most so many; they are about to be orphaned
	switch {
	case p.WantedCopies == 0, isOrphan && p.Backlog.Records == 0: // the site does not have the partition, or it is drained
	case len(inTouch) == 0:
		bound, known := &x.OutOfReach, int64(0)
		if len(complete) == 0 {
			bound = &x.MaybeLost
		}
		if isOrphan { // no records were added that this gateway has missed
			known = p.Backlog.Records
		}
		bound.add(known)
	case len(inTouch) >= p.WantedCopies:
	case d.answersFor(p, false):
		few, one := d.lackingCopies(p, inTouch)
		x.FewCopies, x.OneCopy = x.FewCopies+few, x.OneCopy+one
		x.UnderReplicated, x.Counted = x.UnderReplicated+1, x.Counted+1
	default:
		x.UnderReplicated++
	}
}

// lackingCopies returns how many records of a partition's backlog have fewer copies than wanted, and how many have only one. complete
// are the gateways in touch that have all of them.
func (d *Document) lackingCopies(p *Partition, complete []string) (few, one int64) {
	backlog := p.Backlog.Records + p.MaybeAcked
	lacking := make([]int64, len(complete)) // for each copy, the number of records that it lacks
	for _, f := range p.Followers {
		if d.Site.isInTouch(f.Name) && !slices.Contains(complete, f.Name) {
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

func (s *Site) isInTouch(name string) bool {
	m := s.Member(name)
	return m != nil && (m.Self || m.isPresent())
}

// unreplicatedOrphans describes the orphaned streams of which only this gateway has some records.
func (d *Document) unreplicatedOrphans() (all []string) {
	for i := range d.Streams {
		s := &d.Streams[i]
		var x Durability
		for k := 0; s.Origin != "" && k < len(s.Partitions); k++ {
			d.countCopies(&x, s, &s.Partitions[k])
		}
		if x.OneCopy > 0 {
			all = append(all, fmt.Sprintf("%s of %s", human.Plural(x.OneCopy, "record"), s.Origin))
		}
	}
	return all
}
