package replica

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica/repair"
	"cistern/segstore/storestatus"
)

// maxRepairWait is how long a replica spends fetching missing records before it starts following its leader.
// Once it is in sync, it is assumed to have those records. Until then, however, new records have one replica
// fewer.
const maxRepairWait = 30 * time.Second

// Repairer returns the repairer for the local replicas, which is started by [Manager.Run].
func (m *Manager) Repairer() *repair.Repairer { return m.repairer }

// repairSite implements repair.Site.
type repairSite struct{ *Manager }

func (s repairSite) NameOf(n metadata.NodeID) string { return s.Image().NameOf(n) }

func (s repairSite) Logs() map[metadata.PartitionID]*segstore.Log {
	logs := map[metadata.PartitionID]*segstore.Log{}
	for _, l := range s.all() {
		logs[l.id] = l.log
	}
	return logs
}

func (s repairSite) RepairFetch(ctx context.Context, from metadata.NodeID, p metadata.PartitionID, offset int64, maxBytes int) (repair.Response, error) {
	resp, err := s.cfg.Peers.RepairFetch(ctx, s.Image().Members[from], &RepairFetchRequest{Partition: p, Offset: offset, MaxBytes: maxBytes})
	switch {
	case err != nil:
		return repair.Response{}, err
	case errors.Is(resp.Err, ErrOffsetOutOfRange), errors.Is(resp.Err, ErrCorrupt):
		deleted := errors.Is(resp.Err, ErrOffsetOutOfRange) && resp.Resume > offset
		return repair.Response{Missing: true, Deleted: deleted, Resume: resp.Resume}, nil
	}
	return repair.Response{Records: resp.Records, Err: resp.Err}, nil
}

func (s repairSite) Repaired(p metadata.PartitionID, first, next int64) {
	if l := s.local(p); l != nil {
		l.addRepaired(first, next)
	}
}

// startRepair starts fetching missing records if the replica is marked as incomplete. If the manager has
// already stopped, they are fetched after the next restart.
func (l *localReplica) startRepair() {
	l.mu.Lock()
	start := l.mustRepair
	if start {
		l.mustRepair = false
		l.repairUntil = l.m.now() + maxRepairWait
	}
	l.mu.Unlock()
	if start {
		l.m.Go(func(ctx context.Context) { l.m.repairer.RepairAll(ctx, l.id, l.log, l.endRepair) })
	}
}

func (l *localReplica) endRepair() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.repairUntil = 0
}

// RepairFetchRequest asks for records that the requesting gateway's disk has lost. Any replica can serve it, not
// just the leader.
type RepairFetchRequest struct {
	Partition metadata.PartitionID
	Offset    int64
	MaxBytes  int // limit for the records; the first batch is sent even if it is larger
}

// RepairFetchResponse contains the requested records. If Err is [ErrOffsetOutOfRange] or [ErrCorrupt], the replica
// does not have the first record. After any other error it may still have it.
type RepairFetchResponse struct {
	Err     error
	Records []byte // whole batches; the first contains the requested offset
	Resume  int64  // the next offset that the replica has, or 0 if there is none

	End metadata.LogEnd // the replica's synced end; set only if the requested offset is at or beyond it
}

// RepairFetch returns synced records to a gateway that has lost them. The records need not be committed and this
// gateway need not be the leader, because a leader epoch and an offset identify a batch uniquely and the
// requester checks both.
func (m *Manager) RepairFetch(r *RepairFetchRequest) *RepairFetchResponse {
	l := m.local(r.Partition)
	if l == nil { // this gateway may not know yet that it has a replica
		return &RepairFetchResponse{Err: ErrNoLeader}
	}
	if end := l.log.EndOffset(); r.Offset >= end {
		return &RepairFetchResponse{Err: ErrOffsetOutOfRange, End: metadata.LogEnd{Epoch: epochBefore(l.log, end), Offset: end}}
	}
	raw, err := l.log.ReadUnsynced(r.Offset, nil, max(0, min(r.MaxBytes, MaxFetchBytes)))
	if err == nil {
		return &RepairFetchResponse{Records: raw}
	}
	resp := &RepairFetchResponse{Err: toPeerReadError(err)}
	if c := (*segstore.CorruptError)(nil); errors.As(err, &c) {
		resp.Resume = c.LastOffset + 1
	} else if start := l.log.StartOffset(); start > r.Offset {
		resp.Resume = start
	}
	return resp
}

