package forward

import (
	"strings"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// SkipReplicated advances the position in each parked log past the batches that this store's replicas already
// have. These batches were handed over, but the process exited before the response arrived. It is meant for a
// gateway that is leaving its site, because the leaders of another site would not recognize the batches as
// duplicates. Call it before New, and before the site's logs are renamed.
//
// It returns any error from reading a replica or from [segstore.State.PutSync].
func SkipReplicated(store *segstore.Store) error {
	for _, log := range store.Logs() {
		id := log.Partition()
		var parked bool
		if id.Stream, parked = strings.CutPrefix(id.Stream, ParkedPrefix); !parked {
			continue
		}
		replicated, err := replica.BatchLookup(store, id)
		if err != nil {
			return err
		}
		if err := skipReplicatedInLog(store.State(), id, log, replicated); err != nil {
			return err
		}
	}
	return nil
}

func skipReplicatedInLog(state *segstore.State, id metadata.PartitionID, log *segstore.Log, replicated func(*batch.Header) bool) error {
	from, remap := loadPosition(state, log)
	pos, batches := from, []byte(nil)
	for pos < log.EndOffset() {
		if len(batches) == 0 {
			batches, _ = log.Read(pos, batches, MaxReadBytes) // the queue rereads the log and reports any error
		}
		h, err := batch.ParseHeader(batches)
		if remap.covers(h.BaseOffset) {
			h.Producer = remap.producer(h.BaseOffset)
		}
		if err != nil || !replicated(&h) {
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
