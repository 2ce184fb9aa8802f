package drain

import (
	"context"
	"encoding/json/jsontext"
	"slices"
	"time"

	"cistern/bridge/drain/devicetime"
)

// This file keeps delivery exactly-once for a stream whose timestamps come from its payloads; see Config.TimeFor.
//
// Kafka trusts timestamps. It expires a producer by that of its last batch, so one reading from a device whose clock
// is a day behind can make it forget the producer, and accept any sequence number next. It also searches by them, so a
// record may lie before the offset that its time of arrival points to. "Times from the payload" in DESIGN.md lists the
// countermeasures.

// backdating holds upper bounds on how many milliseconds the timestamp of a record that was sent precedes its arrival.
// It is part of the checkpoint.
type backdating struct {
	Ever   int64 `msgpack:"ever"`   // for all records
	Lately int64 `msgpack:"lately"` // for those from the offset Since on
	Since  int64 `msgpack:"since"`
}

// from returns the bound for the record at offset, and for all later ones.
func (b backdating) from(offset int64) int64 {
	if offset >= b.Since {
		return b.Lately
	}
	return b.Ever
}

// withMargin returns a bound for records that are backdated by ms. A device can exceed it only a few dozen times.
func withMargin(ms int64) int64 {
	if ms == 0 {
		return 0
	}
	return max(ms+ms/4, time.Minute.Milliseconds())
}

// backdatingTTL is how long backdating.Lately outlasts the records that have needed it.
const backdatingTTL = 24 * time.Hour

// noteBackdated makes sure that the checkpoint covers the next batch, which ends at offset end, before it is sent. Its
// records are backdated by up to ms.
func (a *attempt) noteBackdated(end, ms int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	b := &a.backdating
	if ms > b.Ever {
		b.Ever = withMargin(ms)
	}
	isFirstSend := a.kind == Live && a.next >= max(a.sent, a.inheritedEnd)
	switch {
	case end <= b.Since:
	case ms > b.Lately:
		b.Lately = withMargin(ms)
		b.Ever = max(b.Ever, b.Lately)
		a.backdatedAt = time.Now()
	case 2*withMargin(ms) >= b.Lately: // a slightly lower bound is not worth a write
		a.backdatedAt = time.Now()
	case isFirstSend && time.Since(a.backdatedAt) > backdatingTTL:
		b.Lately = withMargin(ms)
		b.Since = a.next
		a.backdatedAt = time.Now()
	}
	if a.notedBackdating != *b {
		a.notedBackdating = *b
		a.durable = identity{} // so that it is stored first
	}
}

// backdatedFrom is backdating.from for the partition.
func (p *partition) backdatedFrom(offset int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.backdating.from(offset)
}

// timePointer returns where the payloads of the partition's stream have their time, or "".
func (p *partition) timePointer() jsontext.Pointer {
	return jsontext.Pointer(p.d.cfg.TimeFor(p.id.Stream))
}

// hasDeviceTimes reports whether records from offset on may be sent, or have been sent, with a device's time.
func (p *partition) hasDeviceTimes(offset int64) bool {
	return p.timePointer() != "" || p.backdatedFrom(offset) > 0
}

// earliestSent returns the lowest timestamp that a stored record may have been sent with. The records after it were sent
// with no lower ones, unless the disk was restored from an image, which does not know what its original has sent since.
func (l *lookup) earliestSent(r *storedRecord) int64 {
	earliest := r.earliest - l.backdatedFrom(r.Offset)
	if pointer := l.timePointer(); pointer != "" {
		own, _ := new(devicetime.Reader).Read(r.Value, pointer, r.Timestamp)
		earliest = min(earliest, own)
	}
	return earliest
}

// contestedFor is how long after its late requests a previous drainer is assumed to go on with the same producer.
const contestedFor = time.Minute

// isContested reports whether the previous drainer may send the records of the next batch too, and either of the two may
// make the upstream forget their producer. It can do so only for a flow that it had left in doubt.
func (a *attempt) isContested() bool {
	mayHaveThem := a.next < a.inheritedEnd || time.Since(a.lateUntil) < contestedFor
	if a.cursor.Producer != a.senders.predecessor || !mayHaveThem {
		return false
	}
	backdated := a.backdatedFrom(a.next)
	return backdated > 0 && a.aging.isOld(a.ready.oldest-backdated, a.upstreamTime())
}

// needsLease reports whether the next batch needs a lease although its records have arrived recently.
func (a *attempt) needsLease() bool {
	if a.aging.producerExpiry == 0 || a.session.Standalone { // a standalone gateway's predecessor has only late requests
		return false
	}
	if a.hasDeviceTimes(a.next) && a.d.isCutOff() { // it does not learn how far its successor backdates records
		return true
	}
	return a.isContested()
}

// maxShortBatches is about as many round trips as it takes to acquire a lease.
const maxShortBatches = 32

// isShortRun reports whether the next batch has devices' times, and few batches wait behind it. If those times are old,
// checkBackdated then sends them sooner than a sender for old records would.
func (a *attempt) isShortRun() bool {
	h := &a.ready.header
	return a.ready.deviceTimes.Pointer != "" && a.highWatermark()-h.BaseOffset <= maxShortBatches*int64(h.Count)
}

// checkBackdated reports whether the next batch may be sent, given that an old timestamp may make the upstream forget
// the producer. It would then store a late copy of an earlier batch, or a batch whose predecessor it has rejected.
//
// A sender for old records would prevent the latter too. But its lease takes seconds, which one device with a wrong
// clock could then cost all others again and again.
func (a *attempt) checkBackdated() (bool, error) {
	if a.notedBackdating.from(a.cursor.Position) == 0 {
		return true, nil
	}
	now := a.upstreamTime()
	isOld := a.aging.isOld(a.ready.header.MaxTimestamp, now)
	mayMeetLateRequest := a.lookupAt.Before(a.lateUntil) && (isOld || a.isContested())
	if len(a.inFlight) > 0 {
		followsOld := a.aging.isOld(a.ackedTimestamp, now) || a.aging.isOld(a.inFlight[0].header.MaxTimestamp, now)
		mustBeAlone := !a.aging.old && (isOld || followsOld)
		return !mustBeAlone && !mayMeetLateRequest, nil
	}
	if !mayMeetLateRequest {
		return true, nil
	}
	if rest := time.Until(a.lateUntil); rest > 0 {
		a.wake.Reset(rest)
		return false, nil
	}
	return false, errCheckUpstream
}

// endOfPreviousRange returns the upstream offset after the last batch of the range that precedes offset from, or 0 if
// that is unknown. In strict order, no gateway sends a record before the upstream has all earlier ones.
func (l *lookup) endOfPreviousRange(ctx context.Context, from int64) (int64, error) {
	l.mu.Lock()
	drained := l.drained
	unknownEnd := l.unknownEnd
	l.mu.Unlock()
	if !l.isStrict() || l.hasRunAhead {
		return 0, nil
	}
	for _, r := range slices.Backward(drained) {
		if r.End > from || !r.hasAcked() {
			continue
		}
		mayBeResent := unknownEnd > r.From // the scan could find a second copy, after the records that it should precede
		if mayBeResent || r.isUnnumbered() || !r.Target.isSame(l.up.Target) {
			break
		}
		l.maxFruitless = shortScanBytes
		s, err := l.scan(ctx, &r.Cursor, max(0, r.UpstreamOffset-1), l.end, r.End)
		l.maxFruitless = 0
		return s.end, err
	}
	return 0, nil
}
