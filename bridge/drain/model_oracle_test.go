package drain

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"cistern/bridge/status"
)

// This file is the model's oracle. Every check runs for every seed. An exception excuses only the records that its cause
// has affected, and the comments use its name from docs/guarantees.md and the pages that it links to.

// causes holds what the steps of a run have done to individual records. The broker notes its own losses.
type causes struct {
	gone       map[recordID]bool // deleted by retention (dropped-by-policy), or lost on disk (all-copies-corrupted)
	unsaved    map[recordID]bool // gone before a durable cursor had passed them
	skipped    map[recordID]bool // ahead of the cursor when an operator skipped past them
	filteredAt map[recordID]int  // broker.losses when a filter first selected them
	lacked     map[recordID]bool // missing from the log of a leader that led briefly
	abandoned  []recordID        // acknowledged, and then truncated (unclean-election)
}

func newCauses() causes {
	return causes{gone: map[recordID]bool{}, unsaved: map[recordID]bool{}, skipped: map[recordID]bool{},
		filteredAt: map[recordID]int{}, lacked: map[recordID]bool{}}
}

// check checks a run that has drained all of its records.
func (s *simulation) check() error {
	s.broker.mu.Lock()
	defer s.broker.mu.Unlock()
	if len(s.broker.violations) > 0 {
		return errors.New(s.broker.violations[0])
	}
	if len(s.unknown) > 0 {
		return fmt.Errorf("the offsets %v were reported as unknown, although the lookups could read the whole partition", s.unknown)
	}
	s.markRolledBack()
	seen := s.broker.arrivals()
	return errors.Join(s.checkExactlyOnce(seen), s.checkProducerOrder(), s.checkOrder(), s.checkCounts(seen), s.checkLedger(seen))
}

// arrivals returns how many copies of each record the broker has stored. The caller holds br.mu.
func (br *broker) arrivals() map[recordID]int {
	seen := map[recordID]int{}
	for _, a := range br.log {
		for _, r := range a.records {
			seen[r]++
		}
	}
	return seen
}

// mayBeUnknown reports whether a lookup has a cause, at present, to classify records in a range as unknown
// (lookup-unknown). A loss right after the range counts, since a merged range is unknown up to there. The caller holds br.mu.
func (br *broker) mayBeUnknown(in Range) bool {
	for r := range br.lost {
		if in.From <= r.offset && r.offset <= in.To {
			return true
		}
	}
	return br.hidesRecords()
}

// hidesRecords reports whether a scan may have been unable to read or recognize all of the gateways' batches.
func (br *broker) hidesRecords() bool {
	return br.quirks.hidesProducers() || br.start > 0 || br.othersBytes >= shortScanBytes
}

// checkExactlyOnce checks that the upstream has every record of the log once. checkCounts and checkLedger also cover
// the records that retention has deleted.
func (s *simulation) checkExactlyOnce(seen map[recordID]int) error {
	var twice, lost []recordID
	s.duplicates = 0
	for r, n := range seen {
		s.duplicates += min(1, n-1)
		if n > 1 && !s.mayRepeat(r) {
			twice = append(twice, r)
		}
	}
	for _, k := range s.log.batches {
		for o := k.first; o < k.next; o++ {
			r := recordID{k.history, o}
			mayBeMissing := s.missing[r] || s.broker.untraceable[r] || (k.lost && !k.onReplica)
			if seen[r] == 0 && !mayBeMissing {
				lost = append(lost, r)
			}
		}
	}
	if len(twice)+len(lost) > 0 {
		return fmt.Errorf("%d records lost %v, %d twice %v", len(lost), first(lost), len(twice), first(twice))
	}
	return nil
}

func first(r []recordID) []recordID { return r[:min(len(r), 5)] }

// mayRepeat reports whether a record is allowed to arrive twice: lookup-unknown and topic-recreated if it was reported,
// upstream-forgot-producer, or disk-rolled-back.
func (s *simulation) mayRepeat(r recordID) bool {
	return s.reported[r] || s.broker.forgotten[r] || s.rolledBack[r]
}

// checkProducerOrder checks that each producer's records have arrived in order.
func (s *simulation) checkProducerOrder() error {
	last := map[int64]int64{}
	for _, a := range s.broker.log {
		for _, r := range a.records {
			if before, ok := last[a.id]; ok && r.offset <= before && !s.mayRepeat(r) {
				return fmt.Errorf("producer %d: got offset %d after %d", a.id, r.offset, before)
			}
			last[a.id] = r.offset
		}
	}
	return nil
}

