package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// divergedWait is how long a replica waits for a leader that has all of its confirmed records. Another
// election may bring one.
const divergedWait = 10 * time.Second

// A follower stops copying an adopted stream while its backlog takes more than maxAdoptedFill of the disk's capacity. Otherwise
// gateways that join with full disks would fill each other's, and the site would reject new records.
const (
	maxAdoptedFill = 0.75
	noRoomRetry    = 30 * time.Second // each attempt fetches up to MaxFetchBytes in vain
	roomCheckAge   = 2 * time.Second  // see segstore.Store.Usage
)

var errNoRoomForOrphans = errors.New("the disk has no room for a copy of these orphaned records: restore the uplink, or raise max_bytes in [storage]")

// orphanRoom tracks how much more of adopted streams a follower may store.
type orphanRoom struct {
	mu         sync.Mutex
	validUntil time.Duration
	bytes      int64 // what was left at the last call of usage, less what was taken since
}

// take reports whether there is room for size more bytes, and counts them. A copy can fill a small disk faster than usage gets old.
func (r *orphanRoom) take(size int64, now time.Duration, usage func() segstore.Usage) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now >= r.validUntil || size > r.bytes { // records usually take less space than their size
		u := usage()
		r.bytes, r.validUntil = int64(maxAdoptedFill*float64(u.CapacityBytes))-u.BacklogBytes, now+roomCheckAge
	}
	if r.bytes <= 0 {
		return false
	}
	r.bytes -= size
	return true
}

// takeRoom reports whether this follower may store these records of a partition.
func (m *Manager) takeRoom(id metadata.PartitionID, records []byte) bool {
	return !metadata.IsAdopted(id.Stream) || m.room.take(int64(len(records)), m.now(), m.cfg.Store.Usage)
}

// streamKey is the key under which the store keeps the site's id of a log's stream.
func streamKey(id metadata.PartitionID) string { return "stream/" + id.String() }

// checkStream checks that the logs under a stream's name belong to the site's stream with this id.
// If the site has deleted that stream and created another of the same name, the old logs are set
// aside.
func (m *Manager) checkStream(name string, id uint64) error {
	if m.checked[name] == id {
		return nil
	}
	isPrevious := false
	c, _ := m.cfg.Store.Stream(name)
	for n := range c.Partitions {
		kept := m.cfg.Store.State().Get(streamKey(metadata.PartitionID{Stream: name, Partition: n}))
		isPrevious = isPrevious || len(kept) == 8 && binary.BigEndian.Uint64(kept) != id
	}
	if isPrevious {
		if err := m.setAside(name); err != nil {
			return err
		}
	}
	m.checked[name] = id
	return nil
}

// FreeName frees the name of a stream for new, empty logs. A stream without records is
// removed. One with records, or with losses that the operator has yet to see, is set aside, under the name that FreeName returns.
func FreeName(store *segstore.Store, stream string) (aside string, err error) {
	if store.HasNewLosses(stream) {
		return store.OrphanStream(stream)
	}
	if err = store.Remove(stream); errors.Is(err, segstore.ErrNotEmpty) {
		return store.OrphanStream(stream)
	}
	return "", err
}

// TruncateUnacked truncates the replicas in a store to their stored high watermarks. It is for a gateway that was
// removed from a site with all confirmed records, and no Manager may run. The site has the records behind the high
// watermark, perhaps at other offsets, or has never confirmed them. Streams without acks=all keep all records.
func TruncateUnacked(store *segstore.Store) error {
	for _, log := range store.Logs() {
		id := log.Partition()
		stream, _ := store.Stream(id.Stream)
		c, err := loadCheckpoint(store.State(), id)
		if err != nil {
			return err
		}
		to := max(c.HighWatermark, log.StartOffset())
		isReplica := !metadata.IsGatewayLocal(id.Stream) && !metadata.IsAdopted(id.Stream) && !strings.HasPrefix(id.Stream, metadata.ParkedPrefix)
		if !isReplica || stream.Acks != metadata.AcksAll || to >= log.EndOffset() {
			continue
		}
		if _, err := store.Commit(segstore.Entry{Log: log, Truncate: true, Offset: to}); err != nil {
			return fmt.Errorf("removing the unconfirmed end of %s: %w", id, err)
		}
	}
	return nil
}

// setAside closes a stream's replicas here, and frees the stream's name.
func (m *Manager) setAside(name string) error {
	m.closeStream(name)
	aside, err := FreeName(m.cfg.Store, name)
	if err != nil || aside == "" {
		return err
	}
	m.log.Warn("the site has a new stream of this name: the records of the old one are kept under another name, and drained from there", "stream", name, "renamed_to", aside)
	m.exposeOrphans(aside)
	return nil
}

// exposeOrphans lets readers have all records of an orphaned stream. It has no leader that would move its high watermarks.
func (m *Manager) exposeOrphans(stream string) {
	for _, log := range m.cfg.Store.Logs() {
		if log.Partition().Stream == stream {
			log.SetHighWatermark(log.EndOffset())
		}
	}
}

// closeStream closes a stream's replicas here, until Apply opens its logs again.
func (m *Manager) closeStream(stream string) {
	for _, l := range m.all() {
		if l.id.Stream == stream {
			m.closeLocal(l)
		}
	}
}

