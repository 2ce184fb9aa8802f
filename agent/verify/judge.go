package verify

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/bridge/status"
)

// judge adds a log's records and findings to their sites.
func (v *verifier) judge(l *log) {
	branches := l.sorted()
	forked := hasForked(branches)
	for _, b := range branches {
		v.judgeRecords(b, forked, branches)
	}
	gaps := l.gaps(branches)
	for _, a := range l.accounts {
		if !v.isSelected(a.site) {
			continue
		}
		if !a.isCurrent {
			v.site(a.site).holdBack(a.Last, "a partition has changed gateways")
		}
		for _, d := range a.Destinations {
			if d.To == 0 && v.topics[d.Topic].isCompacted {
				v.site(a.site).addUnknown("", fmt.Sprintf("topic %s is compacted, which hides gaps and duplicates", d.Topic))
			}
		}
		for _, g := range a.alignWithLedger(v.unfilled(a, gaps[a])) {
			if v.isInRange(l, &g) {
				v.judgeGap(a, g)
			}
		}
	}
}

// judgeRecords adds the records that were found of a branch. sorted holds all branches of its log.
func (v *verifier) judgeRecords(b *branch, forked bool, sorted []*branch) {
	if b.records+b.replays == 0 {
		return
	}
	name := b.site
	a := b.account()
	if a != nil {
		name = a.site
	}
	s := v.site(name)
	s.Records += b.records
	s.Replayed += b.replays
	if a == nil && (s.UpTo.IsZero() || b.earliest < s.UpTo.UnixMilli()) {
		f := s.addUnknown(b.log.name, "no status report lists this log, so only its duplicates can be found")
		if last := (edge{time: b.latest + 1}).asTime(); last.After(f.Until) { // --since must be later to exclude it
			f.Until = last
		}
	}
	for _, d := range b.duplicates {
		s.Findings = append(s.Findings, d.finding(Duplicated, b.log.name, ""))
	}
	late := b.lateInLog
	if forked {
		late = b.late
	}
	for _, l := range late {
		s.Findings = append(s.Findings, l.finding(OutOfOrder, b.log.name, ""))
	}
	tail := &b.originals[len(b.originals)-1]
	isUnreported := b.to < tail.from && tail.before.time < min(s.UpTo.UnixMilli(), v.until)
	if forked && isUnreported && !b.hasSuccessor(sorted) {
		s.addUnknown(b.log.name, fmt.Sprintf("a copy of its disk ends at offset %d, and no report says whether that copy had more records", tail.from-1))
	}
	if slices.ContainsFunc(b.originals, func(g span) bool { return g.isUncertain && v.isInRange(b.log, &g) }) {
		s.addUnknown(b.log.name, "it has too many gaps to tell late records from duplicates")
	}
}

// isInRange reports whether any records of a gap may be in the time range. The timestamps of its neighbors may be
// wrong, so all other records of the log have to agree before it is excluded.
func (v *verifier) isInRange(l *log, g *span) bool {
	isBefore := g.after.time < v.since && g.to <= l.firstSince
	isAfter := g.before.time >= v.until && g.from > l.lastUntil
	return !isBefore && !isAfter
}

// unfilled returns what replays have left of an account's gaps. It counts the other records as found, and
// settles the gaps that its ledger can't explain.
func (v *verifier) unfilled(a *account, gaps []gap) (all []span) {
	s := v.site(a.site)
	l := v.logs[a.Log]
	for _, g := range gaps {
		replayed := l.replayed
		if g.branch != nil {
			replayed = g.branch.replayed
		}
		left := replayed.removeFrom(g.span)
		if len(left) > 0 && v.isInRange(l, &g.span) && g.isAbandoned() {
			s.Findings = append(s.Findings, g.finding(Unknown, l.name, "not in Kafka, and from a copy of its disk that no longer reports"))
			continue
		}
		all = append(all, left...)
		if v.isInRange(l, &g.span) {
			s.Records += g.records - countWithin(left, g.from, g.to)
		}
		for _, o := range a.Omissions {
			a.replayedIn[o] += countWithin([]span{g.span}, o.From, o.To) - countWithin(left, o.From, o.To)
		}
	}
	return all
}

// alignWithLedger sorts gaps, and cuts them wherever the ledger changes, so that one explanation fits each. It joins those that
// are adjacent, and those in a scattered omission, since only their total can be checked.
func (a *account) alignWithLedger(gaps []span) (aligned []span) {
	slices.SortStableFunc(gaps, func(x, y span) int { return cmp.Compare(x.from, y.from) })
	cuts := []int64{a.Drained}
	for _, o := range a.Omissions {
		cuts = append(cuts, o.From, o.To)
	}
	for _, d := range a.Destinations {
		cuts = append(cuts, d.From, d.To)
	}
	slices.Sort(cuts)
	belongTogether := func(x, y span) bool {
		hasBoth := func(o status.Omission) bool {
			return o.IsScattered() && o.Overlap(x.from, x.to) > 0 && o.Overlap(y.from, y.to) > 0
		}
		areAdjacent := x.to == y.from && !slices.Contains(cuts, x.to)
		return areAdjacent || slices.ContainsFunc(a.Omissions, hasBoth)
	}
	add := func(g span) {
		if n := len(aligned); n > 0 && belongTogether(aligned[n-1], g) {
			aligned[n-1].absorb(g)
			return
		}
		aligned = append(aligned, g)
	}
	for _, g := range gaps {
		for _, cut := range cuts {
			if g.isWhole() && g.from < cut && cut < g.to {
				add(g.within(g.from, cut))
				g = g.within(cut, g.to)
			}
		}
		add(g)
	}
	return aligned
}

