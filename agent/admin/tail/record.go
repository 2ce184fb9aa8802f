package tail

import (
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Record converts a stored record for output. It copies the record's bytes. isUndated is the
// [batch.Header.ClockUnset] of its batch.
func Record(p metadata.PartitionID, r *batch.Record, isUndated bool) *api.TailRecord {
	out := &api.TailRecord{
		Stream: p.Stream, Partition: p.Partition, Offset: r.Offset,
		Time: time.UnixMilli(r.Timestamp).UTC(), Topic: record.TopicOf(r), Key: string(r.Key),
		TimeUncertain: isUndated || arrivedUncorrected(r),
	}
	out.SetValue(r.Value)
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, api.TailHeader{Key: h.Key, Value: string(h.Value)})
	}
	return out
}

// arrivedUncorrected reports whether a record was drained without its true time before, as by the site that it is mirrored from.
func arrivedUncorrected(r *batch.Record) bool {
	return slices.ContainsFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == record.HeaderUncorrected })
}

// RejectedReason returns the client and the reason if the record is a rejected message, and "" otherwise.
func RejectedReason(r *api.TailRecord) string {
	value := map[string]string{}
	for _, h := range r.Headers {
		value[h.Key] = h.Value
	}
	reason := value[record.HeaderRejected]
	if client := value[record.HeaderClient]; reason != "" && client != "" {
		return client + ": " + reason
	}
	return reason
}
