package replica

import (
	"cmp"
	"context"
	"errors"
	"math"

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

	End metadata.LogEnd // of its synced log; only set if the requested offset is not below it
}

// Recall returns synced records to a gateway that lost them. They need not be confirmed, and this
// gateway need not lead: leader epoch and offset identify a batch for ever, and the other gateway
// checks both.
func (m *Manager) Recall(r *RecallRequest) *RecallAnswer {
	l := m.local(r.Partition)
	if l == nil { // this gateway may not know yet that it has a replica
		return &RecallAnswer{Err: ErrNoLeader}
	}
	if end := l.log.EndOffset(); r.Offset >= end {
		return &RecallAnswer{Err: ErrOffsetOutOfRange, End: metadata.LogEnd{Epoch: epochBefore(l.log, end), Offset: end}}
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

// LogEnd returns the end of the replica of a partition on a gateway, which may be this one. The error is ErrUnreachable if
// the gateway does not respond, and ErrNoLeader if it has not opened its replica yet.
func (m *Manager) LogEnd(ctx context.Context, of metadata.NodeID, id metadata.PartitionID) (end metadata.LogEnd, err error) {
	request := &RecallRequest{Partition: id, Offset: math.MaxInt64}
	var response *RecallAnswer
	if self, _ := m.Self(); of == self {
		response = m.Recall(request)
	} else if response, err = m.cfg.Peers.Recall(ctx, m.Image().Members[of], request); err != nil {
		return end, err
	}
	if !errors.Is(response.Err, ErrOffsetOutOfRange) {
		return end, cmp.Or(response.Err, ErrUnreachable)
	}
	return response.End, nil
}
