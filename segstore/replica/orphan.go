package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// divergedWait is how long a diverged replica waits before its log is orphaned. Another election may produce
// a leader that has all of its acknowledged records.
const divergedWait = 10 * time.Second

// A follower stops copying an adopted stream while its backlog exceeds maxAdoptedFill of the disk's capacity.
// Otherwise gateways that join with full disks would fill up each other's disks, and the site would reject
// new records.
const (
	maxAdoptedFill = 0.75
	noSpaceRetry   = 30 * time.Second // each attempt wastes a fetch of up to MaxFetchBytes
	maxUsageAge    = 2 * time.Second  // see segstore.Store.Usage
)

var errNoSpaceForOrphans = errors.New("the disk has no space for a copy of these orphaned records: restore the uplink, or raise max_bytes in [storage]")

// orphanBudget tracks how much more data from adopted streams a follower may store.
type orphanBudget struct {
	mu         sync.Mutex
	validUntil time.Duration
	bytes      int64 // space available at the last usage check, minus what has been reserved since
}

// reserve reserves size bytes and reports whether there was any space left. Reservations are tracked because
// copying can fill a small disk before the next usage check.
func (b *orphanBudget) reserve(size int64, now time.Duration, usage func() segstore.Usage) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if now >= b.validUntil || size > b.bytes { // records usually take up less space on disk than their size
		u := usage()
		b.bytes = int64(maxAdoptedFill*float64(u.CapacityBytes)) - u.BacklogBytes
		b.validUntil = now + maxUsageAge
	}
	if b.bytes <= 0 {
		return false
	}
	b.bytes -= size
	return true
}

// reserveSpace reports whether this follower may store the given records, and reserves space for them if they
// belong to an adopted stream.
func (m *Manager) reserveSpace(id metadata.PartitionID, records []byte) bool {
	return !metadata.IsAdopted(id.Stream) || m.orphanBudget.reserve(int64(len(records)), m.now(), m.cfg.Store.Usage)
}

// streamKey returns the state key that holds the site-wide ID of the stream that a log belongs to.
func streamKey(id metadata.PartitionID) string { return "stream/" + id.String() }

// checkStream verifies that the logs stored under a stream's name belong to the stream with the given ID. If
// the stream has been deleted and recreated with the same name, the old logs are orphaned.
func (m *Manager) checkStream(name string, id uint64) error {
	if m.checked[name] == id {
		return nil
	}
	recreated := false
	c, _ := m.cfg.Store.Stream(name)
	for n := range c.Partitions {
		storedID := m.cfg.Store.State().Get(streamKey(metadata.PartitionID{Stream: name, Partition: n}))
		recreated = recreated || (len(storedID) == 8 && binary.BigEndian.Uint64(storedID) != id)
	}
	if recreated {
		if err := m.orphanStream(name); err != nil {
			return err
		}
	}
	m.checked[name] = id
	return nil
}

// FreeStreamName makes a stream's name available for new, empty logs. A stream without records is removed. A stream
// that has records, or losses that the operator has not seen yet, is orphaned, and its new name is returned.
// Errors come from [segstore.Store.Remove] and [segstore.Store.OrphanStream].
func FreeStreamName(store *segstore.Store, stream string) (orphanName string, err error) {
	if store.HasNewLosses(stream) {
		return store.OrphanStream(stream)
	}
	if err = store.Remove(stream); errors.Is(err, segstore.ErrNotEmpty) {
		return store.OrphanStream(stream)
	}
	return "", err
}

// TruncateUnacked truncates every replica in a store to its stored high watermark. It is meant for a gateway
// that has been removed from a site that has all of its committed records. Records above the high watermark
// either exist in the site, possibly at other offsets, or were never acknowledged. Streams that do not use
// acks=all keep all their records.
//
// No [Manager] may be running on the store. It returns [segstore.ErrFormat] if a checkpoint is invalid, or an
// error from [segstore.Store.Commit].
func TruncateUnacked(store *segstore.Store) error {
	for _, log := range store.Logs() {
		id := log.Partition()
		stream, _ := store.Stream(id.Stream)
		c, err := loadCheckpoint(store.State(), id)
		if err != nil {
			return err
		}
		to := max(c.HighWatermark, log.StartOffset())
		isReplica := !metadata.IsGatewayLocal(id.Stream) && !metadata.IsAdopted(id.Stream)
		if !isReplica || stream.Acks != metadata.AcksAll || to >= log.EndOffset() {
			continue
		}
		if _, err := store.Commit(segstore.Entry{Log: log, Truncate: true, Offset: to}); err != nil {
			return fmt.Errorf("removing the unacknowledged tail of %s: %w", id, err)
		}
	}
	return nil
}