// LogEnd returns the end of a partition's replica on the given gateway, which may be this one. It returns
// [ErrUnreachable] if the gateway does not respond, and [ErrNoLeader] if the gateway has not opened its
// replica yet.
func (m *Manager) LogEnd(ctx context.Context, node metadata.NodeID, id metadata.PartitionID) (end metadata.LogEnd, err error) {
	request := &RepairFetchRequest{Partition: id, Offset: math.MaxInt64}
	var response *RepairFetchResponse
	if self, _ := m.Self(); node == self {
		response = m.RepairFetch(request)
	} else if response, err = m.cfg.Peers.RepairFetch(ctx, m.Image().Members[node], request); err != nil {
		return end, err
	}
	if !errors.Is(response.Err, ErrOffsetOutOfRange) {
		return end, cmp.Or(response.Err, ErrUnreachable)
	}
	return response.End, nil
}

// rejectRead fills in the response for a follower whose next records cannot be read. Normally the records are
// repaired from another replica while the follower retries. If no replica has them, the leader responds as if
// its log started after them, so that the follower resets to that offset instead of waiting forever.
func (l *localReplica) rejectRead(fp *FetchPartition, response *FetchedPartition, err error) {
	response.Err = toPeerReadError(err)
	c := (*segstore.CorruptError)(nil)
	if !errors.As(err, &c) || l.m.repairer.Repair(l.id, c.FirstOffset, c.LastOffset) != repair.Unrecoverable {
		return
	}
	if next := c.LastOffset + 1; l.mayReset(fp, response, next) {
		response.Err = ErrOffsetOutOfRange
		response.LogStart = next
		l.mu.Lock()
		response.Producers = l.p.producers.below(next).Encode() // so that it recognizes retries if it ever leads
		l.mu.Unlock()
	} else if next > fp.Offset {
		l.recordStarved(c)
	}
}

// mayReset reports whether a follower may reset its log to next. Doing so discards its records below next,
// of which it may hold the last copy, so either its log must be empty or those records must have been
// drained. They must also be committed, since next becomes the follower's high watermark.
func (l *localReplica) mayReset(fp *FetchPartition, response *FetchedPartition, next int64) bool {
	empty := fp.LastEpoch < 0
	inRange := next > fp.Offset && next <= response.HighWatermark
	return inRange && (empty || next <= l.log.Released())
}

// StarvedRange is a range of records that no replica has, and that a follower is blocked on.
type StarvedRange = storestatus.MissingRange

// starvedTTL is how long a follower is considered blocked after its last request. A blocked follower retries
// within maxFetchRetry.
const starvedTTL = 10 * time.Second

// starvedRange returns the range that a follower is currently blocked on, or nil if there is none. l.mu must be
// held.
func (l *localReplica) starvedRange() *StarvedRange {
	if l.starvedAt == 0 || l.m.now()-l.starvedAt > starvedTTL {
		return nil
	}
	s := l.starved
	return &s
}

// recordStarved records that a follower is blocked on lost records. Each range is logged once.
func (l *localReplica) recordStarved(c *segstore.CorruptError) {
	current := StarvedRange{First: c.FirstOffset, Last: c.LastOffset}
	l.mu.Lock()
	newRange := l.starvedAt == 0 || l.starved.First != current.First
	l.starved = current
	l.starvedAt = l.m.now()
	l.mu.Unlock()
	if newRange {
		l.m.log.Error("a follower needs records that the local disk lost and no other replica has; it stays out of sync until all earlier records are committed and drained, and then skips the lost ones: check that an uplink is working and that enough gateways are in sync",
			"partition", l.id, "first", c.FirstOffset, "last", c.LastOffset, "drained", l.log.Released())
	}
}
