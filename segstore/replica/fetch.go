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

// poll tracks which of the replicas in a fetch session have changed.
type poll struct {
	wake  chan struct{} // signaled when a partition is added to dirty
	ended chan struct{}

	mu      sync.Mutex
	watched map[*local]struct{}               // nil once end has been called
	dirty   map[metadata.PartitionID]struct{} // changed partitions
}

func newPoll() *poll {
	return &poll{wake: make(chan struct{}, 1), ended: make(chan struct{}), watched: map[*local]struct{}{}}
}

// watch subscribes to a replica's changes until end is called.
func (p *poll) watch(l *local) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.watched != nil {
		p.watched[l], l.polls[p] = struct{}{}, struct{}{}
	}
}

// end cancels all subscriptions and the request in progress. It is safe to call more than once.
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
	retry.IsReady(p.wake) // consume the wakeup for these partitions
	dirty := p.dirty
	p.dirty = nil
	return dirty
}

// wake marks this partition as changed in every session that includes it. l.mu must be held.
func (l *local) wake() {
	for p := range l.polls {
		p.markDirty(l.id)
	}
}

// Fetch serves a follower's fetch request. It returns as soon as there are records or other changes to
// report, or when the request's MaxWait has elapsed. Errors are reported per partition; see
// [Partition.Fetch].
func (m *Manager) Fetch(ctx context.Context, r *FetchRequest) *FetchResponse {
	a := &FetchResponse{}
	if !m.isRunning() {
		for _, p := range r.Partitions {
			a.Partitions = append(a.Partitions, FetchedPartition{Partition: p.Partition, Err: ErrNotLeader})
		}
		return a
	}
	left := min(r.MaxBytes, MaxFetchBytes) // bytes of records that still fit in the response
	check := func(fp FetchPartition, expired bool) (FetchedPartition, urgency) {
		l := m.local(fp.Partition)
		if l == nil {
			return FetchedPartition{Partition: fp.Partition, Err: ErrUnknownPartition}, atOnce
		}
		response, changed := l.fetch(r, &fp, left)
		left -= len(response.Records)
		followerMustAct := response.Err != nil || response.Diverging != nil || len(response.Records) > 0
		switch {
		case followerMustAct || changed && fp.HasSubscribers:
			return response, atOnce
		case changed || expired && left > 0: // a response in an earlier session may have been lost
			return response, soon
		case left <= 0:
			return response, deferred
		}
		return response, unchanged
	}
	a.Partitions, a.SessionID = serve(ctx, m, &m.fetches, r.Node, r.Session, r.Partitions, r.MaxWait, check)
	return a
}

// fetch builds the leader's response for one partition. changed reports whether the high watermark or the
// released offset has changed since the last response to this follower.
func (l *local) fetch(r *FetchRequest, fp *FetchPartition, maxSize int) (response FetchedPartition, changed bool) {
	l.mu.Lock()
	l.endQuiet()
	response, read, e := l.p.Fetch(l.m.now(), r.Node, r.Incarnation, fp)
	if response.Err == nil && response.Diverging == nil { // the logs match, so the follower's released offset is meaningful
		l.learnReleased(r.Node, fp.Released)
	}
	response.Released = l.log.Released()
	changed = response.Err == nil && (l.p.HasNewHighWatermark(r.Node) || l.releasedSent[r.Node] != response.Released)
	if read && maxSize <= 0 { // a response without records would tell the follower that it has caught up
		read, changed = false, false
	}
	if read {
		l.p.Serve(r.Node, Reading)
	}
	l.finish(e)
	serving := Served
	if read {
		var err error
		if response.Records, err = l.read(fp.Offset, maxSize); err != nil {
			serving = Unreadable
			l.rejectRead(fp, &response, err)
		}
	}
	if !read && !changed {
		return response, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if read {
		l.p.Serve(r.Node, serving)
	}
	if response.Err == nil {
		l.releasedSent[r.Node] = response.Released
		l.p.SentHighWatermark(r.Node, response.HighWatermark)
	}
	return response, changed
}

// read returns the batches starting at offset, including those that are still being written. A single log
// read returns either synced or unsynced batches, but a lagging follower needs both or it would never catch
// up under load.
func (l *local) read(offset int64, maxSize int) ([]byte, error) {
	records, err := l.log.ReadUnsynced(offset, nil, maxSize)
	if err != nil || len(records) == 0 || len(records) >= maxSize {
		return records, err
	}
	next := batch.EndOffset(records)
	if next == 0 || next >= l.log.UnsyncedOffset() { // 0 means a malformed batch, which the follower will report
		return records, nil
	}
	if more, err := l.log.ReadUnsynced(next, records, maxSize-len(records)); err == nil {
		return more, nil
	}
	return records, nil
}

// readRejection translates an error from reading the log into one that can be sent to another gateway.
func readRejection(err error) error {
	switch _, lost := errors.AsType[*segstore.CorruptError](err); {
	case lost:
		return ErrCorrupt
	case errors.Is(err, segstore.ErrOffsetOutOfRange):
		return ErrOffsetOutOfRange
	}
	return ErrJournal
}
