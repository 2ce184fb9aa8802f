package replica

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// checkpoint is the replica state that is persisted alongside the log. It is written with the next journal
// commit, so it may be out of date after a crash. In that case the high watermark starts out lower than it
// was, and the producers of later batches are read back from the log.
type checkpoint struct {
	HighWatermark int64
	producers     []byte // nil if no checkpoint has been stored yet
}

const (
	checkpointVersion  = 1
	checkpointHeader   = 9 // size in bytes of the version and the high watermark
	checkpointInterval = time.Second
)

func checkpointKey(id metadata.PartitionID) string { return "replica/" + id.String() }

func loadCheckpoint(s *segstore.State, id metadata.PartitionID) (checkpoint, error) {
	b := s.Get(checkpointKey(id))
	if b == nil {
		return checkpoint{}, nil
	}
	if len(b) < checkpointHeader || b[0] != checkpointVersion {
		return checkpoint{}, fmt.Errorf("state %s: %w", checkpointKey(id), segstore.ErrFormat)
	}
	return checkpoint{HighWatermark: int64(binary.BigEndian.Uint64(b[1:])), producers: b[checkpointHeader:]}, nil
}

func (c checkpoint) put(s *segstore.State, id metadata.PartitionID) {
	s.Put(checkpointKey(id), c.encode())
}

func (c checkpoint) encode() []byte {
	b := binary.BigEndian.AppendUint64([]byte{checkpointVersion}, uint64(c.HighWatermark))
	return append(b, c.producers...)
}

// StoredHighWatermark returns the high watermark from a log's checkpoint, or 0 if there is no readable
// checkpoint. The result is a lower bound on the actual high watermark.
func StoredHighWatermark(s *segstore.Store, id metadata.PartitionID) int64 {
	c, _ := loadCheckpoint(s.State(), id)
	return c.HighWatermark
}

// RestoreHighWatermark hides the records of a log that this gateway did not know to be committed when it
// stopped. Otherwise a log is readable up to its end until the site's metadata arrives. Call it before
// [segstore.Store.Run].
func (m *Manager) RestoreHighWatermark(id metadata.PartitionID) {
	if log := m.cfg.Store.Log(id); log != nil {
		m.sharing.restoreHighWatermark(log)
	}
}

// SyncHighWatermark waits until the high watermark of the local replica is durable, which costs a commit.
// Errors come from [segstore.State.Sync].
func (m *Manager) SyncHighWatermark(id metadata.PartitionID) error {
	l := m.local(id)
	if l == nil {
		return nil
	}
	return m.sharing.syncHighWatermark(l)
}

// logSharing is the bookkeeping that a log needs because other gateways have a say in it: they decide which of its
// records are committed, and may recreate its stream while this gateway is down.
type logSharing interface {
	// saveStreamID durably records which stream a log belongs to; see checkStream.
	saveStreamID(id metadata.PartitionID, streamID uint64) error
	// share leaves the log's high watermark to the replica, and lets followers fetch batches while they are written.
	share(l *localReplica)
	restoreHighWatermark(log *segstore.Log)
	syncHighWatermark(l *localReplica) error
}

// sharedLogs is the logSharing of a gateway in a site.
type sharedLogs struct{ store *segstore.Store }

func (s sharedLogs) saveStreamID(id metadata.PartitionID, streamID uint64) error {
	value := binary.BigEndian.AppendUint64(nil, streamID)
	if bytes.Equal(s.store.State().Get(streamKey(id)), value) {
		return nil
	}
	return s.store.State().PutSync(streamKey(id), value)
}

func (s sharedLogs) share(l *localReplica) { l.log.Replicate(l.onUnsynced) }

func (s sharedLogs) restoreHighWatermark(log *segstore.Log) {
	log.Replicate(nil)
	log.SetHighWatermark(StoredHighWatermark(s.store, log.Partition()))
}

func (s sharedLogs) syncHighWatermark(l *localReplica) error {
	l.mu.Lock()
	l.save()
	l.mu.Unlock()
	return s.store.State().Sync(checkpointKey(l.id))
}

// Unclean returns the partitions for which this gateway's disk has lost committed records, meaning that the
// log is damaged or ends below the stored high watermark. See [MayHaveLostTail] for which of them the gateway must
// report when it registers.
func Unclean(s *segstore.Store) []metadata.PartitionID {
	lost := s.Unclean()
	for _, log := range s.Logs() {
		if endsBelowHighWatermark(s, log) && !slices.Contains(lost, log.Partition()) {
			lost = append(lost, log.Partition())
		}
	}
	return lost
}

// MayHaveLostTail reports whether a partition returned by [Unclean] may have lost records from the end of its log
// without a trace. If so, the gateway must leave the ISR. Otherwise the log only has known gaps, like those
// found by the scrubber. The replica repairs these from the other replicas and may lead in the meantime.
func MayHaveLostTail(s *segstore.Store, id metadata.PartitionID) bool {
	log := s.Log(id)
	return log == nil || !log.HasOnlyPackDamage() || endsBelowHighWatermark(s, log)
}

// endsBelowHighWatermark reports whether a log ends below its stored high watermark.
func endsBelowHighWatermark(s *segstore.Store, log *segstore.Log) bool {
	c, err := loadCheckpoint(s.State(), log.Partition())
	return err == nil && c.HighWatermark > log.EndOffset()
}
