package digest

import (
	"cmp"
	"fmt"
	"slices"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
)

// Doubts returns all that the gateway knows against the delivery of its site's records. Nothing else may decide that
// records are lost, or that a site is not complete although its backlog is drained.
func Doubts(d *api.Document) []api.Doubt {
	var all doubts
	all.addDamaged(d)
	all.addDropped(d)
	if d.Site != nil {
		all.addSiteLosses(d.Site.Losses)
		all.addUnknownReplicas(d)
	}
	all.addPreviousCluster(d)
	if q := d.DLQ; q != nil {
		all.add(api.Doubt{Cause: api.DoubtDeadLetters, Records: q.Records}, "The site has dead letters, until an operator sends or deletes them.")
	}
	if q := d.Rejected; q != nil {
		all.add(api.Doubt{Cause: api.DoubtRejected, Records: q.Messages}, "The site keeps rejected messages, until an operator sends or deletes them.")
	}
	return all
}

type doubts []api.Doubt

func (all *doubts) add(d api.Doubt, format string, args ...any) {
	d.Detail = fmt.Sprintf(format, args...)
	*all = append(*all, d)
}

// addDamaged adds what this gateway's disk has lost, the newest first. Records count as lost only if they can be counted.
func (all *doubts) addDamaged(d *api.Document) {
	for _, l := range slices.Backward(d.Storage.Lost) {
		if l.Dismissed {
			continue
		}
		id := metadata.PartitionID{Stream: metadata.Origin(l.Stream), Partition: l.Partition}.String()
		if l.Records > 0 {
			all.add(api.Doubt{Cause: api.DoubtDamaged, Certain: true, Records: l.Records, Stream: id, From: l.First, To: l.Last + 1},
				"The disk lost %s of %s from offset %d on (noticed %s ago).", records(l.Records), id, l.First, human.Seconds(l.Seconds))
		}
		if l.Unknown > 0 {
			all.add(api.Doubt{Cause: api.DoubtDamaged, Stream: id, From: l.Last + 1},
				"Up to %s at the end of %s can't be read, from offset %d on.", human.Bytes(l.Unknown), id, l.Last+1)
		}
	}
	if d.Site != nil || len(d.Storage.Lost) > 0 { // a replica, or the list above, tells what is missing
		return
	}
	for _, x := range d.Incidents {
		if x.Kind == incident.DiskDamage {
			all.add(api.Doubt{Cause: api.DoubtDamaged}, "The journal may be incomplete, although no record is known to be missing: %s.", x.Text)
		}
	}
}

func (all *doubts) addDropped(d *api.Document) {
	for i := range d.Streams {
		s := &d.Streams[i]
		if n := s.NewlyDropped(); n > 0 {
			name := cmp.Or(s.Origin, s.Name)
			all.add(api.Doubt{Cause: api.DoubtDropped, Certain: true, Records: n, Stream: name},
				"A size or age limit has dropped %s of %s. Raise max_bytes in [storage], or the stream's retention.", records(n), name)
		}
	}
}

// addSiteLosses adds the losses in the site's metadata. It must follow addDropped.
func (all *doubts) addSiteLosses(losses []metadata.Loss) {
	hasDroppedHere := api.HasDoubt(*all, api.DoubtDropped)
	for _, l := range losses {
		d := api.Doubt{Cause: api.DoubtCause(l.Cause), Records: l.Records, Gateway: l.Gateway, Stream: l.Stream}
		bound := "records"
		if l.Records > 0 {
			bound = "up to " + records(l.Records)
		}
		switch {
		case l.Cause == metadata.LossDamaged && l.Records == 0:
			all.add(d, "The end of the journal of %s can't be read.", l.Gateway)
		case l.Cause == metadata.LossDamaged:
			d.Certain = true
			all.add(d, "The disk of %s lost %s.", l.Gateway, records(l.Records))
		case l.Cause == metadata.LossDropped && hasDroppedHere: // replicas drop the same records, and the local count is more recent
		case l.Cause == metadata.LossDropped:
			d.Certain = true
			all.add(d, "A size or age limit has dropped %s on %s.", records(l.Records), l.Gateway)
		case l.Cause == metadata.LossUncleanElection:
			all.add(d, "An unclean election may have left %s of %s behind on %s.", bound, l.Stream, l.Gateway)
		case l.Cause == metadata.LossRecovered:
			all.add(d, "The site was recovered at %s, and the missing gateways may have had %s that it lacks.", l.Gateway, bound)
		case l.Cause == metadata.LossRolledBack:
			all.add(d, "Gateways were restored from older images, which lack whatever the site had acknowledged without %s.", l.Gateway)
		default:
			all.add(d, "The previous disk of %s may have had the only copy of %s.", l.Gateway, bound)
		}
	}
}

