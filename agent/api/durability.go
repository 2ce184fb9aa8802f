package api

// Durability counts the acknowledged records that are neither drained nor stored with their configured number of copies. The zero
// value means that the gateway knows of none. A copy counts only if its gateway is in touch.
type Durability struct {
	// These count the partitions that the gateway answers for (see ReportStream), so those of a site's gateways add up.
	FewCopies int64 `json:"few_copies,omitempty"` // records with fewer copies than configured
	OneCopy   int64 `json:"one_copy,omitempty"`   // those of them that only this gateway has

	// Several gateways may count the same records here.
	Lost             int64 `json:"lost,omitempty"`              // lost and not dismissed, at the gateway with the most; replicas may differ a little
	MaybeLost        Bound `json:"maybe_lost,omitzero"`         // their only disk was replaced, or an unclean election went on without them
	Unavailable      Bound `json:"unavailable,omitzero"`        // they are only on gateways that are away
	MaybeUnavailable bool  `json:"maybe_unavailable,omitempty"` // a gateway that is not in touch may have records that this one does not know of

	// UnderReplicated is the number of partitions that lack replicas, and Counted that of those whose records are in the counts
	// above. While a leader changes, each gateway may leave a partition to another one.
	UnderReplicated int `json:"under_replicated,omitempty"`
	Counted         int `json:"counted,omitempty"`
}

// Bound is an upper limit of a number of records.
type Bound struct {
	Records int64 `json:"records,omitempty"`
	Unknown bool  `json:"unknown,omitempty"` // there may be any number besides Records
}

func (b Bound) max(o Bound) Bound {
	return Bound{max(b.Records, o.Records), b.Unknown || o.Unknown}
}

// Merge adds the counts of another gateway of the same site.
func (d *Durability) Merge(o Durability) {
	d.FewCopies, d.OneCopy = d.FewCopies+o.FewCopies, d.OneCopy+o.OneCopy
	d.Lost, d.MaybeLost, d.Unavailable = max(d.Lost, o.Lost), d.MaybeLost.max(o.MaybeLost), d.Unavailable.max(o.Unavailable)
	d.MaybeUnavailable = d.MaybeUnavailable || o.MaybeUnavailable
	d.UnderReplicated, d.Counted = max(d.UnderReplicated, o.UnderReplicated), d.Counted+o.Counted
}

// WithoutCounted returns d with only those partitions in UnderReplicated whose records nobody has counted.
func (d Durability) WithoutCounted() Durability {
	d.UnderReplicated, d.Counted = max(0, d.UnderReplicated-d.Counted), 0
	return d
}

// Add adds the counts of another site. Both must be WithoutCounted.
func (d *Durability) Add(o Durability) {
	lost, maybeLost, outOfReach := d.Lost+o.Lost, d.MaybeLost.Records+o.MaybeLost.Records, d.Unavailable.Records+o.Unavailable.Records
	d.Merge(o)
	d.Lost, d.MaybeLost.Records, d.Unavailable.Records = lost, maybeLost, outOfReach
}