// orphanStream closes the local replicas of a stream and frees its name.
func (m *Manager) orphanStream(name string) error {
	m.closeStream(name)
	orphanName, err := FreeStreamName(m.cfg.Store, name)
	if err != nil || orphanName == "" {
		return err
	}
	m.log.Warn("the stream was recreated: its old records are orphaned, and will be drained under another name", "stream", name, "renamed_to", orphanName)
	m.exposeOrphans(orphanName)
	return nil
}

// exposeOrphans makes all records of an orphaned stream readable, since it has no leader to advance its high
// watermarks.
func (m *Manager) exposeOrphans(stream string) {
	for _, log := range m.cfg.Store.Logs() {
		if log.Partition().Stream == stream {
			log.SetHighWatermark(log.EndOffset())
		}
	}
}

// closeStream closes the local replicas of a stream until Apply reopens them.
func (m *Manager) closeStream(stream string) {
	for _, l := range m.all() {
		if l.id.Stream == stream {
			m.closeLocal(l)
		}
	}
}

func (m *Manager) closeLocal(l *localReplica) {
	m.mu.Lock()
	delete(m.locals, l.id)
	m.mu.Unlock()
	l.mu.Lock()
	l.save() // the high watermark stays with the log under its new name
	l.closed = true
	l.mu.Unlock()
	l.apply(nil, m.Image(), 0)
}

// orphanDiverged orphans the logs of those replicas of a stream that have diverged from their leaders, so
// that their records still get drained. The replicas continue with empty logs. Other replicas on this gateway
// are unaffected.
func (m *Manager) orphanDiverged(stream string) {
	m.applying.Lock()
	var partitions []int32
	for _, l := range m.all() {
		// Partitions usually diverge together. Creating an orphaned stream for each of them would multiply
		// the number of logs.
		if l.id.Stream == stream && l.hasDivergedFor(divergedWait/2) {
			partitions = append(partitions, l.id.Partition)
		}
	}
	if err := m.orphan(stream, partitions); err != nil {
		m.log.Error("cannot orphan diverged replicas, so they remain out of sync; retrying", "error", err)
	}
	m.applied = nil
	m.applying.Unlock()
	_ = m.Apply(m.Image()) // any error is reported by the caller's next Apply
}

// orphanPreviousReplicas orphans those logs of a stream that predate an unclean election and are no longer
// replicas, because other gateways replaced this one while it was offline. No leader will ever compare these
// logs with its own.
func (m *Manager) orphanPreviousReplicas(s *metadata.StreamState, self metadata.NodeID) error {
	var partitions []int32
	for n := range s.Partitions {
		state := &s.Partitions[n]
		if state.UncleanEpoch == 0 || state.IsReplica(self) {
			continue
		}
		log := m.cfg.Store.Log(metadata.PartitionID{Stream: s.Config.Name, Partition: int32(n)})
		if log != nil && PredatesUncleanElection(log, state) && log.Released() < log.EndOffset() {
			partitions = append(partitions, int32(n))
		}
	}
	return m.orphan(s.Config.Name, partitions)
}

// orphan closes the replicas of the given partitions and orphans their logs. m.applying must be held.
func (m *Manager) orphan(stream string, partitions []int32) error {
	if len(partitions) == 0 {
		return nil
	}
	slices.Sort(partitions)
	for _, n := range partitions {
		id := metadata.PartitionID{Stream: stream, Partition: n}
		var divergence *Divergence
		if l := m.local(id); l != nil {
			divergence = l.divergence.Load()
			m.closeLocal(l)
		}
		m.markRetries(id, divergence)
	}
	name, err := m.cfg.Store.OrphanPartitions(stream, partitions)
	if err != nil {
		return err
	}
	m.exposeOrphans(name)
	m.log.Warn("this gateway may have acknowledged records that the site lacks: the logs are orphaned and will be drained", "stream", stream, "partitions", partitions, "renamed_to", name)
	return nil
}

// markRetries lowers the stored high watermark of a log that is about to be orphaned after an unclean election, so that
// the drain reports the records above it as possible duplicates. That election may have revived the uncommitted tail of
// a previous leader, whose batches were retried into this log. d is nil if no leader has compared the two logs.
func (m *Manager) markRetries(id metadata.PartitionID, d *Divergence) {
	log := m.cfg.Store.Log(id)
	state := m.Image().Partition(id)
	c, err := loadCheckpoint(m.cfg.Store.State(), id)
	if err != nil || state == nil || !PredatesUncleanElection(log, state) {
		return // any other log relies on its high watermark to prevent a truncation; see checkTruncation
	}
	if first := firstRetry(log, d); first < c.HighWatermark {
		c.HighWatermark = first
		c.put(m.cfg.Store.State(), id)
	}
}

