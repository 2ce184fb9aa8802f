package drain

import (
	"cmp"
	"math"
	"slices"

	"cistern/bridge/record"
	"cistern/bridge/status"
)

// Limits that keep checkpoints and status reports small.
const (
	maxOmissions    = 16
	maxDestinations = 4
	maxBranches     = 4
)

// ledger is the stored part of a [status.Ledger]. It influences what is sent only through partition.areOmitted and
// LastTarget. Its slices are never modified in place, so copies can share them.
type ledger struct {
	Destinations []status.Destination `msgpack:"to,omitempty"`
	Omissions    []status.Omission    `msgpack:"omitted,omitempty"`
	// Passed is the highest offset that the partition's cursor has had. If records below it have expired when they
	// are to be resent, the upstream has lost them, and the site has not dropped them.
	Passed int64 `msgpack:"passed,omitempty"`
	// CreatedTopic is the ID of the last topic that a drainer of this partition has created, or nil.
	CreatedTopic *[16]byte      `msgpack:"created,omitempty"`
	Clusters     clusterHistory `msgpack:"clusters,omitempty"`
}

// omit records that none of the offsets [from, to) is sent.
func (l *ledger) omit(reason status.OmissionReason, from, to int64) {
	if reason == status.OmittedDropped {
		from = max(from, l.Passed)
	}
	l.add(status.Omission{Reason: reason, From: from, To: to, Records: to - from})
}

// omitMasked records what the mask of f has skipped below offset end.
func (l *ledger) omitMasked(f flowState, end int64) {
	if m := f.Mask; !m.isSummary() {
		l.merge(status.OmittedSkipped, f.firstSent(), end, func(from, to int64) int64 { return m.countFrom(from) - m.countFrom(to) })
	}
}

// add adds an omission whose records may be anywhere in its range.
func (l *ledger) add(o status.Omission) {
	l.merge(o.Reason, o.From, o.To, func(from, to int64) int64 { return min(o.Records, to-from) })
}

// merge adds an omission among the offsets [from, to). count returns the most records that it can have in a part of them.
//
// The drain may pass offsets twice. Records within a known omission are therefore taken to be the ones that it
// already counts: a count that is too high would hide a loss.
func (l *ledger) merge(reason status.OmissionReason, from, to int64, count func(from, to int64) int64) {
	o := status.Omission{Reason: reason, From: from, To: to, Records: count(from, to)}
	if o.Records <= 0 {
		return
	}
	var all []status.Omission
	for _, known := range l.Omissions {
		if known.Reason != reason || known.Overlap(from, to) == 0 {
			all = append(all, known)
			continue
		}
		repeated := count(max(from, known.From), min(to, known.To))
		o.Records += max(0, known.Records-repeated)
		o.From, o.To = min(o.From, known.From), max(o.To, known.To)
	}
	all = append(all, o)
	slices.SortStableFunc(all, func(a, b status.Omission) int { return cmp.Compare(a.From, b.From) })
	for {
		i, j, distance := closestOmissions(all)
		if distance > 0 && len(all) <= maxOmissions {
			break
		}
		all[i].To = all[j].To
		all[i].Records += all[j].Records
		all = slices.Delete(all, j, j+1)
	}
	l.Omissions = all
}

// closestOmissions returns the two omissions with the same reason that have the fewest offsets between them.
func closestOmissions(sorted []status.Omission) (first, second int, distance int64) {
	distance = math.MaxInt64
	previous := map[status.OmissionReason]int{}
	for j, o := range sorted {
		if i, ok := previous[o.Reason]; ok && o.From-sorted[i].To < distance {
			first = i
			second = j
			distance = o.From - sorted[i].To
		}
		previous[o.Reason] = j
	}
	return first, second, distance
}

// truncate forgets the offsets from end onward, since other records are going to have them.
func (l *ledger) truncate(end int64) {
	var kept []status.Omission
	for _, o := range l.Omissions {
		o.Records -= o.Overlap(end, o.To) // any of those may have been counted
		o.To = min(o.To, end)
		if o.Records > 0 {
			kept = append(kept, o)
		}
	}
	l.Omissions = kept
	l.Passed = min(l.Passed, end)
}

// use makes d the current destination, and reports whether the ledger has changed. The previous one has received
// no record beyond position or, with live_first, beyond logEnd.
func (l *ledger) use(d status.Destination, position, logEnd int64) bool {
	var all []status.Destination
	for _, old := range l.Destinations {
		same := d
		same.From, same.To = old.From, old.To
		switch {
		case old == same:
			d.From = min(d.From, old.From)
			continue
		case old.To == 0 && old.LiveFirst:
			old.To = logEnd
		case old.To == 0:
			old.To = position
		}
		if old.From < old.To {
			all = append(all, old)
		}
	}
	all = append(all[max(0, len(all)+1-maxDestinations):], d)
	hasChanged := !slices.Equal(all, l.Destinations)
	l.Destinations = all
	return hasChanged
}

