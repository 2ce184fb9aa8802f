package drain

import (
	"context"
	"encoding/json/jsontext"
	"math/bits"
	"slices"
	"time"

	"cistern/bridge/drain/devicetime"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// This file keeps delivery exactly-once for a stream whose timestamps come from its payloads; see Config.TimeFor.
//
// Kafka trusts timestamps. It expires a producer by that of its last batch, so one reading from a device whose clock
// is a day behind can make it forget the producer, and accept any sequence number next. It also searches by them, so a
// record may lie before the offset that its time of arrival points to. Three things make up for that:
//
//   - The checkpoint says by how much records were backdated, before they are sent (noteBackdated). Lookups subtract that
//     from the time of arrival (earliestSent).
//   - A batch that may make Kafka forget the producer is sent only when nothing else can arrive (checkBackdated), and
//     under a lease if another gateway may have the same records (isContested).
//   - Where a time no longer tells a scan where to start, the flow's predecessor does (endOfPreviousRange).

// minBackdated is the lowest value of checkpoint.Backdated other than 0.
const minBackdated = time.Minute

// timePointer returns where the payloads of the partition's stream have their time, or "".
func (p *partition) timePointer() jsontext.Pointer {
	return jsontext.Pointer(p.d.cfg.TimeFor(p.id.Stream))
}

// backdatedBy returns checkpoint.Backdated.
func (p *partition) backdatedBy() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.backdated
}

// hasDeviceTimes reports whether any of the partition's records may be sent, or have been sent, with a device's time.
func (p *partition) hasDeviceTimes() bool { return p.timePointer() != "" || p.backdatedBy() > 0 }

// noteBackdated makes sure that the checkpoint covers the next batch, whose records are backdated by up to ms. It
// rounds up to a power of two, so that no device can cause more than a few synced writes.
func (f *flow) noteBackdated(ms int64) {
	if ms <= f.storedBackdated {
		return
	}
	f.storedBackdated = minBackdated.Milliseconds() << bits.Len64(uint64((ms-1)/minBackdated.Milliseconds()))
	f.durable = identity{} // so that it is stored before the batch is sent
	f.mu.Lock()
	defer f.mu.Unlock()
	f.backdated = max(f.backdated, f.storedBackdated)
}

// earliestSent returns the lowest timestamp that a stored record may have been sent with. The records after it were sent
// with no lower ones, unless the disk was restored from an image, which does not know what its original has sent since.
func (l *lookup) earliestSent(r *storedRecord) int64 {
	earliest := r.earliest - l.backdatedBy()
	if pointer := l.timePointer(); pointer != "" {
		own, _ := new(devicetime.Reader).Read(r.Value, pointer, r.Timestamp)
		earliest = min(earliest, own)
	}
	return earliest
}

// isContested reports whether the next batch needs a lease although its records have arrived recently: another gateway
// may send them too, and either of the two may make the upstream forget their producer.
func (a *attempt) isContested() bool {
	if a.aging.producerExpiry == 0 || !a.hasDeviceTimes() {
		return false
	}
	if a.d.isCutOff() { // it does not learn how far its successor backdates records
		return true
	}
	isShared := a.next < a.inheritedEnd || a.cursor.Producer == a.senders.predecessor
	return isShared && a.aging.isOld(a.ready.oldest-a.backdatedBy(), a.upstreamTime())
}

// checkBackdated reports whether the next batch may be sent, given that an old timestamp may make the upstream forget
// the producer. It would then store a late copy of an earlier batch, or a batch whose predecessor it has rejected.
//
// A sender for old records would prevent the latter too. But its lease takes seconds, which one device with a wrong
// clock could then cost all others again and again.
func (a *attempt) checkBackdated() (bool, error) {
	if a.backdatedBy() == 0 {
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

// ignoredTimes counts the delivered records whose payloads had no usable time.
type ignoredTimes struct {
	status.IgnoredTimes
	at time.Time // when the last one was delivered
}

// countIgnored counts the records of an acknowledged batch that have kept their time of arrival.
func (p *partition) countIgnored(pointer jsontext.Pointer, s *rebatch.DeviceTimeStats) {
	if s.Ignored == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counts.TimeIgnored.add(oneRange(int64(s.Ignored)), 1)
	last := &p.ignoredTimes
	if last.Pointer != string(pointer) || time.Since(last.at) >= IgnoredTimesTTL {
		last.Records = 0
	}
	last.IgnoredTimes = status.IgnoredTimes{Stream: metadata.Origin(p.id.Stream), Pointer: string(pointer), Records: last.Records + int64(s.Ignored),
		Problem: string(s.Problem), Example: s.Example}
	last.at = time.Now()
}

// IgnoredTimesTTL is how long [Drainer.IgnoredTimes] lists a stream after its last such record.
const IgnoredTimesTTL = 24 * time.Hour

// IgnoredTimes returns an entry for each stream of which this process has recently delivered records without their
// device's time. It omits what an earlier pointer has caused.
func (d *Drainer) IgnoredTimes() (all []status.IgnoredTimes) {
	d.mu.Lock()
	partitions := slices.Clone(d.ordered)
	d.mu.Unlock()
	for _, p := range partitions {
		p.mu.Lock()
		last := p.ignoredTimes
		p.mu.Unlock()
		if last.Records == 0 || time.Since(last.at) >= IgnoredTimesTTL || last.Pointer != string(p.timePointer()) {
			continue
		}
		if i := slices.IndexFunc(all, func(t status.IgnoredTimes) bool { return t.Stream == last.Stream }); i >= 0 {
			all[i].Records += last.Records
		} else {
			all = append(all, last.IgnoredTimes)
		}
	}
	return all
}