func (m *Manager) closeLocal(l *local) {
	m.mu.Lock()
	delete(m.locals, l.id)
	m.mu.Unlock()
	l.mu.Lock()
	l.save() // the high watermark stays with the log under its new name
	l.closed = true
	l.mu.Unlock()
	l.apply(nil, m.Image(), 0)
}

// orphanDiverged orphans the logs of a stream's replicas that have diverged from their leaders, so that their records are drained.
// These replicas continue with empty logs; the other replicas of this gateway are not affected.
func (m *Manager) orphanDiverged(stream string) {
	m.applying.Lock()
	var partitions []int32
	for _, l := range m.all() {
		// Partitions usually diverge together. One orphaned stream for each would multiply the number of logs.
		if l.id.Stream == stream && l.hasDivergedFor(divergedWait/2) {
			partitions = append(partitions, l.id.Partition)
		}
	}
	if err := m.orphan(stream, partitions); err != nil {
		m.log.Error("diverged replicas can't be orphaned, and stay out of sync; trying again", "error", err)
	}
	m.applied = nil
	m.applying.Unlock()
	_ = m.Apply(m.Image()) // the caller's next Apply reports an error
}

// orphanPreviousReplicas orphans the logs of a stream that predate an unclean election, and are no replicas any more: other gateways
// took their place while this one was away. No leader will ever compare them with its own.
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

// orphan closes the replicas of these partitions, and orphans their logs. m.applying is held.
func (m *Manager) orphan(stream string, partitions []int32) error {
	if len(partitions) == 0 {
		return nil
	}
	slices.Sort(partitions)
	for _, n := range partitions {
		if l := m.local(metadata.PartitionID{Stream: stream, Partition: n}); l != nil {
			m.closeLocal(l)
		}
	}
	name, err := m.cfg.Store.OrphanPartitions(stream, partitions)
	if err != nil {
		return err
	}
	m.exposeOrphans(name)
	m.log.Warn("the site may lack acknowledged records that are here: these logs are orphaned, and will be drained", "stream", stream, "partitions", partitions, "renamed_to", name)
	return nil
}

// hasDivergedFor reports whether the leader has lacked records of this log for d.
func (l *local) hasDivergedFor(d time.Duration) bool {
	since := time.Duration(l.divergedSince.Load())
	return since > 0 && l.m.now()-since >= d
}

// RemoveDeleted removes the logs of an adopted stream if the site has deleted it, which it does only when all its records are drained.
// It returns false if the site has the stream, or has never had it. The caller must have applied metadata that include
// this process's registration.
func (m *Manager) RemoveDeleted(stream string) (bool, error) {
	m.applying.Lock()
	defer m.applying.Unlock()
	c, _ := m.cfg.Store.Stream(stream)
	image := m.Image()
	wasReplicated := false
	var restarts []segstore.Entry
	for n := range c.Partitions {
		id := metadata.PartitionID{Stream: stream, Partition: n}
		createdAt := m.cfg.Store.State().Get(streamKey(id)) // a stream's ID is the index of the change that created it
		wasReplicated = wasReplicated || len(createdAt) == 8 && binary.BigEndian.Uint64(createdAt) < image.Index
		if log := m.cfg.Store.Log(id); log.StartOffset() < log.EndOffset() {
			restarts = append(restarts, segstore.Entry{Log: log, Reset: true, Offset: log.EndOffset()})
		}
	}
	if !metadata.IsAdopted(stream) || !wasReplicated || image.Streams[stream] != nil {
		return false, nil
	}
	m.closeStream(stream)
	if len(restarts) > 0 {
		if _, err := m.cfg.Store.Commit(restarts...); err != nil {
			return true, fmt.Errorf("empty stream %q: %w", stream, err)
		}
	}
	if m.cfg.Store.HasNewLosses(stream) { // its empty logs keep the counts until they are dismissed
		return true, nil
	}
	return true, m.cfg.Store.Remove(stream)
}

// noteDiverged notes since when the leader's answers fail with ErrDiverged. err is nil for a good
// answer. l.mu is held.
func (l *local) noteDiverged(err error) {
	if errors.Is(err, ErrDiverged) {
		l.divergedSince.CompareAndSwap(0, int64(l.m.now()))
	} else {
		l.divergedSince.Store(0)
	}
}

// truncateTail truncates a log to its high watermark when the site has no replica here any more. The
// high watermark does not move then, and retention frees nothing above it.
func (l *local) truncateTail() {
	l.mu.Lock()
	hw := l.p.HighWatermark()
	mayTruncate := l.left && !l.closed && !l.truncating
	due := mayTruncate && hw < l.log.EndOffset()
	l.truncating = l.truncating || due
	l.mu.Unlock()
	if !due {
		return
	}
	cut := segstore.Entry{Log: l.log, Truncate: true, Offset: hw, Admit: func(*batch.Header, int64) (int32, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		return 0, l.p.AdmitLeave()
	}}
	l.m.cfg.Store.Submit(&segstore.Group{Entries: []segstore.Entry{cut}, Done: func(*segstore.Group) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.truncating = false
	}})
}
