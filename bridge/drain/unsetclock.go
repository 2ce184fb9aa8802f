package drain

import (
	"time"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// This file handles the records that a gateway accepted before its clock was set; see batch.HeaderClock.

const (
	// clockPollInterval is how often a flow tries to correct the records that it is holding back.
	clockPollInterval = 500 * time.Millisecond
	// maxClockWait limits the total time that a flow waits in vain. Otherwise an uplink that only ever comes up
	// for a few seconds would deliver nothing.
	maxClockWait = time.Minute
)

// clockWait is a flow's wait for the time of a boot.
type clockWait struct {
	nextPoll time.Time     // zero if the flow is not waiting
	total    time.Duration // since the last wait that succeeded
}

// correctTimes corrects the timestamps in the chunk, except for those that were already sent uncorrected. Corrected
// batches are merged differently, and a resent batch must end where it did before.
func (a *attempt) correctTimes() {
	for h, stored := range batch.All(a.chunk.rest) { // nextStored reports a bad header
		if sent, _ := a.unacked.containing(max(h.BaseOffset, a.next)); !sent.uncorrected {
			a.d.cfg.Shaper.Correct(stored)
		}
	}
}

// isUncorrected reports whether the stored batch with header h would show the upstream a time that may be wrong.
func (a *attempt) isUncorrected(h *batch.Header) bool {
	return h.ClockUnset() && (!a.traits.Untimed || a.d.cfg.Envelope)
}

// awaitClock reports whether the next stored batch, whose header is h, must wait for the time of its boot, and if so
// starts the wait. No memory is held while waiting, because alarms may need it. An undated batch may turn out
// to have expired, so it waits even if it is an alarm.
func (a *attempt) awaitClock(h *batch.Header, undated bool) bool {
	w := &a.clockWait
	if !a.isUncorrected(h) && !undated {
		if !w.nextPoll.IsZero() {
			*w = clockWait{}
		}
		return false
	}
	_, resent := a.unacked.containing(a.next)
	isUrgent := a.d.cfg.LaneFor(a.id.Stream) == metadata.AlarmLane && !undated
	mayWait := !resent && !isUrgent && w.total < maxClockWait
	if !mayWait || !a.d.cfg.ExpectsTime() {
		w.nextPoll = time.Time{}
		return false
	}
	w.nextPoll = time.Now().Add(clockPollInterval)
	w.total += clockPollInterval
	a.wake.Reset(clockPollInterval)
	a.drop()
	if a.d.cfg.Sink.Uplink().State != status.UplinkUp {
		a.mustEnd = true // the next attempt waits for the uplink, so an outage does not use up maxClockWait
	}
	return true
}

// isAwaitingClock reports whether the wait started by awaitClock is still in progress. It sets the timer again,
// because the wait may have started in an earlier attempt.
func (a *attempt) isAwaitingClock() bool {
	rest := time.Until(a.clockWait.nextPoll)
	if rest > 0 {
		a.wake.Reset(rest)
	}
	return rest > 0
}

// countUncorrected reports the records of f that are sent with uncorrected timestamps for the first time. It does
// not wait for the acknowledgment, because the upstream may store them without one.
func (a *attempt) countUncorrected(f *inFlightBatch) {
	records := a.cursor.Mask.rank(f.next()) - a.cursor.Mask.rank(max(f.first(), a.uncorrectedEnd))
	if f.uncorrected && records > 0 {
		a.uncorrectedEnd = f.next()
		a.d.cfg.OnRestamped(a.id, records)
	}
}
