package sitelog

import (
	"context"
	"slices"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// refreshTimeout limits the request of a Refresh. It allows for a new connection over the slowest supported link.
const refreshTimeout = 2 * time.Second

// Refresh brings the high watermark up to date, like the ReadIndex of Raft (thesis, section 6.4). Followers learn the high
// watermark after the producer has its acknowledgment, so without Refresh a client may not find what it has just written.
//
// Once the returned channel is closed, HighWatermark is beyond every record that was acknowledged with acks=all before the call.
// The result is nil if that is already so. If the leader can't be reached, the high watermark is that of an in-sync follower, which
// may be a moment behind. Without one it stays, since a stale read is better for devices than none, and the channel is closed
// within four times refreshTimeout. Concurrent calls share a request.
func (l *Log) Refresh() <-chan struct{} {
	if l.isCurrent() || len(l.refreshSources()) == 0 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.refreshing && !l.cfg.Replicas.Go(l.runRefreshes) {
		return nil // the gateway is stopping
	}
	l.refreshing = true
	if l.nextRefresh == nil {
		l.nextRefresh = make(chan struct{})
	}
	return l.nextRefresh
}

// AckedBelow returns an offset behind all records that were acknowledged before the last Refresh. It is above the high watermark
// while a new leader doesn't know yet which records are committed, and some of those may still be truncated.
func (l *Log) AckedBelow() int64 {
	end := l.EndOffset()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.inSync {
		return end
	}
	return max(end, l.remoteEnd)
}

// isCurrent reports whether no record can be acknowledged beyond the high watermark: an in-sync replica has all of them.
func (l *Log) isCurrent() bool {
	hw := l.HighWatermark()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.inSync && l.log.EndOffset() <= hw
}

// refreshSources returns the gateways that know the high watermark better than this one, and have not failed to respond: the
// leader, or else the in-sync followers.
func (l *Log) refreshSources() []metadata.NodeID {
	state, sources := l.cfg.Replicas.Image().Partition(l.id), l.sources()
	self, _ := l.cfg.Replicas.Self()
	switch {
	case state == nil:
		return nil
	case slices.Contains(sources, state.Leader):
		return []metadata.NodeID{state.Leader}
	case state.InISR(self):
		return nil
	}
	return slices.DeleteFunc(sources, func(n metadata.NodeID) bool { return !state.InISR(n) })
}

// runRefreshes sends one request after the other while callers wait. A caller can't use a request that was sent before its call.
func (l *Log) runRefreshes(ctx context.Context) {
	for {
		l.mu.Lock()
		done := l.nextRefresh
		l.nextRefresh, l.refreshing = nil, done != nil
		l.mu.Unlock()
		if done == nil {
			return
		}
		if !l.refreshFromAny(ctx, l.refreshSources()) {
			l.refreshFromAny(ctx, l.refreshSources()) // now without the leader
		}
		close(done)
	}
}

// refreshFromAny asks gateways in parallel. It returns when one has answered or ctx has ended, and reports whether that is so.
func (l *Log) refreshFromAny(ctx context.Context, sources []metadata.NodeID) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var requests sync.WaitGroup
	for _, n := range sources {
		requests.Go(func() {
			if l.refreshFrom(ctx, n) {
				cancel()
			} else if ctx.Err() == nil {
				l.avoid(n)
			}
		})
	}
	requests.Wait()
	return ctx.Err() != nil
}

// refreshFrom takes the high watermark of another gateway, and reports whether that has answered.
func (l *Log) refreshFrom(ctx context.Context, n metadata.NodeID) bool {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	request := &replica.ReadRequest{Session: replica.NoFetchSession, Partitions: []replica.ReadFrom{{Partition: l.id, HighWatermark: -1}}}
	a, err := l.cfg.Peers.Read(ctx, l.cfg.Replicas.Image().Members[n], request)
	if err != nil || len(a.Partitions) != 1 || a.Partitions[0].Err != nil {
		return false
	}
	l.HighWatermark() // takes that of the replica here, which may have moved meanwhile
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remoteEnd = a.Partitions[0].End.Offset
	if hw := a.Partitions[0].HighWatermark; hw > l.hw {
		l.hw, l.isHere = hw, false // until the replica here catches up, Read fetches the difference
		l.notify()
	}
	return true
}

const (
	// verifiedFor is how long a Verify counts. A site takes longer than this to go on without a gateway.
	verifiedFor = time.Second
	// verifyTimeout is below verifiedFor, so that callers get on if no gateway answers.
	verifyTimeout = verifiedFor / 2
)

// Verify is like Refresh, but doesn't rely on this gateway's metadata. A gateway that was frozen or cut off believes for a while
// that its replicas are in sync, and they catch up one by one. So Verify takes the high watermark of any other in-sync replica.
//
// It returns nil if that was tried within verifiedFor. Otherwise the channel is closed within verifyTimeout; call Verify again then.
func (l *Log) Verify() <-chan struct{} {
	self, _ := l.cfg.Replicas.Self()
	state := l.cfg.Replicas.Image().Partition(l.id)
	if state == nil || !slices.ContainsFunc(state.ISR, func(n metadata.NodeID) bool { return n != self }) {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	age := time.Since(l.verifiedAt)
	if age >= verifiedFor/2 && l.verifying == nil { // early, so that a steady flow of messages never waits
		l.startVerifying(slices.DeleteFunc(slices.Clone(state.ISR), func(n metadata.NodeID) bool { return n == self }))
	}
	if age < verifiedFor {
		return nil
	}
	return l.verifying
}

// startVerifying sends the requests of Verify, unless the gateway is stopping. mu is held.
func (l *Log) startVerifying(sources []metadata.NodeID) {
	began, done := time.Now(), make(chan struct{}) // the process may be frozen again before the answer
	running := l.cfg.Replicas.Go(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, verifyTimeout)
		defer cancel()
		l.refreshFromAny(ctx, sources)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.verifiedAt, l.verifying = began, nil
		close(done)
	})
	if running {
		l.verifying = done
	}
}
