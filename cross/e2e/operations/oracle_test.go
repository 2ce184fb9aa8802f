//go:build e2e

package operations

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/status"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
)

// moved is the kind of rig.Fault whose record is in a different upstream partition than its topic's next
// record, Fault.After.
const moved = "in another partition"

// oracle decides which faults are covered by the exceptions in docs/guarantees.md. It reasons about
// individual records, never about the run as a whole.
type oracle struct {
	inventory inventory             // of replaced disks, and at the end of the run of all other disks
	reported  []status.InDoubtRange // by POSSIBLE_DUPLICATES
	orphaned  []string              // the orphaned streams that gateways have named in their logs

	gone               map[record]guarantees.Exception // records that an operation has destroyed or discarded
	atOldUpstreams     records                         // at an upstream cluster that was replaced
	firstAtNewUpstream map[string]int64                // by topic: the next sequence number at the last replacement
	deleted            records                         // that were upstream when the topic was deleted
	lostByRestore      records                         // that were upstream before a restore, but not in the backup
	departures         map[string][]int64              // by topic: the next sequence number each time its gateway left the logs of a site
	erasures           []erasure
}

func newOracle() oracle {
	return oracle{inventory: inventory{}, gone: map[record]guarantees.Exception{}, atOldUpstreams: records{}, deleted: records{},
		lostByRestore: records{}, firstAtNewUpstream: map[string]int64{}, departures: map[string][]int64{}}
}

// judge compares the records upstream with the ledger. It returns the faults that no exception covers, and the
// number of the others.
func (o *oracle) judge(ledger *rig.Ledger, upstream []fakekafka.Record) (faults []rig.Fault, excused map[guarantees.Exception]int) {
	v, _ := ledger.Compare(func(visit func(string, []byte)) error {
		for _, r := range upstream {
			visit(r.Key, r.Value)
		}
		return nil
	})
	all := slices.DeleteFunc(v.Faults, func(f rig.Fault) bool { return f.Kind == rig.Reordered }) // the ledger knows no partitions
	excused = map[guarantees.Exception]int{}
	for _, f := range append(all, orderFaults(upstream)...) {
		if e := o.exception(f); e != "" {
			excused[e]++
		} else {
			faults = append(faults, f)
		}
	}
	return faults, excused
}

// orderFaults returns the records that first arrive after a newer one in the same upstream partition, and
// those after which their topic switches partitions.
func orderFaults(upstream []fakekafka.Record) (faults []rig.Fault) {
	type source struct {
		topic     string
		partition int32
	}
	newest, partitions := map[source]int64{}, map[record][]int32{}
	for _, u := range upstream {
		r, _ := parseRecord(u.Value)
		from := source{r.Topic, u.Partition}
		if len(partitions[r]) == 0 && r.Seq < newest[from] {
			faults = append(faults, rig.Fault{Kind: rig.Reordered, Topic: r.Topic, Seq: r.Seq, After: newest[from]})
		}
		newest[from], partitions[r] = max(newest[from], r.Seq), append(partitions[r], u.Partition)
	}
	for r, in := range partitions {
		next := partitions[record{r.Topic, r.Seq + 1}]
		isTogether := slices.ContainsFunc(in, func(p int32) bool { return slices.Contains(next, p) })
		if len(next) > 0 && !isTogether {
			faults = append(faults, rig.Fault{Kind: moved, Topic: r.Topic, Seq: r.Seq, After: r.Seq + 1})
		}
	}
	return faults
}

// exception returns the exception that covers a fault, or "".
func (o *oracle) exception(f rig.Fault) guarantees.Exception {
	r, newer := record{f.Topic, f.Seq}, record{f.Topic, f.After}
	switch f.Kind {
	case rig.Lost:
		if o.atOldUpstreams.has(r) {
			return guarantees.UpstreamReplaced
		}
		return o.gone[r]
	case rig.Duplicated:
		if (o.isInDoubt(r) || o.isResentByTwoOrphans(r)) && o.hasTwoIdentities(r) {
			return guarantees.OrphanedDuplicates
		}
		if o.isReported(r, drain.DoubtRecreated) {
			return guarantees.TopicRecreated
		}
	case rig.Reordered:
		return o.lateness(r, newer)
	case moved:
		if !o.shareLog(r, newer) {
			return guarantees.UpstreamPartitionChanges
		}
	}
	return ""
}