// checkOrder checks the order across producers: a record's first copy must not arrive after a record that followed it
// in the log. Two records that were never in the same log have no order (unclean-election, disk-rolled-back).
func (s *simulation) checkOrder() error {
	arrived := map[recordID]bool{}
	newest := map[int32]int64{} // the highest offset of each history
	for _, a := range s.broker.log {
		for _, r := range a.records {
			if arrived[r] {
				continue
			}
			arrived[r] = true
			mayBeLate := s.broker.lost[r] && s.late[r] // resent-order, topic-recreated
			for history, offset := range newest {
				isOvertaken := r.offset < offset && s.log.recordIn(history, r.offset) == r
				if isOvertaken && !mayBeLate {
					return fmt.Errorf("out of order: got record %v after %v", r, recordID{history, offset})
				}
			}
			if !a.overtakes { // live-first
				newest[r.history] = max(newest[r.history], r.offset)
			}
		}
	}
	return nil
}

// omissionKinds is a set of the counts that can include an omitted record.
type omissionKinds uint8

const (
	asGap omissionKinds = 1 << iota
	asDeadLetter
	asSkipped
)

// checkCounts checks how many records the checkpoint counts as dropped or lost, dead-lettered and skipped, each by
// itself and in total. It does not check the counts of abandoned and restamped records.
func (s *simulation) checkCounts(seen map[recordID]int) error {
	stored, err := decodeCheckpoint(s.siteState.durable)
	if err != nil {
		return err
	}
	n := stored.Counts
	if s.log.keepsUndrained && n.Gaps.Records > 0 {
		return fmt.Errorf("retention has deleted only drained records, but the counts are %+v", n)
	}
	for _, c := range []struct {
		name    string
		kinds   omissionKinds
		counted int64
	}{
		{"dropped or lost", asGap, n.Gaps.Records},
		{"dead-lettered", asDeadLetter, n.DeadLettered.Records},
		{"skipped", asSkipped, n.Skipped.Records},
		{"omitted", asGap | asDeadLetter | asSkipped, n.Gaps.Records + n.DeadLettered.Records + n.Skipped.Records},
	} {
		if least, most := s.countBounds(c.kinds, seen); c.counted < least || c.counted > most {
			return fmt.Errorf("%d to %d records were %s, but the counts are %+v", least, most, c.name, n)
		}
	}
	return nil
}

// countBounds returns the lowest and the highest valid sum of some counts.
func (s *simulation) countBounds(kinds omissionKinds, seen map[recordID]int) (least, most int64) {
	all := slices.Clone(s.causes.abandoned) // the drain may have omitted them before the election
	for o := s.first; o < s.log.hw; o++ {
		r := s.log.recordAt(o)
		all = append(all, r)
		if hasOtherKind := s.kindsOf(r)&^kinds != 0; s.mustBeOmitted(r, seen) && !hasOtherKind {
			least++
		}
	}
	for _, r := range all {
		if s.kindsOf(r)&kinds == 0 {
			continue
		}
		most += s.recounts(r)
		if s.isCountedAfterResend(r, kinds) {
			most++
		}
		if s.mayBeOmitted(r, seen) {
			most++
		}
	}
	return least, most
}

// kindsOf returns the counts for which a record has a cause.
func (s *simulation) kindsOf(r recordID) (kinds omissionKinds) {
	if s.causes.gone[r] {
		kinds |= asGap
	}
	if s.broker.poison[r] != "" {
		kinds |= asDeadLetter
	}
	if _, isFiltered := s.causes.filteredAt[r]; isFiltered || s.causes.skipped[r] {
		kinds |= asSkipped
	}
	return kinds
}

// mustBeOmitted reports whether the counts and the ledger have to include a record of the current history.
func (s *simulation) mustBeOmitted(r recordID, seen map[recordID]int) bool {
	if seen[r] > 0 {
		return false
	}
	if s.broker.lost[r] { // upstream-lost-records: the drain has delivered it, and checkExactlyOnce knows whether it had to again
		return false
	}
	// unclean-election: once retention has deleted the start of a history, the log can't tell those records from the
	// drained or skipped ones that had their offsets.
	seemsDrained := func(other recordID) bool {
		wasPassed := seen[other] > 0 || s.broker.lost[other] || s.causes.skipped[other]
		return other.offset == r.offset && wasPassed
	}
	return !s.causes.gone[r] || !slices.ContainsFunc(s.causes.abandoned, seemsDrained)
}

