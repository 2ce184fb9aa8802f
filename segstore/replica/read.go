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

// ReadRequest requests committed records for subscribers at another gateway.
type ReadRequest struct {
	Node       metadata.NodeID // of that gateway
	Session    FetchSession
	MaxWait    time.Duration // how long the gateway may wait for changes before it answers
	MaxBytes   int           // of all records together; the first batch is sent whatever its size
	Partitions []ReadFrom
}

// ReadFrom is the part of a ReadRequest for one partition.
type ReadFrom struct {
	Partition     metadata.PartitionID
	Offset        int64
	HighWatermark int64 // the reader's, -1 if it knows none; a higher one is a change
	MaxBytes      int   // of records; with 0 the answer has only the high watermark
}

func (f ReadFrom) partition() metadata.PartitionID { return f.Partition }

// ReadResponse has the partitions of the session that have changed.
type ReadResponse struct {
	SessionID  int32 // as in FetchResponse
	Partitions []ReadResult
}

// ReadResult is the answer for one partition.
type ReadResult struct {
	Partition     metadata.PartitionID
	Err           error // ErrCorrupt: no replica has the records from the offset up to Resume
	LogStart      int64
	HighWatermark int64
	Records       []byte // whole batches; the first contains the requested offset
	Resume        int64  // set with ErrCorrupt

	End metadata.LogEnd // see RecallResponse; a reader that knows no high watermark gets its Offset too
}

// Read answers from the replicas here, as soon as one of the partitions has changed.
func (m *Manager) Read(ctx context.Context, r *ReadRequest) *ReadResponse {
	a := &ReadResponse{}
	if !m.isRunning() {
		for _, f := range r.Partitions {
			a.Partitions = append(a.Partitions, ReadResult{Partition: f.Partition, Err: ErrUnknownPartition})
		}
		return a
	}
	left := min(r.MaxBytes, MaxFetchBytes)
	check := func(f ReadFrom, _ bool) (ReadResult, urgency) {
		x, changed := m.readFrom(&f, left)
		if !changed {
			return x, unchanged
		}
		left -= len(x.Records)
		return x, atOnce
	}
	a.Partitions, a.SessionID = serve(ctx, m, &m.reads, r.Node, r.Session, r.Partitions, r.MaxWait, check)
	return a
}

// readFrom returns the answer for one partition, with at most left bytes of records.
func (m *Manager) readFrom(f *ReadFrom, left int) (x ReadResult, changed bool) {
	x.Partition = f.Partition
	l := m.local(f.Partition)
	if l == nil || !l.isReadable() {
		x.Err = ErrUnknownPartition
		return x, true
	}
	x.LogStart, x.HighWatermark = l.log.StartOffset(), l.log.HighWatermark()
	if f.HighWatermark < 0 {
		x.End.Offset = l.log.EndOffset()
	}
	if x.HighWatermark <= f.HighWatermark {
		return x, false
	}
	left = min(left, f.MaxBytes)
	if left <= 0 {
		return x, true
	}
	var err error
	if x.Records, err = m.ReadCommitted(l.log, f.Offset, nil, left); err != nil {
		x.Err = readRejection(err)
		if lost := (*segstore.CorruptError)(nil); errors.As(err, &lost) {
			x.Resume = lost.LastOffset + 1
		}
	}
	return x, true
}

// Readable returns the log of the replica here, nil if the site has none here that works.
func (m *Manager) Readable(id metadata.PartitionID) (log *segstore.Log, inSync bool) {
	l := m.local(id)
	if l == nil || !l.isReadable() {
		return nil, false
	}
	return l.log, m.inSync(id)
}

// ReadCommitted reads a replica here for subscribers, behind commits. Records that flash lost are fetched from other replicas: a
// *segstore.CorruptError means that none has them.
func (m *Manager) ReadCommitted(log *segstore.Log, offset int64, buf []byte, maxSize int) ([]byte, error) {
	out, err := log.ReadPaced(offset, buf, maxSize)
	if lost, ok := errors.AsType[*segstore.CorruptError](err); ok && m.repairer.Repair(log.Partition(), lost.FirstOffset, lost.LastOffset) != repair.Nowhere {
		return out, fmt.Errorf("flash lost records here, and they are not restored yet: %v", err) // %v: it is no CorruptError
	}
	return out, err
}

// isReadable reports whether the site has a replica here that works.
func (l *local) isReadable() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.p.HasReplica() && !l.closed && !l.broken
}

// inSync reports whether the site counts the replica here as in sync, since this process has registered.
func (m *Manager) inSync(id metadata.PartitionID) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	state := m.image.Partition(id)
	if state == nil {
		return false
	}
	registered := m.incarnation > 0 && m.image.Incarnation(m.self) == m.incarnation
	return registered && state.InISR(m.self)
}
