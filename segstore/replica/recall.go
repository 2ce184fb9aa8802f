package replica

import (
	"errors"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// RecallRequest requests records that flash lost on another gateway. Any replica may answer, leader or not.
type RecallRequest struct {
	Partition metadata.PartitionID
	Offset    int64
	MaxBytes  int // of records; the first batch is sent whatever its size
}

// RecallAnswer has the replica's records. ErrOffsetOutOfRange and ErrCorrupt mean that it does not
// have the first one. After any other error it may have it.
type RecallAnswer struct {
	Err     error
	Records []byte // whole batches; the first contains the requested offset
	Resume  int64  // the next offset that it has, 0: none
}

// Recall returns synced records to a gateway that lost them. They need not be confirmed, and this
// gateway need not lead: leader epoch and offset identify a batch for ever, and the other gateway
// checks both.
func (m *Manager) Recall(r *RecallRequest) *RecallAnswer {
	l := m.local(r.Partition)
	if l == nil { // this gateway may not know yet that it has a replica
		return &RecallAnswer{Err: ErrNoLeader}
	}
	if r.Offset >= l.log.EndOffset() {
		return &RecallAnswer{Err: ErrOffsetOutOfRange}
	}
	raw, err := l.log.ReadPlaced(r.Offset, nil, max(0, min(r.MaxBytes, FetchBytesMax)))
	if err == nil {
		return &RecallAnswer{Records: raw}
	}
	a := &RecallAnswer{Err: readRefusal(err)}
	if c := (*segstore.CorruptError)(nil); errors.As(err, &c) {
		a.Resume = c.LastOffset + 1
	} else if start := l.log.StartOffset(); start > r.Offset {
		a.Resume = start
	}
	return a
}
