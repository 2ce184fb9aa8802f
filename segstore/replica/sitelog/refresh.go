package sitelog

import (
	"context"
	"slices"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/replica"
)

// refreshTimeout is the timeout for a Refresh request. It leaves time to open a new connection over the
// slowest supported link.
const refreshTimeout = 2 * time.Second

// Refresh brings the high watermark up to date. Followers learn
// the high watermark only after the producer has been acknowledged, so without Refresh a client might not be
// able to read its own writes.
//
// Once the returned channel is closed, HighWatermark is beyond every record that was acknowledged with
// acks=all before the call. Refresh returns nil if that is already the case. Concurrent calls share one
// request.
//
// If the leader is unreachable, the high watermark is taken from an in-sync follower, which may be slightly
// behind. If there is no such follower either, the high watermark is left unchanged, since a stale read is
// better for devices than none at all. The channel is always closed within four times refreshTimeout.
func (l *Log) Refresh() <-chan struct{} {
	switch {
	case l.isJustBack():
	case l.isCurrent():
		return nil
	case len(l.refreshSources()) == 0:
		l.forgetRemoteEnd()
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

// AckedBelow returns an offset beyond all records that were acknowledged before the last Refresh. It exceeds
// the high watermark while a new leader does not yet know which records are committed, and some of the
// records in between may still be truncated. ok is false if that Refresh reached no in-sync replica.
func (l *Log) AckedBelow() (offset int64, ok bool) {
	end := l.EndOffset()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.inSync {
		return end, true
	}
	return max(end, l.remoteEnd), l.remoteEnd >= 0
}

func (l *Log) forgetRemoteEnd() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remoteEnd = -1
}

// isCurrent reports whether it is certain that no record beyond the high watermark has been acknowledged. An
// in-sync local replica would have any such record.
func (l *Log) isCurrent() bool {
	hw := l.HighWatermark()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.inSync && l.log.EndOffset() <= hw
}

// isJustBack reports whether this gateway reaches its site again after it was out of touch. Its metadata may still say that it leads
// or is in sync, while the others acknowledge records without it.
func (l *Log) isJustBack() bool {
	_, isRecent := l.cfg.Replicas.LastLapse()
	wasOutOfTouch := isRecent || l.isLeftBehind()
	return wasOutOfTouch && !l.isOnlyReplica() && l.VerifiedUntil().After(time.Now())
}

// isLeftBehind reports whether the local replica counts as in sync, but lacks committed records. That happens without a lapse
// if a link passes only small packets.
func (l *Log) isLeftBehind() bool {
	hw := l.HighWatermark()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.inSync && l.log.EndOffset() < hw
}

// refreshSources returns the responsive gateways that may know a newer high watermark than this one. That is
// the leader if possible, and otherwise the in-sync followers.
func (l *Log) refreshSources() []metadata.NodeID {
	state := l.cfg.Replicas.Image().Partition(l.id)
	sources := l.sources()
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

// runRefreshes sends one request after another as long as callers are waiting. A caller cannot share a
// request that was sent before its call.
func (l *Log) runRefreshes(ctx context.Context) {
	for {
		l.mu.Lock()
		done := l.nextRefresh
		l.nextRefresh = nil
		l.refreshing = done != nil
		l.mu.Unlock()
		if done == nil {
			return
		}
		if l.isJustBack() {
			askAll, cancel := context.WithTimeout(ctx, verifyTimeout)
			_, _ = l.cfg.Replicas.ReadIndex(askAll, l.id, l.advanceTo) // after a failure, the metadata is all there is
			cancel()
		}
		refreshed := l.refreshFromAny(ctx, l.refreshSources())
		if !refreshed {
			refreshed = l.refreshFromAny(ctx, l.refreshSources()) // the leader is skipped this time
		}
		if !refreshed {
			l.forgetRemoteEnd()
		}
		close(done)
	}
}

// refreshFromAny queries the given gateways in parallel. It returns true as soon as one of them responds or
// ctx is canceled, and false if all of them fail.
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

// refreshFrom fetches the high watermark from another gateway and reports whether it succeeded.
func (l *Log) refreshFrom(ctx context.Context, n metadata.NodeID) bool {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	defer context.AfterFunc(l.waits, cancel)()
	request := &replica.ReadRequest{Session: replica.NoFetchSession, Partitions: []replica.ReadPartition{{Partition: l.id, HighWatermark: -1}}}
	resp, err := l.cfg.Peers.Read(ctx, l.cfg.Replicas.Image().Members[n], request)
	if err != nil || len(resp.Partitions) != 1 || resp.Partitions[0].Err != nil {
		return false
	}
	l.advanceTo(n, &resp.Partitions[0])
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remoteEnd = resp.Partitions[0].End.Offset
	return true
}

// advanceTo raises the high watermark to the one in the response of gateway n.
func (l *Log) advanceTo(n metadata.NodeID, result *replica.ReadResult) {
	l.HighWatermark() // picks up the local high watermark, which may have moved in the meantime
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.avoided, n)
	if result.HighWatermark > l.hw {
		l.noteRemoteCommit(result)
		l.hw = result.HighWatermark
		l.useLocal = false // Read fetches the difference remotely until the local replica catches up
		l.notify()
	}
}

const (
	// verifyTTL is how long a verification remains valid. A site takes longer than this to fail over from a
	// gateway.
	verifyTTL = time.Second
	// verifyTimeout is shorter than verifyTTL so that callers make progress even if no gateway responds.
	verifyTimeout = verifyTTL / 2
)

// Verify is like [Log.Refresh] but does not trust this gateway's metadata. A gateway that was frozen or
// partitioned believes for a while that its replicas are still in sync, and they catch up one at a time.
// Verify therefore asks the other replicas; see [replica.Manager.ReadIndex].
//
// It returns nil if this was already attempted within the last verifyTTL, and since the last lapse. Otherwise it returns
// a channel that is closed within verifyTimeout, after which the caller should call Verify again.
func (l *Log) Verify() <-chan struct{} {
	if l.isOnlyReplica() {
		return nil
	}
	lapse, _ := l.cfg.Replicas.LastLapse()
	l.mu.Lock()
	defer l.mu.Unlock()
	age := time.Since(l.verifiedAt)
	if l.verifiedAt.Before(lapse) {
		age = verifyTTL
	}
	if age >= verifyTTL/2 && l.verifying == nil { // renew early, so that a steady flow of messages never has to wait
		l.startVerifying()
	}
	if age < verifyTTL {
		return nil
	}
	return l.verifying
}

// VerifiedUntil returns a time such that the high watermark covers the records that were acknowledged before it, according
// to [Log.Verify]. The time is zero after a lapse, and while the high watermark can't be trusted.
func (l *Log) VerifiedUntil() time.Time {
	lapse, _ := l.cfg.Replicas.LastLapse()
	isOnlyReplica := l.isOnlyReplica()
	state := l.cfg.Replicas.Image().Partition(l.id)
	l.HighWatermark()
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case state != nil && l.hw < l.doubtfulEnd(state):
		return time.Time{}
	case isOnlyReplica:
		return time.Now().Add(verifyTTL)
	case l.confirmedAt.IsZero() || l.confirmedAt.Before(lapse):
		return time.Time{}
	}
	return l.confirmedAt.Add(verifyTTL)
}