// lateness returns the exception under which r may arrive after newer, or "".
func (o *oracle) lateness(r, newer record) guarantees.Exception {
	switch {
	case o.atOldUpstreams.has(r):
		return guarantees.UpstreamReplaced
	case o.deleted.has(r) && o.isReported(r, drain.DoubtResent):
		return guarantees.ResentOrder
	case o.lostByRestore.has(r) && o.isReported(r, drain.DoubtResent) && o.isOrphanedWithout(r, newer):
		return guarantees.ResentOrder // the newer log does not wait for an orphaned one that was already drained
	case o.isReported(r, drain.DoubtRecreated):
		return guarantees.TopicRecreated
	case o.isInDoubt(r):
		return guarantees.OrphanedDuplicates
	case o.isOrphanedWithout(r, newer) && len(o.disksWith(r, newer)) > 1: // a single gateway drains its older logs first
		return guarantees.OrphanedOrder
	case o.wasLeftBehind(r, newer):
		return guarantees.LeftSiteOrder
	}
	return ""
}

// wasLeftBehind reports whether the device's gateway left its site between two records, without a copy of the
// older one.
func (o *oracle) wasLeftBehind(r, newer record) bool {
	hasLeft := slices.ContainsFunc(o.departures[r.Topic], func(at int64) bool { return r.Seq < at && at <= newer.Seq })
	hasOrphan := slices.ContainsFunc(o.inventory[r], func(at location) bool { return at.disk == r.Topic && metadata.IsOrphan(at.log.Stream) })
	return hasLeft && !hasOrphan
}

// isReported reports whether a gateway has warned about a range that contains r.
func (o *oracle) isReported(r record, reason status.DoubtReason) bool {
	for _, u := range o.reported {
		for _, at := range o.inventory[r] {
			sameLog := at.log.Partition == u.Partition
			isInRange := u.First <= at.offset && at.offset <= u.Last
			isOfKind := u.Doubt == reason && (reason != drain.DoubtOrphaned || metadata.IsOrphan(at.log.Stream))
			if sameLog && isInRange && isOfKind {
				return true
			}
		}
	}
	return false
}

func (o *oracle) isInDoubt(r record) bool {
	return o.isReported(r, drain.DoubtOrphaned)
}

// isResentByTwoOrphans reports whether the upstream has lost r while two orphaned logs had it. If these are copies of a
// standalone gateway's log, the warning gives the loss as its reason.
func (o *oracle) isResentByTwoOrphans(r record) bool {
	orphans := map[string]bool{}
	for _, at := range o.inventory[r] {
		if metadata.IsOrphan(at.log.Stream) {
			orphans[at.log.Stream] = true
		}
	}
	return len(orphans) > 1 && o.deleted.has(r) && o.isReported(r, drain.DoubtResent)
}

// hasTwoIdentities reports whether there is a reason for r to be sent under two producer IDs. Otherwise the
// upstream must deduplicate it, regardless of any warning. The possible reasons are that r
// was stored twice, that its whole site has restarted since (which may have lost the seed of its producer
// ID), or that the upstream was replaced after its log was created.
func (o *oracle) hasTwoIdentities(r record) bool {
	first := o.inventory[r][0]
	return slices.ContainsFunc(o.inventory[r], func(at location) bool {
		storedAgain := at.epoch != first.epoch || at.offset != first.offset
		isOfEarlierGeneration := generation(at.epoch) < generation(at.lastEpoch)
		return storedAgain || isOfEarlierGeneration || o.predatesUpstream(at)
	})
}

// predatesUpstream reports whether a location is in an orphaned log that was created before the upstream
// cluster was replaced. Its cursor may then refer to the previous cluster.
func (o *oracle) predatesUpstream(at location) bool {
	if !metadata.IsOrphan(at.log.Stream) {
		return false
	}
	for r, locations := range o.inventory {
		if r.Seq < o.firstAtNewUpstream[r.Topic] && slices.ContainsFunc(locations, at.isInLogOf) {
			return true
		}
	}
	return false
}

func generation(epoch int32) int32 { return epoch / metadata.EpochGap }

// isOrphanedWithout reports whether r is in an orphaned log that a gateway has named, and that lacks newer.
func (o *oracle) isOrphanedWithout(r, newer record) bool {
	return slices.ContainsFunc(o.inventory[r], func(at location) bool {
		return o.isNamed(at.log.Stream) && !slices.ContainsFunc(o.inventory[newer], at.isInLogOf)
	})
}

