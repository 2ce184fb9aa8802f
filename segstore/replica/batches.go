package replica

import (
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Batches returns a function that reports whether the replica of a partition in a store has a
// batch. Batches are compared by producer and sequence. No Manager may use the store.
func Batches(store *segstore.Store, id metadata.PartitionID) (has func(h *batch.Header) bool, err error) {
	l, known := &local{id: id, log: store.Log(id)}, NewProducers()
	has = func(h *batch.Header) bool { return isDuplicate(known.checkSequence(h)) }
	if l.log == nil {
		return has, nil
	}
	stored, err := loadCheckpoint(store.State(), id)
	if err == nil && len(stored.producers) > 0 {
		known, err = DecodeProducers(stored.producers)
	}
	if err != nil {
		return nil, err
	}
	known.Align(l.log)
	return has, l.eachBatch(max(known.End(), l.log.StartOffset()), l.log.EndOffset, func(h *batch.Header) { known.Observe(h, h.BaseOffset) })
}
