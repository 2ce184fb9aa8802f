package replica

import (
	"maps"
	"slices"

	"cistern/gossip/metadata"
)

// ActiveProducer is a producer whose repeated batches a partition recognises.
type ActiveProducer struct {
	ID           int64
	Epoch        int16
	LastSequence int32
}

// active returns the producers in the table, sorted.
func (ps *Producers) active() (all []ActiveProducer) {
	for _, id := range slices.Sorted(maps.Keys(ps.byID)) {
		p := ps.byID[id]
		if p.n == 0 {
			continue
		}
		a := ActiveProducer{ID: id, LastSequence: p.window[p.n-1].last}
		if isClient(id) {
			a.ID, a.Epoch = clientOf(id)
		}
		all = append(all, a)
	}
	return all
}

// Producers returns the active producers of a partition. ok is false if this gateway has no replica of it.
func (m *Manager) Producers(p metadata.PartitionID) (all []ActiveProducer, ok bool) {
	l := m.local(p)
	if l == nil {
		return nil, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.p.producers.active(), true
}
