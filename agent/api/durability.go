package api

// Durability counts the acknowledged records that are not yet drained and have fewer copies than configured.
// The zero value means that the gateway knows of none. A copy counts only if its gateway is reachable.
type Durability struct {
	// These cover the partitions that the gateway is responsible for (see ReportStream), so they can be
	// summed across a site.
	FewCopies int64 `json:"few_copies,omitempty"` // records with fewer copies than configured
	OneCopy   int64 `json:"one_copy,omitempty"`   // how many of those exist only on this gateway

	// Several gateways may count the same records here. The first two are totals of Report.Doubts.
	Lost             int64 `json:"lost,omitempty"`              // lost and not dismissed, on the gateway that lost the most; replicas may differ slightly
	MaybeLost        Bound `json:"maybe_lost,omitzero"`         // their only disk or their Kafka cluster was replaced, or an unclean election left them behind
	Unavailable      Bound `json:"unavailable,omitzero"`        // they exist only on gateways that are offline
	MaybeUnavailable bool  `json:"maybe_unavailable,omitempty"` // an unreachable gateway may hold records that this one does not know about

	// UnderReplicated is the number of partitions that lack replicas, and Counted is how many of those have
	// their records included in the counts above. During a leader change, every gateway may assume that
	// another one counts a partition.
	UnderReplicated int `json:"under_replicated,omitempty"`
	Counted         int `json:"counted,omitempty"`
}

// Bound is an upper bound on a number of records.
type Bound struct {
	Records int64 `json:"records,omitempty"`
	Unknown bool  `json:"unknown,omitempty"` // there may be any number in addition to Records
}

// Add adds records to b. 0 stands for an unknown number.
func (b *Bound) Add(records int64) {
	b.Records += records
	b.Unknown = b.Unknown || records == 0
}

func (b Bound) max(o Bound) Bound {
	return Bound{max(b.Records, o.Records), b.Unknown || o.Unknown}
}

// Merge adds the counts of another gateway of the same site.
func (d *Durability) Merge(o Durability) {
	d.FewCopies += o.FewCopies
	d.OneCopy += o.OneCopy
	d.Lost = max(d.Lost, o.Lost)
	d.MaybeLost = d.MaybeLost.max(o.MaybeLost)
	d.Unavailable = d.Unavailable.max(o.Unavailable)
	d.MaybeUnavailable = d.MaybeUnavailable || o.MaybeUnavailable
	d.UnderReplicated = max(d.UnderReplicated, o.UnderReplicated)
	d.Counted += o.Counted
}

// WithoutCounted returns a copy of d in which UnderReplicated includes only the partitions whose records no
// gateway has counted.
func (d Durability) WithoutCounted() Durability {
	d.UnderReplicated = max(0, d.UnderReplicated-d.Counted)
	d.Counted = 0
	return d
}

// Add adds the counts of another site. Both values must be results of WithoutCounted.
func (d *Durability) Add(o Durability) {
	lost := d.Lost + o.Lost
	maybeLost := d.MaybeLost.Records + o.MaybeLost.Records
	unavailable := d.Unavailable.Records + o.Unavailable.Records
	d.Merge(o)
	d.Lost = lost
	d.MaybeLost.Records = maybeLost
	d.Unavailable.Records = unavailable
}
