package replica

import (
	"context"
	"errors"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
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

// ReadAnswer has the partitions of the session that have changed.
type ReadAnswer struct {
	SessionID  int32 // as in FetchAnswer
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
}

// Read answers from the replicas here, as soon as one of the partitions has changed.
func (m *Manager) Read(ctx context.Context, r *ReadRequest) *ReadAnswer {
	a := &ReadAnswer{}
	if !m.isRunning() {
		for _, f := range r.Partitions {
			a.Partitions = append(a.Partitions, ReadResult{Partition: f.Partition, Err: ErrUnknownPartition})
		}
		return a
	}
	left := min(r.MaxBytes, FetchBytesMax)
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
	if x.HighWatermark <= f.HighWatermark {
		return x, false
	}
	left = min(left, f.MaxBytes)
	if left <= 0 {
		return x, true
	}
	var err error
	if x.Records, err = m.readCommitted(l.log, f.Offset, nil, left); err != nil {
		x.Err = readRefusal(err)
		if lost := (*segstore.CorruptError)(nil); errors.As(err, &lost) {
			x.Resume = lost.LastOffset + 1
		}
	}
	return x, true
}