// isNamed reports whether a gateway has named an orphaned stream in its log. An adoption changes the name, but
// keeps its number.
func (o *oracle) isNamed(stream string) bool {
	number, previous, isOrphan := metadata.ParseOrphanName(stream)
	return isOrphan && slices.Contains(o.orphaned, metadata.OrphanName(number, previous))
}

// shareLog reports whether both records are in the same logs, so that the same drain sends them.
func (o *oracle) shareLog(a, b record) bool {
	isWith := func(x, y record) bool {
		return !slices.ContainsFunc(o.inventory[x], func(at location) bool {
			return metadata.IsOrphan(at.log.Stream) && !slices.ContainsFunc(o.inventory[y], at.isInLogOf)
		})
	}
	return isWith(a, b) && isWith(b, a)
}

func (o *oracle) disksWith(all ...record) map[string]bool {
	disks := map[string]bool{}
	for _, r := range all {
		for _, at := range o.inventory[r] {
			disks[at.disk] = true
		}
	}
	return disks
}

// explain describes where the first record of each fault kind and topic is, both upstream and on disk.
func (o *oracle) explain(faults []rig.Fault, upstream []fakekafka.Record) string {
	var text strings.Builder
	describe := func(r record, what string) {
		fmt.Fprintf(&text, "%s %d, %s:\n", r.Topic, r.Seq, what)
		for _, u := range upstream {
			if found, _ := parseRecord(u.Value); found == r {
				fmt.Fprintf(&text, "  upstream partition %d, offset %d, producer %x\n", u.Partition, u.Offset, u.ProducerID)
			}
		}
		for _, at := range o.inventory[r] {
			fmt.Fprintf(&text, "  disk %s, %s, offset %d, epoch %d\n", at.disk, at.log, at.offset, at.epoch)
		}
	}
	seen := map[string]bool{}
	for _, f := range faults {
		if seen[f.Kind+f.Topic] {
			continue
		}
		seen[f.Kind+f.Topic] = true
		describe(record{f.Topic, f.Seq}, f.Kind)
		if f.After > 0 {
			describe(record{f.Topic, f.After}, "the newer record")
		}
	}
	fmt.Fprintf(&text, "reported as possible duplicates: %+v\n", o.reported)
	return text.String()
}

// A gateway has the records 1 and 2 in an orphaned log, and 3 in its current one. Record 1 may arrive late only if a
// restore has lost it, the gateway has reported it, and the newer record is in the other log.
func TestOracleAfterRestore(t *testing.T) {
	const orphan = metadata.OrphanPrefix + "00000001." + stream
	for name, c := range map[string]struct {
		lost, reported, newer int64
		want                  guarantees.Exception
	}{
		"lost and reported":      {1, 1, 3, guarantees.ResentOrder},
		"another one is lost":    {2, 1, 3, ""},
		"another is reported":    {1, 2, 3, ""},
		"reordered within a log": {1, 1, 2, ""},
	} {
		t.Run(name, func(t *testing.T) {
			o := newOracle()
			for seq, log := range map[int64]string{1: orphan, 2: orphan, 3: stream} {
				o.inventory[record{"t", seq}] = []location{{disk: "a0", log: metadata.PartitionID{Stream: log}, offset: seq}}
			}
			o.orphaned = []string{orphan}
			o.lostByRestore[record{"t", c.lost}] = struct{}{}
			o.reported = []status.InDoubtRange{{Stream: orphan, First: c.reported, Last: c.reported, Doubt: drain.DoubtResent}}
			if got := o.lateness(record{"t", 1}, record{"t", c.newer}); got != c.want {
				t.Errorf("got the exception %q, want %q", got, c.want)
			}
		})
	}
}

