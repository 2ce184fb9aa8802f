package drain

import (
	"fmt"
	"slices"
	"strings"

	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/segstore/batch"
)

// sentIDs holds every ID that has been sent or dead-lettered.
type sentIDs struct {
	byRecord map[recordID]string
	records  map[string]recordID
}

// checkIDs checks that each record of a batch has one ID, ever, and shares it with no other. The caller holds br.mu.
func (br *broker) checkIDs(b []byte, sink *modelSink) {
	h, _ := batch.ParseHeader(b)
	log := sink.log.(*view)
	log.mu.Lock()
	starts := min(sink.number, int(log.epoch-h.LeaderEpoch))
	log.mu.Unlock()
	hasLostSeed := starts >= maxSeeds // see "Record ids" in docs/reference/records.md
	if br.sentIDs.records == nil {
		br.sentIDs = sentIDs{map[recordID]string{}, map[string]recordID{}}
	}
	for r := range batch.Records(b, 1<<20) {
		i := slices.IndexFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == record.HeaderID })
		if i < 0 {
			br.violations = append(br.violations, "a record has no ID")
			return
		}
		own, id := parseRecordID(r.Value), string(r.Headers[i].Value)
		if other, ok := br.sentIDs.records[id]; (ok && other != own) || !strings.HasSuffix(id, fmt.Sprint("/", own.offset)) {
			br.violations = append(br.violations, fmt.Sprintf("record %v has the ID %s of another one", own, id))
		}
		if before, ok := br.sentIDs.byRecord[own]; ok && before != id && !hasLostSeed {
			br.violations = append(br.violations, fmt.Sprintf("record %v has the IDs %s and %s", own, before, id))
		}
		br.sentIDs.records[id], br.sentIDs.byRecord[own] = own, id
	}
}

// checkLedger checks that the ledger accounts for every record of the current history that has not arrived, and for no more
// than were allowed to be omitted.
func (s *simulation) checkLedger(seen map[recordID]int) error {
	stored := s.siteState.lazy
	if stored == nil {
		stored = s.siteState.durable
	}
	l, _ := Ledger(stored, s.log.view(-1), s.log.hw, Cluster{})
	left := slices.Clone(l.Omissions)
	slices.SortFunc(left, func(a, b status.Omission) int { return int(a.To - b.To) })
	for offset := s.first; offset < s.log.hw; offset++ {
		r := s.log.recordAt(offset)
		covers := func(o status.Omission) bool { return o.Overlap(offset, offset+1) > 0 }
		countsAsOmitted := s.mayBeOmitted(r, seen) && slices.ContainsFunc(l.Omissions, covers)
		if seen[r] > 0 && !countsAsOmitted && !hasDestination(l, offset) {
			return fmt.Errorf("offset %d has arrived, but the destinations are %+v", offset, l.Destinations)
		}
		if !s.mustBeOmitted(r, seen) {
			continue
		}
		i := slices.IndexFunc(left, func(o status.Omission) bool { return o.Records > 0 && covers(o) })
		// skipped: after a loss upstream, the lowest count applies, and retention may prevent the second pass.
		mayBeUncounted := s.recounts(r) > 0 && (slices.ContainsFunc(left, covers) || s.causes.gone[r])
		switch {
		case i >= 0:
			left[i].Records--
		case !mayBeUncounted && !s.isMaskTruncated(r):
			return fmt.Errorf("offset %d has not arrived, but the omissions are %+v", offset, l.Omissions)
		}
	}
	for _, o := range l.Omissions {
		allowed := int64(0)
		for offset := o.From; offset < o.To; offset++ {
			if s.mayBeOmitted(s.log.recordAt(offset), seen) {
				allowed++
			}
		}
		if o.Records > allowed {
			return fmt.Errorf("the omission %+v could hide a loss: only %d of its records may be missing", o, allowed)
		}
	}
	return nil
}

// hasDestination reports whether the ledger says where an offset went, or may have had to forget that.
func hasDestination(l status.Ledger, offset int64) bool {
	covers := func(d status.Destination) bool { return d.Overlaps(offset, offset+1) }
	return slices.ContainsFunc(l.Destinations, covers) || len(l.Destinations) == maxDestinations
}

// isMaskTruncated reports whether a filter has selected both a record and a later one that an election has truncated
// (unclean-election). The ledger has only a count for the two, and keeps the lowest possible one.
func (s *simulation) isMaskTruncated(r recordID) bool {
	isFiltered := func(r recordID) bool { _, ok := s.causes.filteredAt[r]; return ok }
	return isFiltered(r) && slices.ContainsFunc(s.causes.abandoned, func(later recordID) bool {
		return isFiltered(later) && later.offset > r.offset && s.log.recordIn(later.history, r.offset) == r
	})
}
