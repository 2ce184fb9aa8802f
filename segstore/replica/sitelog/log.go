package sitelog

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// Log provides the committed records of one partition to subscribers on any gateway in the site.
//
// It reads from the local replica while that is in sync, and otherwise from another gateway, preferably the
// leader. Offsets are the same on all replicas, so replicas can move while subscribers are reading.
type Log struct {
	cfg   *Config
	id    metadata.PartitionID
	waits context.Context // see Logs.StopWaiting

	mu            sync.Mutex
	log           *segstore.Log // the local replica, or nil
	inSync        bool          // the local replica is in sync, so no other gateway is polled
	useLocal      bool          // inSync, and log has all records below hw
	start         int64         // start offset from the last remote response
	hw            int64
	late          []replica.OffsetRange // see IsLate; oldest first
	hwKnown       chan struct{}         // closed once hw is known
	prefetched    []byte                // records that have been received but not read yet
	prefetchedEnd int64                 // the offset after those records
	leaderEpoch   int32                 // the epoch in which they were requested
	watchers      map[chan struct{}]func()
	created       time.Time
	lastUsed      time.Time                     // when it was last requested
	avoided       map[metadata.NodeID]time.Time // unresponsive gateways, and the time until which they are skipped

	refreshing  bool            // runRefreshes is running
	nextRefresh chan struct{}   // shared by callers of Refresh whose request has not been sent yet; nil if there are none
	remoteEnd   int64           // end offset of the replica that responded to the last Refresh, or -1 if none did
	verifiedAt  time.Time       // when the last completed Verify requests were sent
	confirmedAt time.Time       // the same, for the last ones that succeeded
	verifiedEnd metadata.LogEnd // see replica.ReadIndex
	verifying   chan struct{}   // closed when the Verify requests in flight complete; nil if there are none
}

// Open returns a partition's log as soon as its high watermark is known. Of the log's methods, only Read may
// block.
//
// It returns [segstore.ErrUnknownStream] if the partition does not exist. It returns [replica.ErrUnreachable]
// if no gateway with a replica responds or if this gateway has no metadata yet, in which case the caller
// should retry later.
func (l *Logs) Open(id metadata.PartitionID) (*Log, error) {
	log, err := l.log(id)
	if err != nil || log.isKnown() {
		return log, err
	}
	l.Update()
	if time.Since(log.created) < refreshTimeout && !log.awaitKnown(refreshTimeout) {
		// A frozen leader neither responds nor fails the request.
		if state := l.cfg.Replicas.Image().Partition(id); state != nil && len(state.ISR) > 1 {
			log.avoid(state.Leader)
			l.Update()
		}
	}
	if !log.awaitKnown(openTimeout) && !log.useStaleReplica() {
		return nil, fmt.Errorf("%s: %w from a gateway with a replica", id, replica.ErrUnreachable)
	}
	return log, nil
}

// awaitKnown reports whether the high watermark is known by the time the log has the given age.
func (l *Log) awaitKnown(age time.Duration) bool {
	select {
	case <-l.hwKnown:
		return true
	case <-time.After(age - time.Since(l.created)):
		return false
	case <-l.waits.Done():
		return false
	}
}

func (l *Log) isKnown() bool {
	l.HighWatermark()
	return chans.IsReady(l.hwKnown)
}

// useStaleReplica falls back to the high watermark of an out-of-sync local replica when no other gateway
// responds. It returns false if there is no local replica.
func (l *Log) useStaleReplica() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.log != nil {
		l.setBounds(l.log.StartOffset(), l.log.HighWatermark())
	}
	return l.log != nil
}

// setBounds sets the log's start offset and high watermark, and wakes the watchers if that has moved. l.mu must be held.
func (l *Log) setBounds(start, hw int64) {
	if hw > l.hw {
		l.notify()
	}
	l.start = start
	l.hw = max(l.hw, hw)
	if !chans.IsReady(l.hwKnown) {
		close(l.hwKnown)
	}
}

// setRemoteBounds is setBounds for the response of another gateway. l.mu must be held.
func (l *Log) setRemoteBounds(result *replica.ReadResult) {
	l.noteRemoteCommit(result)
	l.setBounds(result.LogStart, result.HighWatermark)
}

// update rechecks whether this gateway has a replica and whether it is in sync.
func (l *Log) update() {
	log, inSync := l.cfg.Replicas.Readable(l.id)
	state := l.cfg.Replicas.Image().Partition(l.id)
	l.mu.Lock()
	defer l.mu.Unlock()
	if state != nil && state.LeaderEpoch != l.leaderEpoch { // the new leader may have other records at these offsets
		l.leaderEpoch = state.LeaderEpoch
		l.prefetched = nil
	}
	if inSync && !l.inSync {
		l.notify() // the local high watermark applies from now on, and it may be higher
	}
	l.inSync = inSync
	l.useLocal = l.useLocal && inSync
	if log == l.log {
		return
	}
	l.log = log
	l.useLocal = false
	for ch, unwatch := range l.watchers {
		unwatch()
		l.watchers[ch] = l.watch(ch)
	}
	l.notify()
}

// watch makes the local replica signal ch when its high watermark moves. l.mu must be held.
func (l *Log) watch(ch chan struct{}) (unwatch func()) {
	if l.log == nil {
		return func() {}
	}
	return l.log.Notify(ch)
}

