package replica

import (
	"context"
	"errors"
	"sync"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// poll notes the changes of the replicas in a session.
type poll struct {
	wake  chan struct{} // gets a value when dirty has changed
	ended chan struct{}

	mu      sync.Mutex
	watched map[*local]struct{}               // nil after end
	dirty   map[metadata.PartitionID]struct{} // changed partitions
}

func newPoll() *poll {
	return &poll{wake: make(chan struct{}, 1), ended: make(chan struct{}), watched: map[*local]struct{}{}}
}

// watch makes a replica report its changes, until end.
func (p *poll) watch(l *local) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.watched != nil {
		p.watched[l], l.polls[p] = struct{}{}, struct{}{}
	}
}

// end ends the watches and the open request. It may be called twice.
func (p *poll) end() {
	p.mu.Lock()
	watched := p.watched
	p.watched = nil
	p.mu.Unlock()
	if watched == nil {
		return
	}
	close(p.ended)
	for l := range watched {
		l.mu.Lock()
		delete(l.polls, p)
		l.mu.Unlock()
	}
}

func (p *poll) markDirty(id metadata.PartitionID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dirty == nil {
		p.dirty = map[metadata.PartitionID]struct{}{}
	}
	p.dirty[id] = struct{}{}
	retry.Wake(p.wake)
}

// takeDirty returns the partitions that have changed since the last call.
func (p *poll) takeDirty() map[metadata.PartitionID]struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	retry.IsReady(p.wake) // takes the signal for these partitions
	dirty := p.dirty
	p.dirty = nil
	return dirty
}

// wake marks this partition as changed in all sessions; l.mu is held.
func (l *local) wake() {
	for p := range l.polls {
		p.markDirty(l.id)
	}
}

// Fetch answers a follower's request as soon as it has records or other changes for it.
func (m *Manager) Fetch(ctx context.Context, r *FetchRequest) *FetchAnswer {
	a := &FetchAnswer{}
	if !m.isRunning() {
		for _, p := range r.Partitions {
			a.Partitions = append(a.Partitions, FetchedPartition{Partition: p.Partition, Err: ErrNotLeader})
		}
		return a
	}
	left := min(r.MaxBytes, FetchBytesMax) // bytes of records that still fit
	check := func(fp FetchPartition, isExpired bool) (FetchedPartition, urgency) {
		l := m.local(fp.Partition)
		if l == nil {
			return FetchedPartition{Partition: fp.Partition, Err: ErrUnknownPartition}, atOnce
		}
		answer, changed := l.fetch(r, &fp, left)
		left -= len(answer.Records)
		followerMustAct := answer.Err != nil || answer.Diverging != nil || len(answer.Records) > 0
		switch {
		case followerMustAct || changed && fp.HasSubscribers:
			return answer, atOnce
		case changed || isExpired && left > 0: // an answer of an earlier session may have been lost
			return answer, soon
		case left <= 0:
			return answer, postponed
		}
		return answer, unchanged
	}
	a.Partitions, a.SessionID = serve(ctx, m, &m.fetches, r.Node, r.Session, r.Partitions, r.MaxWait, check)
	return a
}

// fetch returns the leader's answer to one follower. changed reports whether the high watermark or the
// released offset has changed since the last answer to the follower.
func (l *local) fetch(r *FetchRequest, fp *FetchPartition, sizeMax int) (answer FetchedPartition, changed bool) {
	l.mu.Lock()
	l.endQuiet()
	answer, read, e := l.p.Fetch(l.m.now(), r.Node, r.Incarnation, fp)
	if answer.Err == nil && answer.Diverging == nil { // both logs agree, so its released offset counts
		l.learnReleased(r.Node, fp.Released)
	}
	answer.Released = l.log.Released()
	changed = answer.Err == nil && (l.p.HasNewHighWatermark(r.Node) || l.releasedSent[r.Node] != answer.Released)
	if read && sizeMax <= 0 { // an answer without records would mean that the follower has them all
		read, changed = false, false
	}
	if read {
		l.p.Serve(r.Node, Reading)
	}
	l.finish(e)
	serving := Served
	if read {
		var err error
		if answer.Records, err = l.read(fp.Offset, sizeMax); err != nil {
			serving = Unreadable
			l.refuseRead(fp, &answer, err)
		}
	}
	if !read && !changed {
		return answer, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if read {
		l.p.Serve(r.Node, serving)
	}
	if answer.Err == nil {
		l.releasedSent[r.Node] = answer.Released
		l.p.SentHighWatermark(r.Node, answer.HighWatermark)
	}
	return answer, changed
}

// read returns batches from offset on, with those that are being written. One read of the log
// returns either synced or unsynced batches. A follower that lags needs both, or it would never
// catch up under load.
func (l *local) read(offset int64, sizeMax int) ([]byte, error) {
	records, err := l.log.ReadUnsynced(offset, nil, sizeMax)
	if err != nil || len(records) == 0 || len(records) >= sizeMax {
		return records, err
	}
	next := batch.EndOffset(records)
	if next == 0 || next >= l.log.UnsyncedOffset() { // 0: the follower reports the malformed batch
		return records, nil
	}
	if more, err := l.log.ReadUnsynced(next, records, sizeMax-len(records)); err == nil {
		return more, nil
	}
	return records, nil
}

// readRefusal returns the error to send if a log can't be read.
func readRefusal(err error) error {
	switch _, isLost := errors.AsType[*segstore.CorruptError](err); {
	case isLost:
		return ErrCorrupt
	case errors.Is(err, segstore.ErrOffsetOutOfRange):
		return ErrOffsetOutOfRange
	}
	return ErrJournal
}
