package segstore

import "cistern/segstore/segment"

// recordEpochs records the leader epochs that start in this commit. l.writeMu must be held.
func (l *lane) recordEpochs() {
	for _, p := range l.staged {
		if g := p.entry.Log; !p.entry.isTruncation() {
			g.mu.Lock()
			if p.epoch > g.epochs.last() {
				l.store.manifestDue.Store(true)
			}
			g.epochs.assign(p.epoch, p.entry.BaseOffset)
			g.mu.Unlock()
		}
	}
}

// shareWithFollowers makes the batches that are about to be written available to followers, so that they can sync in
// parallel with this gateway. The batches stay in the encoder's buffer, which is not reused until publish or
// undo has run. l.writeMu must be held.
func (l *lane) shareWithFollowers(commit []byte) {
	if len(l.shared) == 0 {
		return
	}
	for _, p := range l.staged {
		if g := p.entry.Log; g.open == openShared {
			frame := commit[p.pos-l.pos:][:p.frameSize]
			g.mu.Lock()
			g.inFlight = append(g.inFlight, inFlight{p.next, frame[segment.FrameHeaderLen:]})
			g.mu.Unlock()
		}
	}
	for _, g := range l.shared {
		if fn := g.onUnsynced.Load(); fn != nil {
			(*fn)()
		}
	}
}

// publish advances the end offsets of the logs once a commit is on disk. Cuts update the bounds before the
// index. A reader that got the bounds earlier can then tell from Log.truncations that they have changed, and
// a reader that gets them later does not ask for removed records. l.writeMu must be held.
func (l *lane) publish() {
	l.active.lastSeq = l.seq - 1
	l.active.age = l.store.clock.age()
	for _, p := range l.staged {
		if p.entry.isTruncation() {
			l.cutBounds(p)
		}
	}
	l.updateIndex()
	for _, p := range l.staged {
		g := p.entry.Log
		g.mu.Lock()
		if !p.entry.isTruncation() {
			g.extend(l.active.id, p.entry.BaseOffset, p.times)
		}
		g.published(p.next, int64(p.frameSize))
		g.mu.Unlock()
	}
}

// cutBounds applies a truncation or reset to its log. l.writeMu must be held.
func (l *lane) cutBounds(p stagedEntry) {
	g := p.entry.Log
	g.mu.Lock()
	defer g.mu.Unlock()
	if p.entry.Reset {
		g.reset(l.active.id, p.next)
		return
	}
	g.truncateTo(l.active.id, p.next)
}

// updateIndex adds the open commit to the active segment's index. l.writeMu must be held. It acquires
// l.activeMu.
func (l *lane) updateIndex() {
	l.activeMu.Lock()
	defer l.activeMu.Unlock()
	for i, p := range l.staged {
		ref := p.entry.Log.ref
		if !p.entry.isTruncation() {
			l.activeIndex.Append(ref, p.entry.BaseOffset, p.next, p.times, segment.NewArrival(l.active.age, p.entry.Lag), p.pos, p.frameSize)
			l.batches++
			continue
		}
		before := l.activeIndex.Partition(ref).Bytes
		if p.entry.Reset {
			l.activeIndex.Reset(ref, p.next)
		} else {
			l.activeIndex.Truncate(ref, p.next)
		}
		l.staged[i].frameSize = int(l.activeIndex.Partition(ref).Bytes - before)
	}
}

// undo removes the entries of a failed commit from their logs. If followers may have fetched any of its
// batches, no more batches are accepted in that leader epoch, because followers could not tell them from the
// failed ones at the same offsets. l.writeMu must be held.
func (l *lane) undo() {
	for _, p := range l.staged {
		g := p.entry.Log
		p.entry.Err = l.failure
		if g.open == openShared && !p.entry.Verbatim {
			g.rejectedEpoch = max(g.rejectedEpoch, p.epoch)
		}
		g.mu.Lock()
		g.clearInFlight()
		g.epochs.truncate(g.end)
		g.next = g.end
		g.lastEpoch = g.epochs.last()
		g.mu.Unlock()
	}
}
