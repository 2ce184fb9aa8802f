package replica

import (
	"context"
	"errors"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/replica/repair"
)

// repairWaitMax is how long a replica fetches missing records before it follows its leader. Once in
// sync, it would count as having them. But while it waits, new records have one replica fewer.
const repairWaitMax = 30 * time.Second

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

func (s repairSite) Recall(ctx context.Context, from metadata.NodeID, p metadata.PartitionID, offset int64, maxBytes int) (repair.Answer, error) {
	a, err := s.cfg.Peers.Recall(ctx, s.Image().Members[from], &RecallRequest{Partition: p, Offset: offset, MaxBytes: maxBytes})
	switch {
	case err != nil:
		return repair.Answer{}, err
	case errors.Is(a.Err, ErrOffsetOutOfRange), errors.Is(a.Err, ErrCorrupt):
		return repair.Answer{Lacks: true, Resume: a.Resume}, nil
	}
	return repair.Answer{Records: a.Records, Err: a.Err}, nil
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
		l.mustRepair, l.repairUntil = false, l.m.now()+repairWaitMax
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