// The oracle accepts a fault only for the records that an exception has affected. In each case gateway b has
// left its site with an orphaned log of the records 1 to 4. The site has stored 4 again, and then 5. Gateway b
// has warned of 3 and 4.
func TestOracle(t *testing.T) {
	const orphan = metadata.OrphanPrefix + "00000002." + stream
	type upstream = []int64 // sequence numbers; negative ones are in another partition
	lost := func(seq int64) rig.Fault { return rig.Fault{Kind: rig.Lost, Topic: "t", Seq: seq} }
	twice := func(seq int64) rig.Fault { return rig.Fault{Kind: rig.Duplicated, Topic: "t", Seq: seq} }
	late := func(seq, after int64) rig.Fault {
		return rig.Fault{Kind: rig.Reordered, Topic: "t", Seq: seq, After: after}
	}
	unreported := func(o *oracle) { o.reported, o.orphaned = nil, nil }
	deleted := func(o *oracle) { o.deleted[record{"t", 1}] = struct{}{} }
	resent := func(o *oracle) { o.deleted[record{"t", 4}], o.reported[0].Doubt = struct{}{}, drain.DoubtResent }
	resentByTwo := func(o *oracle) {
		resent(o)
		o.inventory[record{"t", 4}][0].log.Stream = metadata.OrphanPrefix + "00000001." + stream
	}
	for name, c := range map[string]struct {
		arrived upstream
		change  func(*oracle)
		want    []rig.Fault
	}{
		"no fault":                     {arrived: upstream{1, 2, 3, 4, 5}},
		"reported duplicate":           {arrived: upstream{1, 2, 3, 4, 5, 4}},
		"unreported duplicate":         {upstream{1, 2, 3, 4, 5, 4}, unreported, []rig.Fault{twice(4)}},
		"duplicate outside the range":  {upstream{1, 2, 3, 4, 2, 4, 5}, nil, []rig.Fault{twice(2)}},
		"reported, but without cause":  {upstream{1, 2, 3, 3, 4, 5}, nil, []rig.Fault{twice(3)}},
		"duplicate of a site's record": {upstream{1, 2, 3, 4, 5, 5}, nil, []rig.Fault{twice(5)}},
		"resent by one orphan":         {upstream{1, 2, 3, 4, 4, 5}, resent, []rig.Fault{twice(4)}},
		"resent by two orphans":        {upstream{1, 2, 3, 4, 4, 5}, resentByTwo, nil},
		"orphan behind the site":       {arrived: upstream{5, 1, 2, 3, 4}},
		"unreported orphan behind it":  {upstream{1, 2, 3, 5, 4}, unreported, []rig.Fault{late(4, 5)}},
		"reordered within a log":       {upstream{2, 1, 3, 4, 5}, nil, []rig.Fault{late(1, 2)}},
		"resent without a report":      {upstream{2, 1, 3, 4, 5}, deleted, []rig.Fault{late(1, 2)}},
		"moved with the site":          {arrived: upstream{1, 2, 3, 4, -5}},
		"moved within a log":           {upstream{-1, 2, 3, 4, 5}, nil, []rig.Fault{{Kind: moved, Topic: "t", Seq: 1, After: 2}}},
		"left behind in the site":      {arrived: upstream{1, 2, 3, 5, 4}, change: func(o *oracle) { unreported(o); o.departures["t"] = []int64{5} }},
		"departure before both":        {upstream{1, 2, 3, 5, 4}, func(o *oracle) { unreported(o); o.departures["t"] = []int64{4} }, []rig.Fault{late(4, 5)}},
		"lost":                         {upstream{1, 2, 3, 5}, nil, []rig.Fault{lost(4)}},
		"lost beside a destroyed one": {upstream{3, 4, 5}, func(o *oracle) { o.gone[record{"t", 1}] = guarantees.AllCopiesDestroyed },
			[]rig.Fault{lost(2)}},
	} {
		t.Run(name, func(t *testing.T) {
			o, ledger := newOracle(), rig.NewLedger()
			for seq := int64(1); seq <= 5; seq++ {
				ledger.Published("t", seq, payload("t", seq))
				ledger.Acked("t", seq)
				r, inSite := record{"t", seq}, location{disk: "a0", log: metadata.PartitionID{Stream: stream}, offset: seq - 1}
				if seq >= 4 {
					inSite.epoch = 1
				}
				o.inventory[r] = []location{inSite}
				if seq <= 4 {
					o.inventory[r] = append(o.inventory[r], location{disk: "b0", log: metadata.PartitionID{Stream: orphan}, offset: seq - 1})
				}
			}
			o.orphaned, o.reported = []string{orphan}, []status.InDoubtRange{{Stream: orphan, First: 2, Last: 3, Doubt: drain.DoubtOrphaned}}
			if c.change != nil {
				c.change(&o)
			}
			var arrived []fakekafka.Record
			for _, seq := range c.arrived {
				r := fakekafka.Record{Key: "t", Value: payload("t", max(seq, -seq))}
				if seq < 0 {
					r.Partition = 1
				}
				arrived = append(arrived, r)
			}
			if got, _ := o.judge(ledger, arrived); !slices.Equal(got, c.want) {
				t.Errorf("got faults %+v, want %+v", got, c.want)
			}
		})
	}
}
