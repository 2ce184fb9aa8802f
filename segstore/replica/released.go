package replica

import (
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// The released offset has a single owner: the gateway that the site's metadata names as the partition's
// drainer. The offset moves backward if the upstream loses records. It therefore propagates in one direction
// only, and each replica accepts it from exactly one source:
//
//	drain ──▶ drainer ──fetch request──▶ leader ──fetch response──▶ other followers

// releasedSource returns the gateway from which this replica takes its released offset. It returns NoNode if
// the partition has no leader or is not assigned to this gateway. l.mu must be held.
func (l *localReplica) releasedSource() metadata.NodeID {
	switch self := l.p.opt.Self; {
	case l.p.Leader() == metadata.NoNode:
		return metadata.NoNode
	case l.drainer == self || l.p.Leader() == self:
		return l.drainer
	}
	return l.p.Leader()
}

// setDrainer records the partition's drainer from the site's metadata. l.mu must be held.
func (l *localReplica) setDrainer(n metadata.NodeID) {
	l.drainer = n
	if l.releasedSource() != l.p.opt.Self {
		l.log.ForgetCursor()
	}
}

// learnReleased applies a released offset received from another gateway, if that gateway is this replica's
// source. l.mu must be held.
func (l *localReplica) learnReleased(from metadata.NodeID, offset int64) {
	if from == l.releasedSource() {
		moveReleased(l.log, min(offset, l.log.EndOffset()))
	}
}

func moveReleased(log *segstore.Log, offset int64) {
	log.Retain(offset)
	log.Release(offset)
}

// SetCursor sets a log's released offset from a drain cursor. It does nothing if another gateway is the
// source of that offset, which can happen while the local drain is still stopping.
func (m *Manager) SetCursor(log *segstore.Log, offset int64) {
	l := m.local(log.Partition())
	if l == nil {
		moveReleased(log, offset)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch l.releasedSource() {
	case l.p.opt.Self:
		log.SetCursor(offset)
	case metadata.NoNode:
		moveReleased(log, offset)
	}
}

// Drains reports whether the local replica should drain p, and returns the leader epoch. The drainer starts
// only once it has all records from earlier epochs, because its producer session starts right after them and
// the other replicas must arrive at the same offset.
func (m *Manager) Drains(p metadata.PartitionID) (epoch int32, ok bool) {
	l := m.local(p)
	if l == nil {
		return 0, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.p.LeaderEpoch(), l.drainer == l.p.opt.Self && l.p.hasEarlierEpochs()
}
