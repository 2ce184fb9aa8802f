package replica

import (
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// The drained offset has one owner: the gateway that the site's metadata names as the partition's drainer. The offset
// falls if the centre has lost records. So it travels one way only, and each replica takes it from one source:
//
//	drain ──▶ drainer ──Fetch request──▶ leader ──Fetch answer──▶ other followers

// drainedSource returns the gateway whose drained offset this replica takes; NoNode if the partition has no leader, or
// no replica here. l.mu is held.
func (l *local) drainedSource() metadata.NodeID {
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
	if l.drainedSource() != l.p.opt.Self {
		l.log.ForgetCursor()
	}
}

// learnDrained takes the drained offset that another gateway has sent, if that gateway is the source. l.mu is held.
func (l *local) learnDrained(from metadata.NodeID, offset int64) {
	if from == l.drainedSource() {
		moveDrained(l.log, min(offset, l.log.EndOffset()))
	}
}

func moveDrained(log *segstore.Log, offset int64) {
	log.ResetDrained(offset)
	log.SetDrained(offset)
}

// SetCursor sets the drained offset of a log from a cursor of the drain. It does nothing while another gateway is the
// source of that offset: this gateway's drain may not have stopped yet.
func (m *Manager) SetCursor(log *segstore.Log, offset int64) {
	l := m.local(log.Partition())
	if l == nil {
		moveDrained(log, offset)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch l.drainedSource() {
	case l.p.opt.Self:
		log.SetCursor(offset)
	case metadata.NoNode:
		moveDrained(log, offset)
	}
}

// Drains reports whether the replica here is the drainer of p, and returns its leader epoch. It drains only when it has all
// records of earlier epochs: the term of the drain begins behind them, and other replicas must find the same offset.
func (m *Manager) Drains(p metadata.PartitionID) (epoch int32, ok bool) {
	l := m.local(p)
	if l == nil {
		return 0, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.p.LeaderEpoch(), l.drainer == l.p.opt.Self && l.p.hasEarlierEpochs()
}
