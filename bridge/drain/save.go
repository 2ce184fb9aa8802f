package drain

import (
	"errors"
	"time"

	"cistern/gossip/metadata"
)

// save saves the position lazily, and sets the timer that clears InDoubt.
func (a *attempt) save() {
	a.saveLazily()
	a.unsaved = 0
	a.timer.Reset(SettleAfter)
}

// onTimer is called SaveInterval after the first unsaved acknowledgement, and SettleAfter after the last
// save.
func (a *attempt) onTimer() {
	switch {
	case a.unsaved > 0:
		a.save()
	case len(a.flights) == 0 && a.cursor.InDoubt && a.next == a.cursor.Position && a.isCertain():
		a.cursor.InDoubt, a.storedInDoubt = false, false
		a.saveLazily()
	}
}

// finish ends an attempt cleanly: it waits for the answers to pieces in flight, and saves the cursor. When the
// drain stops, it waits for StopGrace at most.
func (a *attempt) finish() {
	if a.traits.Unbatched {
		a.sender.Close() // its pieces may take minutes: wait only for the records that have left
	}
	grace := time.NewTimer(StopGrace)
	defer grace.Stop()
	outer := a.outer.Done()
	if a.outer.Err() == nil {
		grace.Stop()
	}
	for len(a.flights) > 0 {
		select {
		case <-outer:
			grace.Reset(StopGrace)
			outer = nil
		case o := <-a.results:
			f := a.pop(o)
			if o.err != nil {
				a.acknowledgePart(f, o.err)
				a.expectLateRequests()
				a.saveAtStop(false)
				return
			}
			a.acknowledge(f, o.centreOffset)
		case <-grace.C:
			a.expectLateRequests()
			a.saveAtStop(false)
			return
		}
	}
	a.saveAtStop(a.isCertain())
}

// isCertain reports whether the centre can't have records from the position on. Two kinds of requests have to be
// excluded:
//
//   - Requests of earlier attempts. They have arrived if this attempt has an acknowledgement, since the broker
//     takes batches in order.
//   - Requests of a gateway that has not noticed yet that this one has taken over. They only have records below
//     the log end offset of this attempt's start.
func (a *attempt) isCertain() bool { return a.hasAck && a.cursor.Position >= a.split.end }

// saveAtStop saves the cursor. clean means that all records that were sent have arrived: it clears InDoubt.
func (a *attempt) saveAtStop(clean bool) {
	if clean {
		a.cursor.InDoubt = false
	}
	a.publish()
	if a.unsaved == 0 && a.storedInDoubt == a.cursor.InDoubt {
		return
	}
	err := a.saveSync(Tallies{})
	if err != nil {
		a.cursor.InDoubt = true // as in the stored cursor
	}
	switch {
	case errors.Is(err, metadata.ErrFencedLeaderEpoch):
		a.logger.Info("cursor not saved at stop: another gateway drains the partition now", "error", err)
	case err != nil:
		a.logger.Error("cursor not saved at stop: the next start reads the position at the centre", "error", err)
	}
}