// noteDestination adds the target of a new attempt to the ledger. before is the cursor as it was before the lookup.
func (f *flow) noteDestination(traits Traits, before Cursor) {
	target := f.cursor.Target
	logEnd := f.log.EndOffset()
	d := status.Destination{Cluster: target.Cluster, Topic: target.Topic, From: min(f.position(), before.Position),
		WithoutIDs: f.idsFor(&traits) == nil, LiveFirst: !f.isStrict()}
	if before.IsOpened() && before.Target.Cluster != target.Cluster {
		d.From = f.cursor.Position // another copy of the log may have sent the records before it to the previous cluster
	}
	f.mu.Lock()
	isNewCluster := f.ledger.enter(Cluster{ID: target.Cluster, Address: f.d.cfg.Address})
	hasChanged := f.ledger.use(d, f.cursor.Position, logEnd)
	if traits.CreatedTopic {
		f.ledger.CreatedTopic = &target.TopicID
	}
	f.mu.Unlock()
	if !hasChanged {
		return
	}
	f.durable = identity{} // so that it is stored before the next batch
	if isNewCluster || f.cursor.Position > before.Position {
		f.saveLazily() // there may be no next batch
	}
}

// noteOmission adds the offsets [from, to) to the ledger. The next write of the checkpoint stores them.
func (p *partition) noteOmission(reason status.OmissionReason, from, to int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ledger.omit(reason, from, to)
}

// areOmitted reports whether the ledger proves that all of the offsets [from, to) were omitted for good. An omission
// that was merged with distant ones does not, and another replica may still have dropped records.
func (p *partition) areOmitted(from, to int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.ledger.Omissions, func(o status.Omission) bool {
		return o.Reason != status.OmittedDropped && !o.IsScattered() && o.Overlap(from, to) == to-from
	})
}

// skipStart returns where the skipped range that reaches offset to starts, or 0 if the ledger has none.
func (p *partition) skipStart(to int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, o := range p.ledger.Omissions {
		if o.Reason == status.OmittedSkipped && o.Overlap(to-1, to) > 0 {
			return o.From
		}
	}
	return 0
}

// noteMasked is like noteOmission, for the records below end that the flow's mask has skipped.
func (f *flow) noteMasked(end int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ledger.omitMasked(f.asRange(), end)
}

// LastTarget returns where a partition's records went last according to an encoded checkpoint, or zero if that is
// unknown. createdTopic is the ID of the last topic that one of its drainers has created, or nil.
func LastTarget(stored []byte) (last Target, createdTopic *[16]byte) {
	r, _ := decodeCheckpoint(stored) // the drain reports a checkpoint that it can't read
	return append(r.Older, r.Live)[0].Target, r.Ledger.CreatedTopic
}

// HasSentTo reports whether a topic of this name is among the last few that an encoded checkpoint's records went to.
func HasSentTo(stored []byte, topic string) bool {
	r, _ := decodeCheckpoint(stored) // the drain reports a checkpoint that it can't read
	return slices.ContainsFunc(r.Ledger.Destinations, func(d status.Destination) bool { return d.Topic == topic })
}

// Ledger returns the ledger of a log according to an encoded checkpoint, without Orphaned, Last and Stale. drained
// is the result of [DrainedOffset], or of an earlier call to [Drainer.Cursor]. If present has no ID, the cluster of the
// last attempt counts. Ledger returns false if the checkpoint can't be decoded, or no producer session has started.
func Ledger(stored []byte, log Log, drained int64, present Cluster) (status.Ledger, bool) {
	r, err := decodeCheckpoint(stored)
	if err != nil || len(r.Seeds.All) == 0 {
		return status.Ledger{}, false
	}
	for _, f := range append(r.Older, r.Live) {
		r.Ledger.omitMasked(f, min(max(f.Position, drained), f.Mask.To))
	}
	l := status.Ledger{Log: record.LogName(log.Partition(), r.Seeds.Log), Drained: drained, Backdated: r.Backdating.Ever > 0,
		Destinations: r.Ledger.Destinations, Omissions: r.Ledger.Omissions, LeftBehind: r.Ledger.leftBehind(present, log, drained)}
	epoch, end := log.EndOffsetForEpoch(math.MaxInt32)
	for epoch >= max(0, r.Seeds.All[0].Since) && len(l.Branches) < maxBranches { // earlier ones may have been sent under other names
		previous, previousEnd := log.EndOffsetForEpoch(epoch - 1)
		b := status.Branch{Name: record.BranchName(epoch, r.Seeds.at(epoch)), From: previousEnd, To: min(end, drained)}
		if previous < 0 {
			b.From = log.StartOffset()
		}
		hasExpired := previous < 0 && b.From == b.To && b.To > 0
		if b.From < b.To || hasExpired {
			l.Branches = append(l.Branches, b)
		}
		epoch = previous
		end = previousEnd
	}
	return l, true
}
