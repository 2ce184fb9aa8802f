package forward

import (
	"strings"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// SkipReplicated moves the position in each parked log past the batches that this store's
// replicas already have. Such batches were handed over, but the process ended before the
// answer. It is for a gateway that leaves its site: the leaders of another site would not
// recognise the batches, and would store them twice. Call it before New, and before the logs of
// the site are renamed.
func SkipReplicated(store *segstore.Store) error {
	for _, log := range store.Logs() {
		id := log.Partition()
		var isParked bool
		if id.Stream, isParked = strings.CutPrefix(id.Stream, ParkedPrefix); !isParked {
			continue
		}
		isReplicated, err := replica.Batches(store, id)
		if err != nil {
			return err
		}
		if err := passReplicated(store.State(), id, log, isReplicated); err != nil {
			return err
		}
	}
	return nil
}

func passReplicated(state *segstore.State, id metadata.PartitionID, log *segstore.Log, isReplicated func(*batch.Header) bool) error {
	from, remap := loadPosition(state, log)
	pos, batches := from, []byte(nil)
	for pos < log.EndOffset() {
		if len(batches) == 0 {
			batches, _ = log.Read(pos, batches, ReadBytesMax) // the queue reads the log again, and reports errors
		}
		h, err := batch.ParseHeader(batches)
		if remap.covers(h.BaseOffset) {
			h.Producer = remap.producer(h.BaseOffset)
		}
		if err != nil || !isReplicated(&h) {
			break
		}
		pos, batches = h.NextOffset(), batches[h.Size():]
	}
	log.Release(pos)
	if pos == from {
		return nil
	}
	return state.PutSync(positionKey(id), encodePosition(pos, remap))
}
