package drain

import "slices"

// origin describes the gateway that sent a batch.
type origin struct {
	disk  int64 // simulation.seed, which changes when an image is restored
	order Order
}

// noteMergedRanges notes the undrained ranges that span several producer sessions because the checkpoint is full.
func (s *simulation) noteMergedRanges(r *checkpoint, log Log) {
	for _, f := range r.Older {
		if _, earlier := log.EndOffsetForEpoch(f.LogEpoch - 1); earlier > f.From && len(r.Older) >= maxRanges {
			s.mergedAt = append(s.mergedAt, f.From)
		}
	}
}

// markRolledBack notes the records that a restored image has sent again because it could not recognize the original's
// batch (cases 1 and 2 of disk-rolled-back in docs/reference/failures.md). The caller holds s.broker.mu.
func (s *simulation) markRolledBack() {
	s.rolledBack = map[recordID]bool{}
	previous := map[recordID]brokerBatch{}
	for _, again := range s.broker.log {
		for _, r := range again.records {
			original, isRepeat := previous[r]
			previous[r] = again
			if excused, isKnown := s.rolledBack[r]; !isRepeat || (isKnown && !excused) {
				continue
			}
			isFromImage := again.origin.disk != original.origin.disk
			s.rolledBack[r] = isFromImage && (s.areNumberedDifferently(original, again) || s.hasOvertaken(original, again))
		}
	}
}

// areNumberedDifferently reports whether the flows of two batches differ because the original has dropped records, or ranges
// were merged. Flows that start at the same offset can differ only in a recreated topic: the original has passed a gap
// there, whereas the image starts after it.
func (s *simulation) areNumberedDifferently(original, again brokerBatch) bool {
	mayDifferAtSameStart := s.broker.topics > 0 && original.id != again.id
	if original.flowStart() == again.flowStart() && !mayDifferAtSameStart {
		return false
	}
	for r := range s.missing {
		// An image that reaches a rejected record omits it too, and derives the same ID. One that skips past it does not.
		isRederived := s.broker.poison[r] != "" && again.flowStart() <= r.offset
		if r.offset == original.flowStart()-1 && !isRederived {
			return true
		}
	}
	return slices.Contains(s.mergedAt, min(original.flowStart(), again.flowStart()))
}

// isSentByOriginal reports whether a record was sent from a disk that has since been restored from an image.
func (s *simulation) isSentByOriginal(r recordID) bool {
	return slices.ContainsFunc(s.broker.log, func(a brokerBatch) bool { return a.origin.disk != s.seed && slices.Contains(a.records, r) })
}

// hasOvertaken reports whether the original sent its batch ahead of an older flow, which the image then continued. In
// strict order, the image concludes from that flow that no later one was sent.
func (s *simulation) hasOvertaken(original, again brokerBatch) bool {
	if original.origin.order != OrderLiveFirst {
		return false
	}
	return slices.ContainsFunc(s.broker.log, func(older brokerBatch) bool {
		isBetween := original.base < older.base && older.base < again.base
		return isBetween && older.origin == origin{again.origin.disk, OrderStrict} && older.flowStart() < again.flowStart()
	})
}

// flowStart returns the offset of sequence number 0, provided that no filter has skipped records.
func (a brokerBatch) flowStart() int64 { return a.records[0].offset - int64(a.first) }
