package segstore

import "cistern/segstore/segment"

// noteEpochs notes the leader epochs that begin in this commit. l.work is held.
func (l *lane) noteEpochs() {
	for _, p := range l.placed {
		if g := p.entry.Log; !p.entry.isTruncation() {
			g.mu.Lock()
			if p.epoch > g.epochs.last() {
				l.store.witnessDue.Store(true)
			}
			g.epochs.assign(p.epoch, p.entry.BaseOffset)
			g.mu.Unlock()
		}
	}
}

// share gives followers the batches that are about to be written, so that they and this
// gateway sync at the same time. The batches stay in the encoder's buffer, which
// is not used again before publish or undo. l.work is held.
func (l *lane) share(commit []byte) {
	if len(l.shared) == 0 {
		return
	}
	for _, p := range l.placed {
		if g := p.entry.Log; g.open == openShared {
			frame := commit[p.pos-l.pos:][:p.frameSize]
			g.mu.Lock()
			g.flight = append(g.flight, inFlight{p.next, frame[segment.FrameHeaderLen:]})
			g.mu.Unlock()
		}
	}
	for _, g := range l.shared {
		if fn := g.onPlaced.Load(); fn != nil {
			(*fn)()
		}
	}
}

// publish moves the ends of the logs when a commit is on flash. Cuts move the bounds first, and
// then change the index. So a reader that took the bounds before sees in Log.truncations that they
// have moved, and one that takes them after does not request removed records. l.work is held.
func (l *lane) publish() {
	l.active.lastSeq, l.active.age = l.seq-1, l.store.age()
	for _, p := range l.placed {
		if p.entry.isTruncation() {
			l.cutBounds(p)
		}
	}
	l.updateIndex()
	for _, p := range l.placed {
		g := p.entry.Log
		g.mu.Lock()
		if !p.entry.isTruncation() {
			g.extend(l.active.id, p.entry.BaseOffset, p.times)
		}
		g.published(p.next, int64(p.frameSize))
		g.mu.Unlock()
	}
}

// cutBounds applies a truncation or restart to its log. l.work is held.
func (l *lane) cutBounds(p placed) {
	g := p.entry.Log
	g.mu.Lock()
	defer g.mu.Unlock()
	if p.entry.Restart {
		g.restart(l.active.id, p.next)
		return
	}
	g.truncateTo(l.active.id, p.next)
}

// updateIndex adds the open commit to the active segment's index. l.work is held; it takes l.activeMu.
func (l *lane) updateIndex() {
	l.activeMu.Lock()
	defer l.activeMu.Unlock()
	for i, p := range l.placed {
		ref := p.entry.Log.ref
		if !p.entry.isTruncation() {
			l.activeIndex.Append(ref, p.entry.BaseOffset, p.next, p.times, p.pos, p.frameSize)
			l.batches++
			continue
		}
		before := l.activeIndex.Partition(ref).Bytes
		if p.entry.Restart {
			l.activeIndex.Restart(ref, p.next)
		} else {
			l.activeIndex.Truncate(ref, p.next)
		}
		l.placed[i].frameSize = int(l.activeIndex.Partition(ref).Bytes - before)
	}
}

// undo takes a failed commit's entries out of the logs. If followers may have fetched batches of it,
// its leader epoch takes no more batches: followers could not distinguish new batches at the same
// offsets from these. l.work is held.
func (l *lane) undo() {
	for _, p := range l.placed {
		g := p.entry.Log
		p.entry.Err = l.latched
		if g.open == openShared && !p.entry.Verbatim {
			g.refusedEpoch = max(g.refusedEpoch, p.epoch)
		}
		g.mu.Lock()
		g.clearFlight()
		g.epochs.truncate(g.end)
		g.next, g.lastEpoch = g.end, g.epochs.last()
		g.mu.Unlock()
	}
}