// maxStartSeconds is how long after its start a gateway may be waiting for gateways that have started with it. Those
// that stay away for longer hold "complete up to" back themselves, by their silence.
const maxStartSeconds = 60

// addUnknownReplicas adds the cases in which the site's metadata can't say where the records are.
func (all *doubts) addUnknownReplicas(d *api.Document) {
	// After a crash, a gateway has only Raft's last snapshot, which lacks the later losses.
	mayBeOutdated := d.Site.HasNoQuorum() || d.Site.WaitsFor != ""
	hasJustStarted := d.Gateway.UptimeSeconds < maxStartSeconds
	if mayBeOutdated && hasJustStarted && len(d.Site.Members) > 1 {
		all.add(api.Doubt{Cause: api.DoubtStarting}, "The gateways reported just after their start, when they may not have known of earlier losses.")
	}
	for s, p := range d.Partitions() {
		if !s.SiteOnly && needsCopies(s, p) && len(p.ISR)+len(p.ELR) == 0 {
			id := metadata.PartitionID{Stream: cmp.Or(s.Origin, s.Name), Partition: p.Partition}.String()
			all.add(api.Doubt{Cause: api.DoubtNoReplica, Records: knownBacklog(s, p), Stream: id}, "No disk in the site is known to have all records of %s.", id)
		}
	}
}

// addPreviousCluster adds the records that went to a previous Kafka cluster.
func (all *doubts) addPreviousCluster(d *api.Document) {
	doubt := api.Doubt{Cause: api.DoubtClusterSwitched}
	var stored int64
	var ranges []string
	for _, b := range d.Uplink.LeftBehind {
		doubt.Records += b.To - b.From
		stored += b.Stored
		ranges = append(ranges, fmt.Sprintf("%s at offsets %d to %d", b.Partition, b.From, b.To-1))
		if b.Unplanned {
			doubt.Cause = api.DoubtClusterReplaced
		}
	}
	if len(ranges) == 0 {
		return
	}
	fix := "Retention has deleted them here."
	if stored > 0 {
		fix = fmt.Sprintf("To send the %s still stored, run `cistern drain replay --records %s`.", records(stored), api.PreviousCluster)
	}
	all.add(doubt, "Kafka has a new cluster ID, so it lacks up to %s that went to the previous cluster, unless they were copied. %s This concerns %s.",
		records(doubt.Records), fix, human.Names(ranges))
}

// maxRanges is the number of doubts that a report lists with their own ranges.
const maxRanges = 8

// shortened returns the doubts for a report. After the first few, it joins those that differ only in their range.
func shortened(all []api.Doubt) (short []api.Doubt) {
	for i, d := range all {
		d.Detail = human.Shorten(d.Detail, api.MaxReportDetail)
		isSameKind := func(o api.Doubt) bool { return o.Cause == d.Cause && o.Certain == d.Certain && o.Gateway == d.Gateway }
		k := slices.IndexFunc(short[min(i, maxRanges):], isSameKind)
		if k < 0 {
			short = append(short, d)
			continue
		}
		joined := &short[maxRanges+k]
		total := joined.Records + d.Records
		if !d.Certain && min(joined.Records, d.Records) == 0 { // a bound and an unknown number have no bound
			total = 0
		}
		*joined = api.Doubt{Cause: d.Cause, Certain: d.Certain, Records: total, Gateway: d.Gateway, Detail: "The site's status has more cases of this kind."}
	}
	return short
}

func records(n int64) string { return human.Plural(n, "record") }
