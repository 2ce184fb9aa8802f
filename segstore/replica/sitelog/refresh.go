package sitelog

import (
	"context"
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
// The result is nil if that is already so. If the leader can't be reached, the channel is closed within twice refreshTimeout,
// and the high watermark stays: a stale read is better for devices than none. Concurrent calls share a request.
func (l *Log) Refresh() <-chan struct{} {
	if l.isCurrent() || l.remoteLeader() == metadata.NoNode {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isRefreshing && !l.cfg.Replicas.Go(l.runRefreshes) {
		return nil // the gateway is stopping
	}
	l.isRefreshing = true
	if l.nextRefresh == nil {
		l.nextRefresh = make(chan struct{})
	}
	return l.nextRefresh
}

// isCurrent reports whether no record can be acknowledged beyond the high watermark: an in-sync replica has all of them.
func (l *Log) isCurrent() bool {
	hw := l.HighWatermark()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.inSync && l.log.EndOffset() <= hw
}

// remoteLeader returns the partition's leader, or NoNode if that is this gateway or one that has failed to respond.
func (l *Log) remoteLeader() metadata.NodeID {
	state, sources := l.cfg.Replicas.Image().Partition(l.id), l.sources()
	if state == nil || len(sources) == 0 || sources[0] != state.Leader {
		return metadata.NoNode
	}
	return state.Leader
}

// runRefreshes sends one request after the other while callers wait. A caller can't use a request that was sent before its call.
func (l *Log) runRefreshes(ctx context.Context) {
	for {
		l.mu.Lock()
		done := l.nextRefresh
		l.nextRefresh, l.isRefreshing = nil, done != nil
		l.mu.Unlock()
		if done == nil {
			return
		}
		if leader := l.remoteLeader(); leader != metadata.NoNode {
			l.refreshFrom(ctx, leader)
		}
		close(done)
	}
}

func (l *Log) refreshFrom(ctx context.Context, leader metadata.NodeID) {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	request := &replica.ReadRequest{Session: replica.NoFetchSession, Partitions: []replica.ReadFrom{{Partition: l.id, HighWatermark: -1}}}
	a, err := l.cfg.Peers.Read(ctx, l.cfg.Replicas.Image().Members[leader], request)
	if err != nil || len(a.Partitions) != 1 || a.Partitions[0].Err != nil {
		l.avoid(leader)
		return
	}
	l.HighWatermark() // takes that of the replica here, which may have moved meanwhile
	l.mu.Lock()
	defer l.mu.Unlock()
	if hw := a.Partitions[0].HighWatermark; hw > l.hw {
		l.hw, l.isHere = hw, false // until the replica here catches up, Read fetches the difference
		l.notify()
	}
}
