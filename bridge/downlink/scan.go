package downlink

import (
	"errors"

	"cistern/bridge/mqtt/fanout"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// stepBytes is the size of a batch of commands, and of one read. A single record may be larger.
const stepBytes = 64 << 10

// scan reads once from a log, and calls f for the records from an offset on. It returns the offset at which to go on: that of the
// record for which f has returned false, if any. Records that are deleted or lost for good are skipped.
func scan(log fanout.Log, from int64, f func(*batch.Record) bool) (next int64, err error) {
	if from >= log.HighWatermark() {
		return from, nil
	}
	b, err := log.Read(from, nil, stepBytes)
	lost, isLost := errors.AsType[*segstore.CorruptError](err)
	switch start := log.StartOffset(); {
	case from < start:
		return start, nil
	case isLost:
		return max(from, lost.LastOffset) + 1, nil
	case err == nil && len(b) == 0:
		return from, errBehind
	case err != nil:
		return from, err
	}
	for len(b) > 0 {
		h, encoded, rest, err := batch.Cut(b)
		if err != nil {
			return from, err
		}
		for r, err := range batch.Records(encoded, batch.MaxDecodedBytes) {
			if err == nil && r.Offset >= from && !f(&r) {
				return r.Offset, nil
			}
		}
		from, b = h.NextOffset(), rest
	}
	return from, nil
}
