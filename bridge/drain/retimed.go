package drain

import (
	"fmt"
	"sync"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/drain/rebatch"
	"cistern/gossip/metadata"
)

// countRetimed counts the records of an acknowledged piece that have lost their timestamps.
func (a *attempt) countRetimed(f *flight) {
	records := int64(f.stamps.Retimed)
	if delayed := a.delayedRecords(f); delayed > records {
		if times := a.sender.Traits().Times; times.Replaced && times.Setting != "" { // the response may have changed them
			records = delayed
		}
	}
	if records = min(records, f.records()); records == 0 { // f may be a part of a piece
		return
	}
	a.mu.Lock()
	a.counts.Retimed.add(oneRange(records), 1)
	a.mu.Unlock()
	if report := a.d.cfg.OnRetimed; report != nil {
		report(a.id, records)
	}
}

// delayedRecords returns the number of records in a piece for which the time of arrival is no substitute for their own.
func (a *attempt) delayedRecords(f *flight) int64 {
	hasWaited := f.header.MaxTimestamp < a.centreTime().Add(-rebatch.DelayedAfter).UnixMilli() // perhaps after it was made
	if hasWaited || a.d.cfg.IsReplay {
		return f.records()
	}
	return int64(f.stamps.Delayed)
}

const (
	retimedKey = "retimed"
	// maxRetimedStreams keeps the value below segstore.StateValueMax with the longest stream names.
	maxRetimedStreams = 20
)

// retimedMu serializes changes of the counts, which are read, changed and written.
var retimedMu sync.Mutex

// LoadRetimed returns the counts in a gateway's own state. Counts that can't be decoded are zero.
func LoadRetimed(state State) (r Retimed) {
	if err := msgpack.Unmarshal(state.Get(retimedKey), &r); err != nil {
		return Retimed{}
	}
	return r
}

// AddRetimed adds to the counts in a gateway's own state. Only the first addition is synced, so that a long backlog costs no
// extra writes: after a crash the counts may be too low, but not zero. The error is that of State.PutSync.
func AddRetimed(state State, p metadata.PartitionID, records int64) error {
	retimedMu.Lock()
	defer retimedMu.Unlock()
	r := LoadRetimed(state)
	isFirst := r.Records == 0
	if r.Streams == nil {
		r.Streams = map[string]int64{}
	}
	r.Records += records
	if stream := metadata.Origin(p.Stream); r.Streams[stream] > 0 || len(r.Streams) < maxRetimedStreams {
		r.Streams[stream] += records
	}
	b, err := msgpack.Marshal(r)
	if err != nil {
		return fmt.Errorf("encoding the retimed records: %w", err)
	}
	if isFirst {
		return state.PutSync(retimedKey, b)
	}
	state.Put(retimedKey, b)
	return nil
}

// DismissRetimed resets the counts in a gateway's own state. The error is that of State.PutSync.
func DismissRetimed(state State) error {
	retimedMu.Lock()
	defer retimedMu.Unlock()
	if len(state.Get(retimedKey)) == 0 {
		return nil
	}
	return state.PutSync(retimedKey, nil)
}