// judgeGap adds the findings that explain a gap.
func (v *verifier) judgeGap(a *account, g span) {
	s := v.site(a.site)
	if g.records == 0 {
		s.addUnknown(a.Log, fmt.Sprintf("a copy of its disk continues at offset %d, and no report says any longer where that copy began", g.from))
		return
	}
	if g.before.time >= min(v.until, v.Fleet.Time.UnixMilli()) {
		g.before.time = noneBefore.time // it is wrong, so the site must not be called complete up to then
	}
	hasOmitted := false
	for _, o := range a.Omissions {
		if o.Overlap(g.from, g.to) > 0 && o.IsScattered() && a.replayedIn[o] > 0 {
			o.Records -= a.replayedIn[o] // or those have filled a gap; only the count is known
			g.isUncertain = true
		}
		if o.Reason == status.OmittedID && a.isDeadLetter(g.from) {
			continue // it was too large even without its ID
		}
		part := g
		if part.records = min(g.records, o.Records, o.Overlap(g.from, g.to)); part.records > 0 {
			kind, reason := s.explainOmission(o.Reason, part.records)
			s.Findings = append(s.Findings, part.finding(kind, a.Log, reason))
			g.records -= part.records
			hasOmitted = true
		}
	}
	if g.records == 0 || (g.from >= a.Drained && !v.logs[a.Log].isOrdered(g.from)) { // the backlog of live_first
		return
	}
	kind, reason := v.explainAbsence(a, &g)
	f := g.finding(kind, a.Log, reason)
	switch {
	case kind == Missing && hasOmitted:
		f.Reason = "a replay would also send what the site has left out there"
	case kind == Missing:
		f.Command = "cistern drain replay --records " + record.LogRange{Log: a.Log, From: g.from, To: g.to}.String()
	}
	s.Findings = append(s.Findings, f)
}

func (s *Site) explainOmission(reason status.OmissionReason, records int64) (Kind, string) {
	switch reason {
	case status.OmittedSkipped:
		return Discarded, "skipped by an operator"
	case status.OmittedDropped:
		return Discarded, "dropped by a size or age limit at the site"
	case status.OmittedSiteOnly:
		return Discarded, "kept on site, since the stream has drain = false"
	case status.OmittedLost:
		return Missing, "lost on the site's disks"
	case status.OmittedID:
		return Unknown, "sent without an id, which would have exceeded the topic's size limit"
	case status.OmittedDeadLettered:
		return s.explainDeadLetters(records)
	}
	return Unknown, fmt.Sprintf("omitted as %q, which this version does not know", reason)
}

func (s *Site) explainDeadLetters(records int64) (Kind, string) {
	switch {
	case api.HasDoubt(s.Doubts, api.DoubtDeadLetters):
		return Unknown, "rejected by Kafka; `cistern drain retry cistern.dlq` sends it again"
	case records > s.deletedDeadLetters:
		return Unknown, "rejected by Kafka, and in no dead-letter queue that the site reports"
	}
	s.deletedDeadLetters -= records
	return Discarded, "rejected by Kafka, and deleted by an operator"
}

// explainAbsence returns Missing only if the site has sent the records of g, and Kafka should still have them.
func (v *verifier) explainAbsence(a *account, g *span) (kind Kind, reason string) {
	if g.to > a.Drained {
		return Unknown, "not in Kafka, and not drained according to the site's last report"
	}
	kind = Unknown
	reason = "not in Kafka, and not known to have been sent to this cluster"
	for _, d := range a.Destinations {
		t := v.topics[d.Topic]
		followsRetained := a.follows(g, d, t) // retention deletes in the order of arrival, so it has spared everything after that record
		switch {
		case !d.Overlaps(g.from, g.to):
		case d.WithoutIDs:
			return Unknown, "sent without ids; see headers in [mqtt]"
		case t.isForbidden:
			return Unknown, "no permission to read topic " + t.name
		case t.isDeleted && d.To > 0:
			return Unknown, "sent to the former topic " + t.name + ", which was deleted"
		case t.isCompacted:
			return Unknown, "compaction may have removed them from topic " + t.name
		case t.isTruncated && !followsRetained:
			return Unknown, "retention may have deleted them from topic " + t.name + "; --since checks only newer records"
		case g.isUncertain:
			return Unknown, "not in Kafka, or among gaps that can't be told apart"
		case t.isDeleted:
			kind = Missing
			reason = "topic " + t.name + " does not exist"
		default:
			kind = Missing
			reason = ""
		}
	}
	return kind, reason
}

// follows reports whether the records of g, if topic t has them, lie after a record that was read there. d leads to t.
func (a *account) follows(g *span, d status.Destination, t *topic) bool {
	return g.before.topic == t && !d.LiveFirst && !a.isDeadLetter(g.from-1)
}

func (s *span) finding(kind Kind, log, reason string) Finding {
	return Finding{Kind: kind, Log: log, First: s.from, Last: s.to - 1, Records: s.records, Since: s.before.asTime(), Until: s.after.asTime(), Reason: reason}
}

// asTime returns zero if there is no record, or JSON can't express its time.
func (e edge) asTime() time.Time {
	const year10000 = 253402300800000
	if e.time < 0 || e.time >= year10000 {
		return time.Time{}
	}
	return time.UnixMilli(e.time).UTC()
}
