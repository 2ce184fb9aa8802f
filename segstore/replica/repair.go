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
)

// maxRepairWait is how long a replica fetches missing records before it follows its leader. Once in
// sync, it would count as having them. But while it waits, new records have one replica fewer.
const maxRepairWait = 30 * time.Second

// Repairer returns the repairer of the replicas here. Run runs it.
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

func (s repairSite) Recall(ctx context.Context, from metadata.NodeID, p metadata.PartitionID, offset int64, maxBytes int) (repair.Response, error) {
	a, err := s.cfg.Peers.Recall(ctx, s.Image().Members[from], &RecallRequest{Partition: p, Offset: offset, MaxBytes: maxBytes})
	switch {
	case err != nil:
		return repair.Response{}, err
	case errors.Is(a.Err, ErrOffsetOutOfRange), errors.Is(a.Err, ErrCorrupt):
		return repair.Response{Lacks: true, Resume: a.Resume}, nil
	}
	return repair.Response{Records: a.Records, Err: a.Err}, nil
}

func (s repairSite) Repaired(p metadata.PartitionID, first, next int64) {
	if l := s.local(p); l != nil {
		l.addRepaired(first, next)
	}
}

// startRepair starts to fetch the missing records of a replica that may lack some. If the manager has stopped, the next
// process fetches them.
func (l *local) startRepair() {
	l.mu.Lock()
	start := l.mustRepair
	if start {
		l.mustRepair, l.repairUntil = false, l.m.now()+maxRepairWait
	}
	l.mu.Unlock()
	if start {
		l.m.Go(func(ctx context.Context) { l.m.repairer.RepairAll(ctx, l.id, l.log, l.endRepair) })
	}
}

func (l *local) endRepair() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.repairUntil = 0
}

// RecallRequest requests records that flash lost on another gateway. Any replica may answer, leader or not.
type RecallRequest struct {
	Partition metadata.PartitionID
	Offset    int64
	MaxBytes  int // of records; the first batch is sent whatever its size
}

// RecallResponse has the replica's records. ErrOffsetOutOfRange and ErrCorrupt mean that it does not
// have the first one. After any other error it may have it.
type RecallResponse struct {
	Err     error
	Records []byte // whole batches; the first contains the requested offset
	Resume  int64  // the next offset that it has, 0: none

	End metadata.LogEnd // of its synced log; only set if the requested offset is not below it
}

// Recall returns synced records to a gateway that lost them. They need not be confirmed, and this
// gateway need not lead: leader epoch and offset identify a batch for ever, and the other gateway
// checks both.
func (m *Manager) Recall(r *RecallRequest) *RecallResponse {
	l := m.local(r.Partition)
	if l == nil { // this gateway may not know yet that it has a replica
		return &RecallResponse{Err: ErrNoLeader}
	}
	if end := l.log.EndOffset(); r.Offset >= end {
		return &RecallResponse{Err: ErrOffsetOutOfRange, End: metadata.LogEnd{Epoch: epochBefore(l.log, end), Offset: end}}
	}
	raw, err := l.log.ReadUnsynced(r.Offset, nil, max(0, min(r.MaxBytes, MaxFetchBytes)))
	if err == nil {
		return &RecallResponse{Records: raw}
	}
	a := &RecallResponse{Err: readRejection(err)}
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
	var response *RecallResponse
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

// rejectRead answers a follower whose next records can't be read here. They are fetched from another
// replica, and the follower repeats its request. If no replica has them, the answer is the same as from
// a leader whose log begins behind them. So the follower restarts there, and does not wait for ever.
func (l *local) rejectRead(fp *FetchPartition, response *FetchedPartition, err error) {
	response.Err = readRejection(err)
	c := (*segstore.CorruptError)(nil)
	if !errors.As(err, &c) || l.m.repairer.Repair(l.id, c.FirstOffset, c.LastOffset) != repair.Nowhere {
		return
	}
	if next := c.LastOffset + 1; l.mayRestart(fp, response, next) {
		response.Err, response.LogStart = ErrOffsetOutOfRange, next
	} else if next > fp.Offset {
		l.noteStarved(c)
	}
}

// mayRestart reports whether a follower may restart at next. It loses its records below next, and may
// have the last replica of them. So it must have none, or all of them must be drained. They must also be
// confirmed, since next becomes the follower's high watermark.
func (l *local) mayRestart(fp *FetchPartition, response *FetchedPartition, next int64) bool {
	empty := fp.LastEpoch < 0
	inRange := next > fp.Offset && next <= response.HighWatermark
	return inRange && (empty || next <= l.log.Released())
}

// Starved is a range of records that no replica has. A follower waits in front of it.
type Starved struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
}

// starvedKept is how long after its last request a follower counts as waiting. It repeats the request
// within maxFetchRetry.
const starvedKept = 10 * time.Second

// starving returns the records in front of which a follower waits now, nil if none does; l.mu is
// held.
func (l *local) starving() *Starved {
	if l.starvedAt == 0 || l.m.now()-l.starvedAt > starvedKept {
		return nil
	}
	s := l.starved
	return &s
}

// noteStarved notes that a follower waits in front of lost records. It logs each range once.
func (l *local) noteStarved(c *segstore.CorruptError) {
	now := Starved{c.FirstOffset, c.LastOffset}
	l.mu.Lock()
	isNew := l.starvedAt == 0 || l.starved.First != now.First
	l.starved, l.starvedAt = now, l.m.now()
	l.mu.Unlock()
	if isNew {
		l.m.log.Error("a follower needs records that flash lost here and no other replica has; it stays out of sync until all earlier records are confirmed and drained, and then continues behind the lost ones: check that an uplink works and enough gateways are in sync",
			"partition", l.id, "first", c.FirstOffset, "last", c.LastOffset, "drained", l.log.Released())
	}
}