// firstRetry returns the first offset at which log may repeat a batch that the leader has in an earlier epoch.
func firstRetry(log Log, d *Divergence) int64 {
	if d == nil {
		return log.StartOffset()
	}
	epoch, end := log.EndOffsetForEpoch(d.Epoch)
	if leaderHadPrefix := epoch == d.Epoch && d.EndOffset <= end; leaderHadPrefix {
		return log.EndOffset()
	}
	return max(end, log.StartOffset())
}

// hasDivergedFor reports whether fetches have been failing with ErrDiverged for at least d.
func (l *localReplica) hasDivergedFor(d time.Duration) bool {
	since := time.Duration(l.divergedSince.Load())
	return since > 0 && l.m.now()-since >= d
}

// RemoveDeleted removes the logs of an adopted stream that the site has deleted, which happens only after all
// its records have been drained. It returns false if the site still has the stream or never had it. The
// caller must have applied a metadata image that includes this process's registration.
//
// Errors come from [segstore.Store.Commit] and [segstore.Store.Remove].
func (m *Manager) RemoveDeleted(stream string) (bool, error) {
	m.applying.Lock()
	defer m.applying.Unlock()
	c, _ := m.cfg.Store.Stream(stream)
	image := m.Image()
	wasReplicated := false
	var resets []segstore.Entry
	for n := range c.Partitions {
		id := metadata.PartitionID{Stream: stream, Partition: n}
		createdAt := m.cfg.Store.State().Get(streamKey(id)) // a stream's ID is the index of the change that created it
		wasReplicated = wasReplicated || (len(createdAt) == 8 && binary.BigEndian.Uint64(createdAt) < image.Index)
		if log := m.cfg.Store.Log(id); log.StartOffset() < log.EndOffset() {
			resets = append(resets, segstore.Entry{Log: log, Reset: true, Offset: log.EndOffset()})
		}
	}
	if !metadata.IsAdopted(stream) || !wasReplicated || image.Streams[stream] != nil {
		return false, nil
	}
	m.closeStream(stream)
	if len(resets) > 0 {
		if _, err := m.cfg.Store.Commit(resets...); err != nil {
			return true, fmt.Errorf("empty stream %q: %w", stream, err)
		}
	}
	if m.cfg.Store.HasNewLosses(stream) { // the empty logs retain the loss counts until these are dismissed
		return true, nil
	}
	return true, m.cfg.Store.Remove(stream)
}

// recordDiverged records when fetches started failing with ErrDiverged. Any other result, including nil, clears
// that time. l.mu must be held.
func (l *localReplica) recordDiverged(err error) {
	if errors.Is(err, ErrDiverged) {
		l.divergedSince.CompareAndSwap(0, int64(l.m.now()))
	} else {
		l.divergedSince.Store(0)
	}
}

// openRemoved opens a replica that was taken from this gateway while it was off, if truncateTail has to run for it.
// Otherwise its unacknowledged records would count as a backlog forever.
func (m *Manager) openRemoved(id metadata.PartitionID, s *metadata.StreamState, image *metadata.Image) error {
	self, incarnation := m.Self()
	isRecent := incarnation > 0 && image.Incarnation(self) == incarnation // an older image may predate the assignment
	log := m.cfg.Store.Log(id)
	if !isRecent || log == nil || PredatesUncleanElection(log, image.Partition(id)) {
		return nil
	}
	if max(log.StartOffset(), StoredHighWatermark(m.cfg.Store, id)) >= log.EndOffset() {
		return nil
	}
	l, err := m.addLocal(id, s)
	if err != nil {
		return fmt.Errorf("cannot open the former replica of partition %s: %w", id, err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.removed = true
	l.unquiesce()
	return nil
}

// truncateTail truncates the log to its high watermark once the replica is no longer assigned to this
// gateway. The high watermark will never advance again, and retention does not delete anything above it.
func (l *localReplica) truncateTail() {
	l.mu.Lock()
	hw := l.p.HighWatermark()
	mayTruncate := l.removed && !l.closed && !l.truncating
	due := mayTruncate && hw < l.log.EndOffset()
	l.truncating = l.truncating || due
	l.mu.Unlock()
	if !due {
		return
	}
	entry := segstore.Entry{Log: l.log, Truncate: true, Offset: hw, Admit: func(*batch.Header, int64) (int32, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		return 0, l.p.AdmitRemoval()
	}}
	l.m.cfg.Store.Submit(&segstore.Group{Entries: []segstore.Entry{entry}, Done: func(g *segstore.Group) {
		l.mu.Lock()
		l.truncating = false
		var e Effects
		if err := g.Entries[0].Err; err == nil {
			e = l.p.TruncationSynced(l.log.EndOffset())
		} else if errors.Is(err, segstore.ErrFailed) {
			e = l.p.Failed(l.m.now())
		}
		l.applyAndUnlock(e)
	}})
}
