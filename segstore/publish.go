package segstore

import "cistern/segstore/segment"

// recordEpochs records the leader epochs that start in this commit. ln.writeMu must be held.
func (ln *lane) recordEpochs() {
	for _, p := range ln.staged {
		if l := p.entry.Log; !p.entry.isTruncation() {
			l.mu.Lock()
			if p.epoch > l.epochs.last() {
				ln.store.manifestDue.Store(true)
			}
			l.epochs.assign(p.epoch, p.entry.BaseOffset)
			l.mu.Unlock()
		}
	}
}

// shareWithFollowers makes the batches that are about to be written available to followers, so that they can sync in
// parallel with this gateway. The batches stay in the encoder's buffer, which is not reused until publish or
// undo has run. ln.writeMu must be held.
func (ln *lane) shareWithFollowers(commit []byte) {
	if len(ln.shared) == 0 {
		return
	}
	for _, p := range ln.staged {
		if l := p.entry.Log; l.open == openShared {
			frame := commit[p.pos-ln.pos:][:p.frameSize]
			l.mu.Lock()
			l.inFlight = append(l.inFlight, inFlight{p.next, frame[segment.FrameHeaderLen:]})
			l.mu.Unlock()
		}
	}
	for _, l := range ln.shared {
		if fn := l.onUnsynced.Load(); fn != nil {
			(*fn)()
		}
	}
}

// publish advances the end offsets of the logs once a commit is on disk. Cuts update the bounds before the
// index. A reader that got the bounds earlier can then tell from Log.truncations that they have changed, and
// a reader that gets them later does not ask for removed records. ln.writeMu must be held.
func (ln *lane) publish() {
	ln.active.lastSeq = ln.seq - 1
	ln.active.age = ln.store.clock.age()
	for _, p := range ln.staged {
		if p.entry.isTruncation() {
			ln.cutBounds(p)
		}
	}
	ln.updateIndex()
	for _, p := range ln.staged {
		l := p.entry.Log
		l.mu.Lock()
		if !p.entry.isTruncation() {
			l.extend(ln.active.id, p.entry.BaseOffset, p.times)
		}
		l.published(p.next, int64(p.frameSize))
		l.mu.Unlock()
	}
}

// cutBounds applies a truncation or reset to its log. ln.writeMu must be held.
func (ln *lane) cutBounds(p stagedEntry) {
	l := p.entry.Log
	l.mu.Lock()
	defer l.mu.Unlock()
	if p.entry.Reset {
		l.reset(ln.active.id, p.next)
		return
	}
	l.truncateTo(ln.active.id, p.next)
}

// updateIndex adds the open commit to the active segment's index. ln.writeMu must be held. It acquires
// ln.activeMu.
func (ln *lane) updateIndex() {
	ln.activeMu.Lock()
	defer ln.activeMu.Unlock()
	for i, p := range ln.staged {
		ref := p.entry.Log.ref
		if !p.entry.isTruncation() {
			ln.activeIndex.Append(ref, p.entry.BaseOffset, p.next, p.times, segment.NewArrival(ln.active.age, p.entry.Lag), p.pos, p.frameSize)
			ln.batches++
			continue
		}
		before := ln.activeIndex.Partition(ref).Bytes
		if p.entry.Reset {
			ln.activeIndex.Reset(ref, p.next)
		} else {
			ln.activeIndex.Truncate(ref, p.next)
		}
		ln.staged[i].frameSize = int(ln.activeIndex.Partition(ref).Bytes - before)
	}
}

// undo removes the entries of a failed commit from their logs. If followers may have fetched any of its
// batches, no more batches are accepted in that leader epoch, because followers could not tell them from the
// failed ones at the same offsets. ln.writeMu must be held.
func (ln *lane) undo() {
	for _, p := range ln.staged {
		l := p.entry.Log
		p.entry.Err = ln.failure
		if l.open == openShared && !p.entry.Verbatim {
			l.rejectedEpoch = max(l.rejectedEpoch, p.epoch)
		}
		l.mu.Lock()
		l.clearInFlight()
		l.epochs.truncate(l.end)
		l.next = l.end
		l.lastEpoch = l.epochs.last()
		l.mu.Unlock()
	}
}