// doubtfulEnd returns the end of the records that may be acknowledged although no working leader says so: those of a
// leader that is gone, until its successor has committed them. l.mu must be held.
func (l *Log) doubtfulEnd(state *metadata.PartitionState) int64 {
	hasLeader := state.Leader != metadata.NoNode && !l.avoided[state.Leader].After(time.Now())
	switch {
	case hasLeader && l.inSync:
		_, end := l.log.EndOffsetForEpoch(state.LeaderEpoch - 1)
		return end
	case hasLeader && l.verifiedEnd.Epoch == state.LeaderEpoch:
		return 0
	}
	return l.verifiedEnd.Offset
}

// isOnlyReplica reports whether no other gateway is in sync, so that none can have taken over from this one.
func (l *Log) isOnlyReplica() bool {
	self, _ := l.cfg.Replicas.Self()
	state := l.cfg.Replicas.Image().Partition(l.id)
	return state == nil || slices.Equal(state.ISR, []metadata.NodeID{self})
}

// startVerifying sends the requests for Verify, unless the gateway is stopping. l.mu must be held.
func (l *Log) startVerifying() {
	began := time.Now() // the process may freeze again before the response arrives
	done := make(chan struct{})
	release := sync.OnceFunc(func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.verifiedAt = began
		l.verifying = nil
		close(done)
	})
	running := l.cfg.Replicas.Go(func(ctx context.Context) {
		// Callers wait only briefly, but over a slow link the result is still worth having.
		defer time.AfterFunc(verifyTimeout, release).Stop()
		defer release()
		ctx, cancel := context.WithTimeout(ctx, 2*refreshTimeout)
		defer cancel()
		index, err := l.cfg.Replicas.ReadIndex(ctx, l.id, l.advanceTo)
		l.mu.Lock()
		defer l.mu.Unlock()
		if err == nil && began.After(l.confirmedAt) {
			l.confirmedAt = began
			l.verifiedEnd = index.End
		}
	})
	if running {
		l.verifying = done
	}
}
