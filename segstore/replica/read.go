package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica/repair"
)

// ReadRequest asks for committed records on behalf of subscribers on another gateway.
type ReadRequest struct {
	Node       metadata.NodeID // the requesting gateway
	Session    FetchSession
	MaxWait    time.Duration // how long the server may wait for changes before it responds
	MaxBytes   int           // limit across all partitions; the first batch is sent even if it is larger
	Partitions []ReadPartition
}

// ReadPartition is the per-partition part of a [ReadRequest].
type ReadPartition struct {
	Partition     metadata.PartitionID
	Offset        int64
	HighWatermark int64 // the reader's high watermark, or -1 if unknown; a higher one counts as a change
	MaxBytes      int   // limit for the records; 0 requests only the high watermark
}

func (p ReadPartition) partition() metadata.PartitionID { return p.Partition }

// ReadResponse contains those partitions of the session that have changed.
type ReadResponse struct {
	SessionID  int32 // as in FetchResponse
	Partitions []ReadResult
}

// ReadResult is the response for one partition.
type ReadResult struct {
	Partition     metadata.PartitionID
	Err           error // ErrCorrupt means that no replica has the records from the requested offset up to Resume
	LogStart      int64
	HighWatermark int64
	Records       []byte // whole batches; the first contains the requested offset
	Resume        int64  // set with ErrCorrupt
	OldBelow      int64  // records below this offset are older than LateAfter; 0 if the requested offset is beyond them

	End metadata.LogEnd // see RepairFetchResponse; set only if the reader's high watermark is unknown; 0.10.0 sends no Epoch
}

// Read serves a request from the local replicas. It returns as soon as one of the partitions has changed, or
// when the request's MaxWait has elapsed. Errors are reported per partition: [ErrUnknownPartition] if there
// is no usable local replica, and [ErrOffsetOutOfRange], [ErrCorrupt] or [ErrJournal] if the log cannot be
// read.
func (m *Manager) Read(ctx context.Context, r *ReadRequest) *ReadResponse {
	resp := &ReadResponse{}
	if !m.isRunning() {
		for _, f := range r.Partitions {
			resp.Partitions = append(resp.Partitions, ReadResult{Partition: f.Partition, Err: ErrUnknownPartition})
		}
		return resp
	}
	remaining := min(r.MaxBytes, MaxFetchBytes)
	check := func(f ReadPartition, _ bool) (ReadResult, urgency) {
		result, changed := m.readPartition(&f, remaining)
		if !changed {
			return result, unchanged
		}
		remaining -= len(result.Records)
		return result, sendNow
	}
	resp.Partitions, resp.SessionID = serve(ctx, m, &m.reads, r.Node, r.Session, r.Partitions, r.MaxWait, check)
	return resp
}

// readPartition returns the response for one partition, limiting its records to the given number of bytes.
func (m *Manager) readPartition(f *ReadPartition, remaining int) (result ReadResult, changed bool) {
	result.Partition = f.Partition
	l := m.local(f.Partition)
	if l == nil || !l.isReadable() {
		result.Err = ErrUnknownPartition
		return result, true
	}
	result.LogStart = l.log.StartOffset()
	result.HighWatermark = l.log.HighWatermark()
	if f.HighWatermark < 0 {
		result.End.Offset = l.log.EndOffset()
		result.End.Epoch = epochBefore(l.log, result.End.Offset)
	}
	if result.HighWatermark <= f.HighWatermark {
		return result, false
	}
	l.mu.Lock()
	result.OldBelow = l.oldBelow(f.Offset)
	l.mu.Unlock()
	remaining = min(remaining, f.MaxBytes)
	if remaining <= 0 {
		return result, true
	}
	var err error
	if result.Records, err = m.ReadCommitted(l.log, f.Offset, nil, remaining); err != nil {
		result.Err = toPeerReadError(err)
		if lost := (*segstore.CorruptError)(nil); errors.As(err, &lost) {
			result.Resume = lost.LastOffset + 1
		}
	}
	return result, true
}

// Readable returns the log of the local replica and whether it is in sync. The log is nil if this gateway has
// no working replica of the partition.
func (m *Manager) Readable(id metadata.PartitionID) (log *segstore.Log, inSync bool) {
	l := m.local(id)
	if l == nil || !l.isReadable() {
		return nil, false
	}
	return l.log, m.inSync(id)
}

// ErrNotRepaired means that a read needs records that another replica may still have.
var ErrNotRepaired = errors.New("the local disk lost records that have not been repaired yet")

// ReadCommitted reads from a local replica on behalf of subscribers, giving priority to commits. It returns
// the same errors as [segstore.Log.Read], except that records lost by the disk are fetched from other
// replicas. Until then it returns [ErrNotRepaired], so a [*segstore.CorruptError] means that no replica has them.
func (m *Manager) ReadCommitted(log *segstore.Log, offset int64, buf []byte, maxSize int) ([]byte, error) {
	out, err := log.ReadPaced(offset, buf, maxSize)
	if lost, ok := errors.AsType[*segstore.CorruptError](err); ok && m.repairer.Repair(log.Partition(), lost.FirstOffset, lost.LastOffset) != repair.Unrecoverable {
		return out, fmt.Errorf("%w: %v", ErrNotRepaired, err) // %v so that the result is not a CorruptError
	}
	return out, err
}

// isReadable reports whether the replica is assigned to this gateway and working. One whose last fetch showed that
// it has diverged is not, because the partition gives its last offsets to other records.
func (l *localReplica) isReadable() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	isWorking := l.p.HasReplica() && !l.closed && !l.broken
	hasDiverged := l.divergedSince.Load() != 0
	return isWorking && !hasDiverged
}

// inSync reports whether the local replica is in the ISR, according to metadata that includes this process's
// registration.
func (m *Manager) inSync(id metadata.PartitionID) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	state := m.image.Partition(id)
	if state == nil {
		return false
	}
	return m.hasRegistration() && state.InISR(m.self)
}

// hasRegistration reports whether the metadata includes this process's registration. m.mu must be held.
func (m *Manager) hasRegistration() bool {
	return m.incarnation > 0 && m.image.Incarnation(m.self) == m.incarnation
}