// mayBeOmitted reports whether the counts and the ledger may include a record. One that has arrived qualifies only if the
// drain could not know that.
func (s *simulation) mayBeOmitted(r recordID, seen map[recordID]int) bool {
	_, isFiltered := s.causes.filteredAt[r]
	switch {
	case seen[r] == 0:
		return s.missing[r]
	case s.causes.skipped[r]: // skipped: it was in flight
		return true
	case s.reported[r]: // lookup-unknown
		return isFiltered || s.causes.gone[r]
	case isFiltered && s.broker.quirks.hidesProducers(): // skipped: it was in flight, and no lookup can show that it arrived
		return true
	case s.causes.lacked[r] && r.offset < s.log.start: // only-disk-lied: the log no longer shows which leader was right
		return true
	}
	// lookup-unknown, which is not reported for deleted records. Or disk-rolled-back: an image needs them to find the original's.
	return s.causes.unsaved[r] && (s.broker.hidesRecords() || s.isSentByOriginal(r))
}

// recounts returns how many more times the drain may have counted a record that a filter selects: once for each loss
// upstream since then (skipped).
func (s *simulation) recounts(r recordID) int64 {
	if before, ok := s.causes.filteredAt[r]; ok {
		return int64(s.broker.losses - before)
	}
	return 0
}

// isCountedAfterResend reports whether a skipped record may count once more among kinds (skipped): a filter selects it, and
// its range was resent as unknown. Or it was skipped by offset, sent to a recreated topic, and dead-lettered there.
func (s *simulation) isCountedAfterResend(r recordID, kinds omissionKinds) bool {
	if _, isFiltered := s.causes.filteredAt[r]; isFiltered {
		return s.reported[r] && kinds&asSkipped != 0
	}
	const both = asSkipped | asDeadLetter
	wasResent := s.causes.skipped[r] && s.broker.topics > 0
	return wasResent && kinds&both == both && s.deadLetters()[r]
}

// An exception must not hide a fault that concerns other records of the same run.
func TestOracleRejectsUnrelatedFaults(t *testing.T) {
	exceptions := map[string]func(scenario){
		"unclean election": func(s scenario) {
			s.drain(10)
			s.endAll()
			s.electUnclean(10)
		},
		"restored image": func(s scenario) {
			s.stepImage()
			s.drain(10)
			s.stepRestoreImage()
		},
		"Kafka loss": func(s scenario) {
			restore := s.backup()
			s.drain(10)
			s.endAll()
			s.dropBelow(20)
			restore()
		},
	}
	faults := map[string]struct {
		inject func(*broker, *checkpoint)
		want   string
	}{
		"two producers' batches are swapped": {func(br *broker, _ *checkpoint) { slices.Reverse(br.log[len(br.log)-2:]) }, "out of order"},
		"the count is too low":               {func(_ *broker, c *checkpoint) { c.Counts.Skipped.Records-- }, "the counts are"},
		"the count is too high":              {func(_ *broker, c *checkpoint) { c.Counts.Skipped.Records++ }, "the counts are"},
		"the ledger lacks an omission":       {func(_ *broker, c *checkpoint) { c.Ledger.Omissions = nil }, "has not arrived"},
		"the ledger lacks the destination":   {func(_ *broker, c *checkpoint) { c.Ledger.Destinations = nil }, "has arrived"},
		"the ledger omits a drained record":  {func(_ *broker, c *checkpoint) { c.Ledger.omit(status.OmittedLost, 0, 1) }, "could hide a loss"},
	}
	for exception, cause := range exceptions {
		for name, fault := range faults {
			runInBubble(t, exception+", "+name, func(t *testing.T) {
				s := newScenario(t, false)
				s.boot()
				s.drain(10)
				s.boot()
				cause(s)
				s.skipAndDrainTwoSessions()
				stored, err := decodeCheckpoint(s.siteState.durable)
				if err != nil {
					t.Fatal(err)
				}
				fault.inject(s.broker, &stored)
				s.siteState.durable, s.siteState.lazy = stored.encode(), nil
				if err := s.check(); err == nil || !strings.Contains(err.Error(), fault.want) {
					t.Errorf("got %v, want an error with %q", err, fault.want)
				}
			})
		}
	}
}

// skipAndDrainTwoSessions skips five new records, and drains a batch in each of two producer sessions. The run must pass.
func (s scenario) skipAndDrainTwoSessions() {
	s.t.Helper()
	if err := s.drainRemaining(); err != nil {
		s.t.Fatal(err)
	}
	s.setUplink(false)
	s.boot()
	s.publish(5)
	s.skipTo(s.log.hw)
	for range 2 {
		s.publish(5)
		s.boot()
	}
	s.finish(0, 0)
}
