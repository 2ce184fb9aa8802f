package downlink

import (
	"errors"

	"cistern/bridge/mqtt/fanout"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// stepBytes is the size limit for a batch of commands and for a single read. An individual record may exceed
// it.
const stepBytes = 64 << 10

// scan performs one read from a log and calls f for each record at or above from. It returns the offset to
// continue at, which is that of the current record if f returns false. Records that have been deleted or
// permanently lost are skipped.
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
		from = h.NextOffset()
		b = rest
	}
	return from, nil
}
