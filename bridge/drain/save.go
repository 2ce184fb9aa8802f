package drain

import (
	"errors"
	"time"

	"cistern/gossip/metadata"
)

// save saves the position lazily, and sets the timer that clears InDoubt.
func (s *attempt) save() {
	s.saveLazily()
	s.unsaved = 0
	s.timer.Reset(SettleAfter)
}

// onTimer is called SaveInterval after the first unsaved acknowledgement, and SettleAfter after the last
// save.
func (s *attempt) onTimer() {
	switch {
	case s.unsaved > 0:
		s.save()
	case len(s.flights) == 0 && s.cursor.InDoubt && s.next == s.cursor.Position && s.isCertain():
		s.cursor.InDoubt, s.storedInDoubt = false, false
		s.saveLazily()
	}
}

// finish ends an attempt cleanly: it waits for the answers to pieces in flight, and saves the cursor. When the
// drain stops, it waits for StopGrace at most.
func (s *attempt) finish() {
	grace := time.NewTimer(StopGrace)
	defer grace.Stop()
	outer := s.outer.Done()
	if s.outer.Err() == nil {
		grace.Stop()
	}
	for len(s.flights) > 0 {
		select {
		case <-outer:
			grace.Reset(StopGrace)
			outer = nil
		case o := <-s.results:
			f := s.pop(o)
			if o.err != nil {
				s.expectLateRequests()
				s.saveAtStop(false)
				return
			}
			s.acknowledge(f, o.centreOffset)
		case <-grace.C:
			s.expectLateRequests()
			s.saveAtStop(false)
			return
		}
	}
	s.saveAtStop(s.isCertain())
}

// isCertain reports whether the centre can't have records from the position on. Two kinds of requests have to be
// excluded:
//
//   - Requests of earlier attempts. They have arrived if this attempt has an acknowledgement, since the broker
//     takes batches in order.
//   - Requests of a gateway that has not noticed yet that this one has taken over. They only have records below
//     the log end offset of this attempt's start.
func (s *attempt) isCertain() bool { return s.hasAck && s.cursor.Position >= s.split.end }

// saveAtStop saves the cursor. clean means that all records that were sent have arrived: it clears InDoubt.
func (s *attempt) saveAtStop(clean bool) {
	if clean {
		s.cursor.InDoubt = false
	}
	s.publish()
	if s.unsaved == 0 && s.storedInDoubt == s.cursor.InDoubt {
		return
	}
	err := s.saveSync(Tallies{})
	if err != nil {
		s.cursor.InDoubt = true // as in the stored cursor
	}
	switch {
	case errors.Is(err, metadata.ErrFencedLeaderEpoch):
		s.logger.Info("cursor not saved at stop: another gateway drains the partition now", "error", err)
	case err != nil:
		s.logger.Error("cursor not saved at stop: the next start reads the position at the centre", "error", err)
	}
}