// notify wakes all watchers. l.mu must be held.
func (l *Log) notify() {
	for ch := range l.watchers {
		chans.Wake(ch)
	}
}

// Watch returns a channel that is signaled when the high watermark moves, and a function that cancels the
// subscription.
func (l *Log) Watch() (<-chan struct{}, func()) {
	ch := make(chan struct{}, 1)
	return ch, l.Notify(ch)
}

// Notify is like [Log.Watch] but uses an existing channel, which must have a buffer of one.
func (l *Log) Notify(ch chan struct{}) (end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watchers[ch] = l.watch(ch)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.watchers[ch]()
		delete(l.watchers, ch)
		l.lastUsed = time.Now()
	}
}

// HighWatermark returns the offset after the last committed record that this gateway knows of.
func (l *Log) HighWatermark() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.inSync {
		hw := l.log.HighWatermark()
		if l.useLocal = l.useLocal || hw >= l.hw; l.useLocal {
			l.prefetched = nil
			l.noteLocalCommit(hw)
			l.hw = hw // an unclean election may lower it; the local replica wakes the watchers
			l.setBounds(l.log.StartOffset(), hw)
		}
	}
	return l.hw
}

// EndOffset returns the offset after the last record in the local replica, whether committed or not, or the
// high watermark if that is higher.
func (l *Log) EndOffset() int64 {
	hw := l.HighWatermark()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.log == nil {
		return hw
	}
	return max(hw, l.log.EndOffset())
}

// EndsBefore reports whether it is certain that no replica has the record just before offset, which means
// that an unclean election has shortened the log. Every in-sync replica has all committed records, but this
// gateway's view of the ISR may be out of date. All other in-sync replicas must therefore report that they do
// not have the record.
func (l *Log) EndsBefore(ctx context.Context, offset int64) bool {
	l.mu.Lock()
	log := l.log
	l.mu.Unlock()
	state := l.cfg.Replicas.Image().Partition(l.id)
	switch {
	case state == nil:
		return false
	case log != nil && log.EndOffset() >= offset: // the local replica has the record
		return false
	case log == nil && len(state.ISR) == 0: // there is no replica to ask
		return false
	}
	self, _ := l.cfg.Replicas.Self()
	for _, n := range state.ISR {
		if n == self {
			continue
		}
		resp, err := l.cfg.Peers.RepairFetch(ctx, l.cfg.Replicas.Image().Members[n], &replica.RepairFetchRequest{Partition: l.id, Offset: offset - 1, MaxBytes: 1})
		if err != nil || !errors.Is(resp.Err, replica.ErrOffsetOutOfRange) {
			return false
		}
	}
	return true
}

// EndOffsetForEpoch is like [segstore.Log.EndOffsetForEpoch]. ok is false unless the local replica is in
// sync.
func (l *Log) EndOffsetForEpoch(epoch int32) (last int32, end int64, ok bool) {
	l.HighWatermark()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.inSync {
		return -1, -1, false
	}
	last, end = l.log.EndOffsetForEpoch(epoch)
	return last, end, true
}

// OffsetForTime is like [segstore.Log.OffsetForTime]. ok is false unless the local replica is in sync and has
// all committed records.
func (l *Log) OffsetForTime(from, time int64) (offset int64, ok bool) {
	l.HighWatermark()
	l.mu.Lock()
	log := l.log
	ok = l.useLocal
	l.mu.Unlock()
	if !ok {
		return -1, false
	}
	return log.OffsetForTime(from, time), true
}

// StartOffset returns the offset of the oldest record.
func (l *Log) StartOffset() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.useLocal {
		return l.log.StartOffset()
	}
	return l.start
}

// Read appends whole batches to buf, like [segstore.Log.Read].
//
// It returns a [*segstore.CorruptError] if no replica has the records, and [segstore.ErrOffsetOutOfRange] if
// offset is below the start offset. After any other error, such as [replica.ErrUnreachable], the caller
// should retry later.
func (l *Log) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	l.mu.Lock()
	log := l.log
	if log == nil || offset < log.StartOffset() || offset >= log.HighWatermark() {
		log = nil
		if out, ok := l.takePrefetched(offset, buf, maxSize); ok {
			l.mu.Unlock()
			return out, nil
		}
	}
	l.mu.Unlock()
	if log == nil {
		return l.readRemote(offset, buf, maxSize)
	}
	out, err := l.cfg.Replicas.ReadCommitted(log, offset, buf, maxSize)
	if errors.Is(err, replica.ErrNotRepaired) {
		// The reader need not wait for the repair. But only the repair decides that the records are gone.
		if remote, err := l.readRemote(offset, buf, maxSize); err == nil {
			return remote, nil
		}
	}
	return out, err
}

// takePrefetched appends prefetched batches to buf if they include the record at offset. l.mu must be held.
func (l *Log) takePrefetched(offset int64, buf []byte, maxSize int) (out []byte, ok bool) {
	rest := l.prefetched
	for h, one := range batch.All(l.prefetched) {
		startsTooLate := !ok && h.BaseOffset > offset
		full := ok && h.Size() > maxSize
		if startsTooLate || full {
			break
		}
		if h.NextOffset() > offset {
			buf = append(buf, one...)
			ok = true
			maxSize -= h.Size()
		}
		rest = rest[h.Size():]
	}
	if ok {
		l.prefetched = rest
	}
	return buf, ok
}
