package replica

import (
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// The released offset has one owner: the gateway that the site's metadata names as the partition's drainer. The offset
// falls if the centre has lost records. So it travels one way only, and each replica takes it from one source:
//
//	drain ──▶ drainer ──Fetch request──▶ leader ──Fetch answer──▶ other followers

// releasedSource returns the gateway whose released offset this replica takes; NoNode if the partition has no leader, or
// no replica here. l.mu is held.
func (l *local) releasedSource() metadata.NodeID {
	switch self := l.p.opt.Self; {
	case l.p.Leader() == metadata.NoNode:
		return metadata.NoNode
	case l.drainer == self || l.p.Leader() == self:
		return l.drainer
	}
	return l.p.Leader()
}

// setDrainer notes the partition's drainer, from the site's metadata. l.mu is held.
func (l *local) setDrainer(n metadata.NodeID) {
	l.drainer = n
	if l.releasedSource() != l.p.opt.Self {
		l.log.ForgetCursor()
	}
}

// learnReleased takes the released offset that another gateway has sent, if that gateway is the source. l.mu is held.
func (l *local) learnReleased(from metadata.NodeID, offset int64) {
	if from == l.releasedSource() {
		moveReleased(l.log, min(offset, l.log.EndOffset()))
	}
}

func moveReleased(log *segstore.Log, offset int64) {
	log.Retain(offset)
	log.Release(offset)
}

// SetCursor sets the released offset of a log from a cursor of the drain. It does nothing while another gateway is the
// source of that offset: this gateway's drain may not have stopped yet.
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

// Drains reports whether the replica here is the drainer of p, and returns its leader epoch. It drains only when it has all
// records of earlier epochs: the drain's tenure begins behind them, and other replicas must find the same offset.
func (m *Manager) Drains(p metadata.PartitionID) (epoch int32, ok bool) {
	l := m.local(p)
	if l == nil {
		return 0, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.p.LeaderEpoch(), l.drainer == l.p.opt.Self && l.p.hasEarlierEpochs()
}
